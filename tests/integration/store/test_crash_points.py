"""Whatever step a process dies at, its files hold all that was answered, as one whole state.

The files are copied at each step that changes them: each statement, write, sync and removal. Every
copy is what a crash would leave there, and is opened as the next process does it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from random import Random
from typing import Any

import pytest

from agent.boards.definition import COUNTERS, Definition, check
from agent.boards.rules.counting import BoardEntries, ReadSet
from agent.crdt.cell import Key, Row
from agent.crdt.slot import Kind, slot_of_replica
from agent.entry import Entry
from agent.repair.recount import recount
from agent.replica.board_changes import Define
from agent.replica.entries import Write
from agent.replica.state import State
from agent.store.schema import open_reader
from agent.store.snapshot import SqliteSnapshot
from agent.store.sqlite import SqliteStore
from tests.integration.fixtures.store_rig import IDENTITY, NOW_MS, OTHER, SqliteBench, cell, log_of
from tests.simulator.file_steps import Files, before_each_step, files_in

pytestmark = pytest.mark.slow

Cells = dict[Key, Row]
ACTS = 60
HEADER_BYTES = 33  # of a segment


class Crashes:
    """Copies the files of a store at every step.

    copies: a copy's path, and how many commits were answered by then.
    """

    def __init__(self, path: Path, folder: Path) -> None:
        self._path = path
        self._folder = folder
        self.answered = 0
        self.copies: list[tuple[Path, int]] = []
        self._last: Files = {}

    def copy(self) -> None:
        """Copy the files as they are, if they have changed."""
        files = files_in(self._path.parent)
        if files == self._last:
            return
        self._last = files
        to = self._folder / str(len(self.copies))
        to.mkdir()
        for name, data in files.items():
            (to / name).write_bytes(data)
        self.copies.append((to / self._path.name, self.answered))


def commit(bench: SqliteBench, chance: Random) -> None:
    """Something that changes, creates or deletes cells."""
    member = chance.choice("abcdef")
    there = [row for _, row in log_of(bench.snapshot()) if row.member == member.encode()]
    match chance.randrange(6):
        case 0 if there and all(row.space == bench.space for row in there):
            bench.put(dropped=there, totals={there[0][:2]: None})
        case 1:
            slot = slot_of_replica(Kind.UP, OTHER)
            number = bench.committer.state.lsn + 1
            bench.merge(cell(member, number, slot, seq=number, space=bench.space), to=number)
        case 2 | 3:
            at = NOW_MS - chance.randrange(10**6)
            entry = Entry(member, add=chance.randint(-3, 9), key=f"{chance.random()}", at=at)
            bench.run(Write((BoardEntries("b", [entry], [0]),)))
        case _:
            entries = [Entry(chance.choice("abcdef"), add=chance.randint(-3, 9)) for _ in range(3)]
            bench.run(Write((BoardEntries(COUNTERS, entries, range(3)),)))


def cells_of(bench: SqliteBench) -> Cells:
    return {row.key: row for _, row in log_of(bench.snapshot())}


def check_copy(path: Path, states: list[Cells], answered: int) -> None:
    """The next process finds a state that includes all that was answered, and its right sums."""
    SqliteStore(path, IDENTITY).close()  # one that ends before it has begun changes nothing
    store = SqliteStore(path, IDENTITY)
    try:
        assert store.state().retired_because is None
        with closing(open_reader(path)) as reader:
            reader.execute("BEGIN")
            snapshot = SqliteSnapshot(reader)
            found = {row.key: row for _, row in log_of(snapshot)}
            assert found in states[answered : answered + 2]
            assert not recount(snapshot)
    finally:
        store.close()


def begun(bench: SqliteBench) -> SqliteStore:
    """Its store, whose process has begun."""
    store = store_of(bench)
    store.begin(7)
    bench.begin_anew()
    return store


def numbers_of(state: State) -> tuple[Any, ...]:
    """All of a state that does not follow from cells."""
    numbers = (state.inc, state.log, state.seq, state.lsn, state.hlc, state.records)
    return numbers, state.vv, state.seen, state.fences, state.cursors


def store_of(bench: SqliteBench) -> SqliteStore:
    assert isinstance(bench.store, SqliteStore)
    return bench.store


@pytest.mark.parametrize("seed", range(2))
def test_every_answered_commit_is_found_whatever_step_the_process_died_at(
    tmp_path: Path, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    if seed:
        monkeypatch.setattr("agent.store.flush.REPLAY_BYTES_MAX", 0)  # one commit at a time
    chance = Random(seed)
    (tmp_path / "store").mkdir()
    (tmp_path / "copies").mkdir()
    bench = SqliteBench(tmp_path / "store" / "t.db")
    states: list[Cells] = [{}]
    crashes = Crashes(bench.path, tmp_path / "copies")
    bench.store.flush()  # waits for background jobs
    with before_each_step(crashes.copy, store_of(bench)._db):
        bench.store.begin(7)
        bench.begin_anew()
        bench.run(Define("b", check(Definition(rule="sum"))))
        states.append(cells_of(bench))
        crashes.answered = 1
        for _ in range(ACTS):
            bench.close_readers()
            match chance.randrange(9):
                case 0:
                    bench.store.flush()
                case 1:
                    store_of(bench).vacuum()
                case 2:
                    bench.reopen()
                case _:
                    before = bench.committer.state.lsn, bench.store.cells
                    commit(bench, chance)
                    if (bench.committer.state.lsn, bench.store.cells) != before:
                        states.append(cells_of(bench))
                        crashes.answered = len(states) - 1
        store_of(bench).end()
        crashes.copy()
    bench.close()
    assert len(crashes.copies) > 2 * len(states) > ACTS
    for path, answered in crashes.copies:
        check_copy(path, states, answered)


@contextmanager
def next_process(
    bench: SqliteBench, damaged: Path, change: Callable[[bytearray], None] | None
) -> Iterator[SqliteStore]:
    """The store of the next process, from files of which one was changed; None: it is gone."""
    folder = bench.path.parent / "copy"
    folder.mkdir()
    for path in bench.path.parent.glob(f"{bench.path.name}*"):
        data = bytearray(path.read_bytes())
        if path == damaged:
            if change is None:
                continue
            change(data)
        (folder / path.name).write_bytes(data)
    with closing(SqliteStore(folder / bench.path.name, IDENTITY)) as store:
        yield store


def segment_of(store: SqliteStore) -> Path:
    assert store._journal is not None
    return store._journal.segment.path


def score_in(store: SqliteStore, bench: SqliteBench) -> int:
    total = store.load(ReadSet(totals={(bench.space, b"m")})).totals[bench.space, b"m"]
    return 0 if total is None else total.score


def why_retired(store: SqliteStore) -> str:
    retired = store.state().retired_because
    return "" if retired is None else retired.detail


@pytest.mark.parametrize("goes_on", [True, False])
def test_a_lost_part_of_the_journal_is_noticed(on_disk: SqliteBench, *, goes_on: bool) -> None:
    """A copy of the journal without its first segment: its commits are not there."""
    store = begun(on_disk)
    on_disk.add("m", 1)
    lost = segment_of(store)
    with store._committing:
        store._seal()
    if goes_on:
        on_disk.add("m", 1)
    with next_process(on_disk, lost, None) as copy:
        assert "missing" in why_retired(copy)
        assert not copy.state().caught_up


def test_commits_after_a_flushed_segment_that_was_not_removed_are_replayed(on_disk):
    store = begun(on_disk)
    on_disk.add("m", 1)
    flushed = segment_of(store)
    content = flushed.read_bytes()
    store.flush()
    on_disk.add("m", 10)
    assert segment_of(store) != flushed
    flushed.write_bytes(content)
    with next_process(on_disk, flushed, lambda _unchanged: None) as copy:
        assert (score_in(copy, on_disk), why_retired(copy)) == (11, "")


def test_what_stands_before_a_damaged_part_is_kept(on_disk: SqliteBench) -> None:
    store = begun(on_disk)
    for _ in range(3):
        on_disk.add("m", 1)
    first = segment_of(store)
    with store._committing:
        store._seal()
    on_disk.add("m", 1)
    with next_process(on_disk, first, flip(-1)) as copy:
        assert score_in(copy, on_disk) == 2
        assert "missing" in why_retired(copy)


def reopened(bench: SqliteBench, change: Callable[[bytearray], None]) -> tuple[int, str]:
    """(score, why the incarnation was retired) after 3 commits and a change of the journal."""
    store = begun(bench)
    for _ in range(3):
        bench.add("m", 1)
    with next_process(bench, segment_of(store), change) as copy:
        return score_in(copy, bench), why_retired(copy)


def flip(at: int) -> Callable[[bytearray], None]:
    def change(data: bytearray) -> None:
        data[at] ^= 64

    return change


@pytest.mark.parametrize("at", [1, 5, 9, 60], ids=["length", "its sum", "sum", "commit"])
def test_a_damaged_record_retires_the_incarnation(on_disk: SqliteBench, at: int) -> None:
    score, why = reopened(on_disk, flip(HEADER_BYTES + at))
    assert score == 0
    assert "is corrupt" in why


@pytest.mark.parametrize("at", [HEADER_BYTES + 9, -1], ids=["first", "last"])
def test_a_journal_that_decays_while_it_is_written_loses_nothing(
    on_disk: SqliteBench, at: int
) -> None:
    """The process has all of it in memory, too."""
    store = begun(on_disk)
    on_disk.merge(cell("m", 5), to=1)
    for _ in range(3):
        on_disk.add("m", 1)
    before, changes = numbers_of(store.state()), log_of(on_disk.snapshot())
    path = segment_of(store)
    data = bytearray(path.read_bytes())
    flip(at)(data)
    path.write_bytes(data)
    store.flush()
    assert not path.exists()
    store.end()
    on_disk.close()
    check_copy(on_disk.path, [{row.key: row for _, row in changes}], 0)
    again = SqliteStore(on_disk.path, IDENTITY)
    assert numbers_of(again.state()) == before
    again.close()


def test_a_damaged_header_is_noticed(on_disk: SqliteBench) -> None:
    score, why = reopened(on_disk, flip(3))
    assert score == 0
    assert "its header is corrupt" in why


@pytest.mark.parametrize("added", [b"\0" * 4096, b"\0\0\0"], ids=["zeros", "a few"])
def test_what_a_stopped_machine_leaves_at_the_end_is_passed_over(
    on_disk: SqliteBench, added: bytes
) -> None:
    assert reopened(on_disk, lambda data: data.extend(added)) == (3, "")


def test_a_record_that_was_cut_off_was_not_answered(on_disk: SqliteBench) -> None:
    assert reopened(on_disk, lambda data: data.__delitem__(slice(len(data) - 9, None))) == (2, "")
