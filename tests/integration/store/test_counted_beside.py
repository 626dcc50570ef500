"""A large write that is counted beside the writer thread changes what it would in its turn."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import pytest

from agent.boards.definition import Definition, check
from agent.boards.rules.counting import BoardEntries, ReadSet
from agent.boards.windows.spec import WindowSpec
from agent.crdt import hybrid_clock
from agent.crdt.idempotency_record import IdempotencyRecord, unpack
from agent.crdt.slot import Kind
from agent.entry import Entry
from agent.errors import Conflict, Malformed, Unavailable
from agent.replica.board_changes import Define, Reset
from agent.replica.entries import CountedWrite, Write
from agent.replica.moderation import Erase
from agent.replica.operation import Answer, Written
from agent.store.async_store import AsyncStore
from agent.store.commit_queue import OFFLOADED_COST_MIN, CommitQueue, Receipt
from agent.store.schema import open_reader
from agent.store.sqlite import SqliteStore
from tests.integration.fixtures.store_rig import NOW_MS, SqliteBench, log_of

WINDOWS = (WindowSpec("all"), WindowSpec("day"))
BOARDS = {
    "points": Definition(rule="sum", windows=WINDOWS),
    "keyed": Definition(rule="sum", windows=WINDOWS),
    "records": Definition(rule="best"),
    "news": Definition(rule="latest"),
    "likes": Definition(rule="distinct"),
    "kept": Definition(rule="sum", results="keep", windows=WINDOWS[1:]),
    "visits": Definition(rule="unique"),
}
MEMBERS = 30


def entries(board: str, members: range, turn: int) -> list[Entry]:
    """An entry for each member."""
    made = []
    for number in members:
        name, key = f"m{number}", f"{turn} {number}"
        if board in ("records", "news"):
            made.append(Entry(name, score=number * turn % 7))
        elif board in ("likes", "visits"):
            made.append(Entry(name, actor=f"a{turn}"))
        elif board == "points":
            made.append(Entry(name, add=number - turn))
        else:
            made.append(Entry(name, add=number, key=key, at=NOW_MS - 5))
    return made


def write(board: str, members: range, turn: int) -> Write:
    listed = entries(board, members, turn)
    return Write((BoardEntries(board, listed, range(len(listed))),))


def small(board: str, number: int) -> Callable[[SqliteBench], Any]:
    return lambda bench: bench.run(write(board, range(number, number + 1), 9))


def flushed(bench: SqliteBench) -> None:
    small("points", 99)(bench)
    bench.store.flush()


def dropped(bench: SqliteBench) -> None:
    rows = [row for _, row in log_of(bench.snapshot()) if row.member == b"m3"]
    spaces = {row.space for row in rows}
    bench.put(dropped=rows, totals={(space, b"m3"): None for space in spaces})


BETWEEN: dict[str, Callable[[SqliteBench], Any]] = {
    "nothing": lambda _: None,
    "another member": small("keyed", 99),
    "a member of it": small("keyed", 4),
    "a time of the clock": small("news", 99),
    "a flush": flushed,
    "a deletion": dropped,
    "a reset": lambda bench: [bench.run(Reset(name, None)) for name in BOARDS],
    "an erasure": lambda bench: bench.run(Erase(b"m5", b"k" * 16)),
}


@contextmanager
def bench_at(path: Path) -> Iterator[SqliteBench]:
    bench = SqliteBench(path)
    bench.store.begin(7)
    bench.begin_anew()
    for name, definition in BOARDS.items():
        bench.run(Define(name, check(definition)))
        bench.run(write(name, range(0, MEMBERS, 2), 1))
    bench.run(write("keyed", range(5), 2))
    try:
        yield bench
    finally:
        bench.close()


def counted(bench: SqliteBench, operation: Write) -> CountedWrite:
    """Count a write beside the committer."""
    assert isinstance(bench.store, SqliteStore)
    with closing(open_reader(bench.path)) as reader, bench.store.snapshot(reader) as snapshot:
        return bench.committer.count(operation, snapshot, NOW_MS)


def content(bench: SqliteBench) -> dict[Any, Any]:
    """The cells without what depends on the moment: the hybrid times of records."""
    rows = [row for _, row in log_of(bench.snapshot())]
    return {
        row.key: row.value[row.slot[0] == Kind.RECORD or row.space.startswith(b"~") :]
        for row in rows
    }


@pytest.mark.parametrize("between", BETWEEN)
@pytest.mark.parametrize("board", BOARDS)
def test_it_changes_the_same(tmp_path: Path, board: str, between: str) -> None:
    large = write(board, range(MEMBERS), 2)
    with bench_at(tmp_path / "a.db") as beside, bench_at(tmp_path / "b.db") as plain:
        prepared = counted(beside, large)
        for bench in (beside, plain):
            BETWEEN[between](bench)
        answers: list[Answer] = []
        for bench, operation in ((beside, prepared), (plain, large)):
            commit = bench.committer.run([operation], NOW_MS)
            assert not commit.failures
            answers += commit.answers
        assert repr(answers[0]) == repr(answers[1])
        assert content(beside) == content(plain)
        assert beside.store.cells == plain.store.cells
        state, other = beside.committer.state, plain.committer.state
        assert (state.lsn, state.records) == (other.lsn, other.records)
        assert state.seq <= other.seq, "it takes no numbers for records that it does not write"
        assert state.hlc >= other.hlc


def test_it_is_taken_as_it_was_counted_unless_something_has_changed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with bench_at(tmp_path / "a.db") as bench:
        counts: list[int] = []
        count = Write.count

        def noted(self: Write, batch: Any) -> Any:
            counts.append(self.cost)
            return count(self, batch)

        monkeypatch.setattr(Write, "count", noted)
        for turn, (between, again) in enumerate(
            [("nothing", 0), ("another member", 0), ("a member of it", 1), ("a deletion", 1)], 10
        ):
            prepared = counted(bench, write("keyed", range(MEMBERS), turn))
            bench.close_readers()
            if between == "a member of it":
                bench.run(write("keyed", range(4, 5), 20))
            elif between == "another member":
                bench.run(write("keyed", range(98, 99), 20))
            else:
                BETWEEN[between](bench)
            counts.clear()
            bench.committer.run([prepared], NOW_MS)
            assert counts.count(MEMBERS) == again, between


def test_the_clock_stays_with_the_time(tmp_path: Path) -> None:
    """Also where it had stood still for a day, and others write while the large one is counted."""
    day_ms = 86_400_000
    with bench_at(tmp_path / "a.db") as bench:
        assert isinstance(bench.store, SqliteStore)
        now_ms = NOW_MS + day_ms
        members = range(MEMBERS)
        listed = [Entry(f"m{i}", add=1, key=f"later {i}", at=now_ms) for i in members]
        with closing(open_reader(bench.path)) as reader, bench.store.snapshot(reader) as snapshot:
            large = bench.committer.count(
                Write((BoardEntries("keyed", listed, members),)), snapshot, now_ms
            )
        small = Write((BoardEntries("keyed", [Entry("z", add=1, key="z", at=now_ms)], range(1)),))
        for operation in (small, large):
            assert not bench.committer.run([operation], now_ms).failures
        assert hybrid_clock.ms_of(bench.committer.state.hlc) == now_ms
        times = [record.hlc for record in records_of(bench, now_ms)]
        assert len(set(times)) == len(times) == MEMBERS + 1


def records_of(bench: SqliteBench, at_ms: int) -> list[IdempotencyRecord]:
    """The records of entries of one time."""
    rows = [row for _, row in log_of(bench.snapshot()) if row.slot[0] == Kind.RECORD]
    records = [unpack(row.value) for row in rows if row.minor == at_ms]
    return [record for record in records if record is not None]


def test_a_refusal_is_found_beside(tmp_path: Path) -> None:
    with bench_at(tmp_path / "a.db") as bench:
        changed = entries("keyed", range(MEMBERS), 1)
        changed[2].add = 77
        with pytest.raises(Conflict):
            counted(bench, Write((BoardEntries("keyed", changed, range(MEMBERS)),)))


async def refused_or(answer: Awaitable[Receipt]) -> Receipt | Unavailable:
    """An answer, or why there was none."""
    try:
        return await answer
    except Unavailable as error:
        return error


async def test_large_and_small_writes_add_up_also_while_the_queue_ends(tmp_path: Path) -> None:
    with bench_at(tmp_path / "a.db") as bench:
        assert isinstance(bench.store, SqliteStore)
        async_store = AsyncStore(bench.store)
        queue = CommitQueue(bench.committer, lambda: NOW_MS, lambda _: None, async_store)
        queue.start()
        names = [f"n{number}" for number in range(OFFLOADED_COST_MIN + 1)]
        wrong = [*(Entry(name, add=1) for name in names), Entry("n", add=None)]

        def adding(members: Sequence[str]) -> Write:
            listed = [Entry(name, add=1) for name in members]
            return Write((BoardEntries("points", listed, range(len(listed))),))

        async def small() -> None:
            for _ in range(50):
                await queue.submit(adding(["n7"]))

        async def large() -> None:
            for _ in range(3):
                receipt = await queue.submit(adding(names))
                assert isinstance(receipt.answer, Written)

        async with asyncio.TaskGroup() as group:
            for _ in range(3):
                group.create_task(large())
                group.create_task(small())
            with pytest.raises(Malformed):
                await queue.submit(Write((BoardEntries("points", wrong, range(len(wrong))),)))
        async with asyncio.TaskGroup() as group:
            last = group.create_task(refused_or(queue.submit(adding(names))))
            group.create_task(queue.stop())  # while it is counted
        stored = isinstance(last.result(), Receipt)
        assert queue.waiting_cost == 0
        space = bench.committer.state.catalog.board("points").space
        totals = bench.store.load(ReadSet(totals={(space, name.encode()) for name in names})).totals
        scores = {name.decode(): total and total.score for (_, name), total in totals.items()}
        assert scores == {name: 9 + stored + 150 * (name == "n7") for name in names}
        async_store.close()
