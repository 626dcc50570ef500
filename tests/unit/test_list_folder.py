"""Lists of final standings as files: erasures, corruption and disk space."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from agent.boards.erasures import Erasures, id_of, key_cell, tombstone_cell
from agent.boards.finals.rows import NO_HEADER, ranked_rows, unpack_chunk
from agent.crdt.cell import Row
from agent.errors import StoreError
from agent.store.lists.folder import MEMBERS, ListFolder, lists_folder
from agent.store.lists.list_file import unpaced
from tests.integration.fixtures.file_damage import edit

KEY = bytes(16)


def erasures(*names):
    key, value = key_cell(KEY)
    tombstones = (Row(*tombstone_cell(id_of(name, KEY)), 1, 0, name, 1, 1) for name in names)
    return Erasures().with_rows([Row(*key, *value, 1, 1), *tombstones])


def add(lists, space, names, erased=Erasures, **options):
    members = [(-place, 0, name, 0, None) for place, name in enumerate(names)]
    rows = ranked_rows(members, space, KEY, shared=False)
    return lists.add(space, NO_HEADER, rows, erased, unpaced, members=len(names), **options)


def names_in(lists, held):
    with lists.open(held) as reader:
        return [row.member for row in reader.rows()]


def erase(lists, *names, are_known=True):
    """Returns how many lists were opened."""
    return len([*lists.erasing(erasures(*names), names if are_known else None, unpaced)])


@pytest.fixture
def lists(tmp_path):
    with closing(ListFolder(tmp_path, lambda _: 0)) as folder:
        yield folder


@pytest.mark.parametrize("are_known", [True, False])
def test_erasure_rewrites_only_the_lists_with_the_name(lists, are_known):
    names = [b"p%d" % number for number in range(2_500)]
    long, other = add(lists, b"monday", names), add(lists, b"tuesday", [b"ann", b"bob"])
    untouched = lists.path(other).stat().st_ino
    erase(lists, b"p1500", are_known=are_known)
    assert names_in(lists, long) == [None if name == b"p1500" else name for name in names]
    assert lists.path(other).stat().st_ino == untouched
    with lists.open(long) as reader:
        assert [*reader.index.candidates(b"p1500")] == []
        assert reader.find(b"p1501").rank == 1_502


def test_only_new_lists_are_announced(lists):
    add(lists, b"monday", [b"ann"])
    added = []
    lists.on_added = added.append
    add(lists, b"monday", [b"ann"])
    held = add(lists, b"tuesday", [b"ann"])
    erase(lists, b"ann")
    assert added == [lists.path(held).name]
    assert lists.count() == 2


def test_erasure_of_an_unlisted_member_opens_no_list(lists, tmp_path):
    for day in range(5):
        add(lists, b"day%d" % day, [b"ann", b"bob"])
    assert erase(lists, b"cy") == 0
    with closing(ListFolder(tmp_path, lambda _: 0)) as restarted:
        assert erase(restarted, b"cy") == 0
        assert erase(restarted, b"ann") == 5


@pytest.mark.parametrize("content", [None, b"not a database" * 100])
def test_lists_are_searched_while_the_set_of_members_is_lost(lists, tmp_path, content):
    held = add(lists, b"monday", [b"ann", b"bob"])
    lists.close()
    (tmp_path / MEMBERS).unlink()
    if content is not None:
        (tmp_path / MEMBERS).write_bytes(content)
    with closing(ListFolder(tmp_path, lambda _: 0)) as restarted:
        assert erase(restarted, b"ann") == 1
        assert names_in(restarted, held) == [None, b"bob"]
        restarted.cover_all(unpaced)
        assert erase(restarted, b"cy") == 0


def test_corrupt_index_does_not_protect_a_name(lists):
    held = add(lists, b"monday", [b"ann", b"bob", b"cy"])
    assert edit(lists.path(held), "UPDATE entries SET body = 7 WHERE key <> x'73'") == 1
    erase(lists, b"bob")
    assert names_in(lists, held) == [b"ann", None, b"cy"]


def test_no_corrupt_page_protects_a_name(lists):
    held = add(lists, b"monday", [b"p%d" % number for number in range(1_100)])
    intact = lists.path(held).read_bytes()
    for start in range(0, len(intact), 4_096):
        lists.path(held).write_bytes(intact[:start] + bytes(4_096) + intact[start + 4_096 :])
        erase(lists, b"p1050")
        chunk = lists.chunk(held, 1)
        assert chunk is None or unpack_chunk(chunk)[50].member is None, start
        assert chunk is not None or lists.path(held).stat().st_size < len(intact), start


def test_names_erased_before_and_during_a_write_are_not_stored(lists):
    names, states = [b"ann", b"bob", b"cy"], iter([erasures(b"ann"), erasures(b"ann", b"cy")])
    expected = add(lists, b"monday", names)
    assert add(lists, b"monday", names, lambda: next(states)) == expected
    assert names_in(lists, expected) == [None, b"bob", None]


def test_failed_write_leaves_the_folder_unchanged(lists, tmp_path):
    held = add(lists, b"monday", [b"ann", b"bob"])
    files = sorted(tmp_path.iterdir())
    with pytest.raises(ValueError, match="do not match"):
        add(lists, b"monday", [b"bob", b"ann"], expected=held.hash)
    full = ListFolder(tmp_path, missing_bytes=lambda size: size)
    with closing(full), pytest.raises(StoreError, match="disk space"):
        erase(full, b"ann")
    assert sorted(tmp_path.iterdir()) == files
    assert lists.of(b"monday") == {held.hash: 2}
    assert names_in(lists, held) == [b"ann", b"bob"]


def test_shard_0_has_the_same_folder_at_any_shard_count(tmp_path):
    folders = [tmp_path / name for name in ("", "shard-0-of-2", "shard-0-of-16", "shard-1-of-2")]
    *first_shards, other = (lists_folder(folder / "tallyring.db") for folder in folders)
    assert set(first_shards) == {tmp_path / "finals"} != {other}


def test_erasing_from_one_list_does_not_delay_another_window(lists):
    large, others = add(lists, b"large", [b"ann", b"bob"]), []

    def add_another():
        if not others:
            with ThreadPoolExecutor(1) as thread:
                others.append(thread.submit(add, lists, b"small", [b"cy"]).result(timeout=30))

    assert len([*lists.erasing(erasures(b"ann"), [b"ann"], add_another)]) == 1
    assert (names_in(lists, large), names_in(lists, others[0])) == ([None, b"bob"], [b"cy"])


def test_deleted_lists_leave_no_entries(lists, tmp_path):
    kept, _, lost = (add(lists, space, [b"ann"]) for space in (b"kept", b"deleted", b"lost"))
    for space in (b"deleted", b"unknown"):
        lists.keep_only(space, ())
    assert (len(lists._windows), lists._members.covered) == (2, lists.names())
    lists.path(lost).unlink()
    sizes = [*map(lists.size_bytes, (b"kept", b"deleted", b"lost"))]
    assert sizes == [lists.path(kept).stat().st_size, 0, 0]
    with closing(ListFolder(tmp_path, lambda _: 0)) as restarted:
        assert len(restarted._members.covered) == 2
        restarted.remove_unfinished()
    assert edit(tmp_path / MEMBERS, "DELETE FROM lists") == 1
