"""The changes that shard 0 sends to a reader."""

from dataclasses import replace

from agent.boards.catalog import Catalog
from agent.boards.erasures import Erasures, id_of, key_cell, tombstone_cell
from agent.crdt.cell import Row
from agent.region.reader_policy import PolicyVersion, PolicyVersions, _applied

KEY = b"k" * 16


def with_erased(erasures, name):
    cells = [key_cell(KEY), (tombstone_cell(id_of(name, KEY)), (1, 5, name))]
    return erasures.with_rows(Row(*key, *value, 1, 1) for key, value in cells)


def test_reader_recognizes_erased_names_without_receiving_them():
    source, copy = Erasures(), Erasures()
    for name in (b"first", b"second"):
        before, source = source, with_erased(source, name)
        changes = source.hashes_since(before)
        assert name.decode() not in repr(changes)
        assert not copy.closed(name)
        copy = copy.with_hashes(changes)
    assert [copy.closed(name) for name in (b"first", b"second", b"other")] == [True, True, False]
    assert source.hashes_since(source) is None


def test_poll_reads_no_board_unless_the_catalog_changed(monkeypatch):
    versions, state = PolicyVersions(), PolicyVersion()
    number = versions.changes(state, 0).number
    monkeypatch.delattr(state.catalog, "_boards")
    assert versions.changes(state, number).boards == {}
    changes = versions.changes(replace(state, erased=with_erased(state.erased, b"ann")), number)
    assert changes.erased
    assert changes.boards == {}


def test_only_the_changed_board_is_sent_and_applied():
    versions = PolicyVersions()
    state = PolicyVersion(catalog=Catalog().with_changes({"a": {}, "b": {}}))
    old = _applied(PolicyVersion(), versions.changes(state, 0))
    changed = {"b": {b"G": (1, 1, b"")}}
    state = replace(state, catalog=state.catalog.with_changes(changed))
    changes = versions.changes(state, old.number)
    new = _applied(old, changes)
    assert changes.boards == new.catalog.changes_since(old.catalog) == changed
    assert new.marks is old.marks
