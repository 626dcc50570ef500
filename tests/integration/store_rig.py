"""A store with a committer and snapshots that can be closed and opened again."""

from __future__ import annotations

import sqlite3
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, Literal, NoReturn, Self

from agent.boards.definition import COUNTERS, Definition
from agent.boards.rules.base import Group, ReadSet
from agent.crdt.cell import MemberKey, Row
from agent.crdt.slot import Kind, slot_of_replica
from agent.crdt.total import Total
from agent.entry import Entry
from agent.replica.board_changes import Define
from agent.replica.entries import Write
from agent.replica.exchange import Chunk
from agent.replica.operation import Operation
from agent.replica.received import Merge
from agent.replica.ring_changes import Announce
from agent.replica.state import Alarms, Outcome, State
from agent.store.committer import Committer
from agent.store.identity import Identity
from agent.store.schema import open_reader
from agent.store.snapshot import SqliteSnapshot
from agent.store.sqlite import SqliteStore
from cluster.simulator.memory_store import MemoryStore

NOW_MS = 1_800_000_000_000
INC, OTHER = 5, 6
IDENTITY = Identity("ring", "eu-1", "eu", INC, 50)
SPACE = b"\xffspace"


class Bench:
    """A store with a committer, and a way to take snapshots and to open it again."""

    store: SqliteStore | MemoryStore

    def __init__(self) -> None:
        self.begin_anew()

    def begin_anew(self) -> None:
        """A committer that knows what the store holds and nothing else."""
        self.committer = Committer(self.store, lambda _now_ms, inc: (inc + 1, inc + 1))

    def run(self, *operations: Operation) -> State:
        return self.committer.run(operations, NOW_MS).state

    def add(self, member: str, amount: int) -> None:
        self.run(Write((Group(COUNTERS, [Entry(member, add=amount)], [0]),)))

    def merge(self, *rows: Row, to: int = 0) -> None:
        self.run(Merge("us", Chunk(60, 0, to, False, rows), None))

    def put(
        self,
        *rows: Row,
        dropped: Sequence[Row] = (),
        totals: Mapping[MemberKey, Total | None] | None = None,
        records: int = 0,
    ) -> None:
        """Make an outcome durable as it is, past the rules that lead to one."""
        self.committer.state = put(
            self.store, self.committer.state, rows, dropped, totals or {}, records
        )

    @property
    def space(self) -> bytes:
        return self.committer.state.catalog.board(COUNTERS).space

    def snapshot(self) -> SqliteSnapshot:
        raise NotImplementedError

    def root(self) -> int:
        """The fingerprint of all cells."""
        return self.snapshot().root

    def reopen(self) -> None:
        raise NotImplementedError

    def close(self) -> None:
        self.store.close()


class SqliteBench(Bench):
    """A real file, read through a connection of its own.

    flushes: whether a snapshot comes with a flush: before its view is taken, so that the tables
        alone have all cells; after that, so that memtables have them as well; or never.
    """

    def __init__(
        self, path: Path, *, flushes: Literal["never", "before", "after"] = "never"
    ) -> None:
        self.path = path
        self.flushes = flushes
        self.store = SqliteStore(path, IDENTITY)
        self._readers: list[sqlite3.Connection] = []
        super().__init__()

    def snapshot(self) -> SqliteSnapshot:
        assert isinstance(self.store, SqliteStore)
        if self.flushes == "before":
            self.store.flush()
        view, reader = self.store.look(), open_reader(self.path)
        if self.flushes == "after":
            self.store.flush()
        reader.execute("BEGIN")
        self._readers.append(reader)
        return SqliteSnapshot(reader, view)

    def root(self) -> int:
        assert isinstance(self.store, SqliteStore)
        self.store.flush()
        return super().root()

    def reopen(self) -> None:
        self.close()
        self.open()

    def open(self) -> None:
        """Open the file as its next process."""
        self.store = SqliteStore(self.path, Identity("ring", "eu-1", "eu", 999, 999))
        self.store.begin(7)
        self.begin_anew()

    def close(self) -> None:
        self.close_readers()
        self.store.close()

    def close_readers(self) -> None:
        """End the snapshots that were taken."""
        for reader in self._readers:
            reader.close()
        self._readers = []


class MemoryBench(Bench):
    """The store of the simulator."""

    def __init__(self) -> None:
        self.store = MemoryStore(IDENTITY)
        super().__init__()

    def snapshot(self) -> SqliteSnapshot:
        assert isinstance(self.store, MemoryStore)
        return self.store.snapshot()

    def reopen(self) -> None:
        assert isinstance(self.store, MemoryStore)
        self.store.begin(7)
        self.begin_anew()


def put(
    store: SqliteStore | MemoryStore,
    before: State,
    rows: Sequence[Row],
    dropped: Sequence[Row],
    totals: Mapping[MemberKey, Total | None],
    records: int = 0,
) -> State:
    """Commit an outcome that writes some rows and drops others; returns the state after it.

    records: how many more there are.
    """
    cells = store.load(ReadSet({row.key for row in rows})).cells
    after = replace(
        before,
        lsn=before.lsn + len(rows),
        records=before.records + records,
        marks=before.marks.with_rows(rows),
    )
    new = sum(cells[row.key] is None for row in rows)
    store.commit(before, Outcome(after, list(rows), dict(totals), Alarms(), new, list(dropped)))
    return after


def cell(member: str, major: int, slot: bytes = b"M", seq: int = 1, space: bytes = SPACE) -> Row:
    return Row(space, member.encode(), slot, major, -major, b"d", OTHER, seq)


def log_of(snapshot: SqliteSnapshot, lsn: int = 0, limit: int = 10**6) -> list[tuple[int, Row]]:
    """The log without its superseded entries, which a store may drop at any time."""
    return [(at, row) for at, row in snapshot.log_after(lsn, limit) if row is not None]


def everything(bench: Bench) -> tuple[Any, ...]:
    """All that must survive."""
    state, snapshot = bench.committer.state, bench.snapshot()
    return (
        (state.agent, state.inc, state.log, state.seq, state.lsn, state.hlc),
        (dict(state.vv), dict(state.cursors), dict(state.seen), dict(state.fences)),
        (state.retired_because, state.caught_up, bench.root(), bench.store.cells),
        (state.records, snapshot.state.records, snapshot.spaces()),
        (list(state.catalog), state.ring.agents),
        log_of(snapshot),
        (snapshot.newest_lsn, dict(snapshot.vv), dict(snapshot.state.cursors)),
        snapshot.totals_of([(bench.space, b"m")]),
    )


def fill(bench: Bench) -> None:
    bench.run(Announce("eu", "http://a"), Define("b", Definition(rule="latest")))
    bench.run(Write((Group("b", [Entry("x", score=4)], [0]),)))
    bench.add("m", 5)
    slot = slot_of_replica(Kind.UP, OTHER)
    bench.merge(cell("m", 9, slot, space=bench.space), cell("u", 1, b"~unknown"), to=12)


class FailingOnce:
    """A connection of which one statement fails, once."""

    def __init__(self, db: sqlite3.Connection, word: str, *, after: bool = False) -> None:
        self._db = db
        self._word = word
        self._after = after
        self.failed = False

    def execute(self, sql: str, *arguments: Any) -> sqlite3.Cursor:
        if not self.failed and self._word in sql:
            if self._after:
                self._db.execute(sql, *arguments)
            self._fail()
        return self._db.execute(sql, *arguments)

    def executemany(self, sql: str, rows: Any) -> sqlite3.Cursor:
        rows = list(rows)
        if not self.failed and self._word in sql:
            self._db.executemany(sql, rows[: len(rows) // 2])
            self._fail()
        return self._db.executemany(sql, rows)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[Exception] | None, *error: Any) -> None:
        if kind is None and not self.failed and self._word == "COMMIT":
            self._db.rollback()
            self._fail()
        self._db.__exit__(kind, *error)

    def _fail(self) -> NoReturn:
        self.failed = True
        raise sqlite3.OperationalError("disk I/O error")

    def __getattr__(self, name: str) -> Any:
        return getattr(self._db, name)
