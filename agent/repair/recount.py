"""Recount: computes the sums of runs and the totals of members from the cells, and compares them.

It proceeds in steps, each in a short transaction, so that it finishes under load and does not keep
SQLite from emptying its write-ahead log. Each comparison is made within one step. A wrong sum is
corrected by adding the difference, so concurrent writes stay correct.

Totals of collected spaces and erased members are not compared: their cells may be partly deleted.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import partial, reduce
from typing import NamedTuple

from agent.boards.possible import is_possible
from agent.crdt.cell import Key, MemberKey, row_of
from agent.crdt.fingerprint import Stored, is_intact
from agent.crdt.slot import TALLIED_KINDS
from agent.crdt.space import is_own
from agent.crdt.total import Total
from agent.replica.received import SumsFix
from agent.store.lookup import above, fetch_all
from agent.store.runs import Sums, counted_sums, stored_sums
from agent.store.snapshot import SqliteSnapshot, intact_total
from agent.store.tables import CELL_COLUMNS
from agent.store.total_fold import TotalFold

PAGE_CELLS = 500  # read at a time by a recount
MEMBERS_MAX = 10_000  # corrected at a time; the next recount finds the others


class WrongSum(NamedTuple):
    """A run whose stored sums do not match its cells."""

    run: int
    kept: Sums
    counted: Sums


class WrongTotal(NamedTuple):
    """A member whose stored total does not match its cells."""

    member: MemberKey
    kept: Total | None
    counted: Total | None


@dataclass(slots=True)
class Recount:
    """The result of a recount.

    cells, records: the counted numbers.
    damaged: cells that do not match their fingerprint. The sums of their runs and members are not
        compared until they are repaired.
    flips: the XOR difference between the root and the sums of all runs.
    missing, missing_records: the corresponding differences in the numbers of cells and of records.
    impossible: cells with values that no correct agent writes (agent/boards/possible.py).
    """

    cells: int = 0
    damaged: list[Stored] = field(default_factory=list)
    sums: list[WrongSum] = field(default_factory=list)
    totals: list[WrongTotal] = field(default_factory=list)
    flips: int = 0
    missing: int = 0
    missing_records: int = 0
    records: int = 0
    impossible: list[Key] = field(default_factory=list)

    def __bool__(self) -> bool:
        return bool(self.sums or self.totals or self.flips or self.missing or self.missing_records)

    def fix(self) -> SumsFix:
        """The change that corrects the sums."""
        return SumsFix(
            runs={run: counted.minus(kept) for run, kept, counted in self.sums},
            flips=self.flips,
            cells=self.missing,
            records=self.missing_records,
            members=tuple(wrong.member for wrong in self.totals),
        )


def recount(snapshot: SqliteSnapshot) -> Recount:
    """Run a complete recount of the tables in one snapshot."""
    counting = Recounting(snapshot)
    while not counting.done:
        counting.step(snapshot)
    return counting.result


class Recounting:
    """A recount of the runs that are in the tables when it starts. It changes nothing."""

    def __init__(self, snapshot: SqliteSnapshot) -> None:
        self._runs = fetch_all(snapshot.connection, "id, space", "FROM spaces ORDER BY id DESC")
        self._member = b""  # the next one in the current run
        self._is_intact = True  # the current run, so far
        self.result = Recount()
        self.done = False

    def step(self, snapshot: SqliteSnapshot) -> int:
        """Check the next members; returns how many cells that read. Call it until `done`."""
        db = snapshot.connection
        if not self._runs:
            self._compare_root(db)
            self.done = True
            return 0
        run, space = self._runs[-1]
        cells = 0
        if db.execute("SELECT 1 FROM spaces WHERE id = ?", (run,)).fetchone():  # unless dropped
            cells, following = self._check_members(snapshot.tables(), run, space)
            if following is not None:
                self._member = following
                return cells
            stored, counted = stored_sums(db, [run]), counted_sums(db, run)
            self.result.cells += counted.cells
            self.result.records += counted.records
            if self._is_intact and stored != counted:
                self.result.sums.append(WrongSum(run, stored, counted))
        self._runs.pop()
        self._member, self._is_intact = b"", True
        return cells

    def _check_members(
        self, tables: SqliteSnapshot, run: int, space: bytes
    ) -> tuple[int, bytes | None]:
        """Check about a page of whole members; returns the number of cells and the next member."""
        result, retracted = self.result, partial(tables.retracted, space)
        counted: dict[bytes, TotalFold] = {}
        corrupt_members: set[bytes] = set()
        cells, last, following = 0, None, None
        for cell in _cells_from(tables.connection, run, space, self._member):
            row = cell.row
            if cells >= PAGE_CELLS and row.member != last:
                following = row.member
                break
            cells, last = cells + 1, row.member
            if not is_intact(cell):
                result.damaged.append(cell)
                corrupt_members.add(row.member)
                self._is_intact = False
                continue
            if not is_possible(row) and len(result.impossible) < MEMBERS_MAX:
                result.impossible.append(row.key)
            if row.slot[0] in TALLIED_KINDS:
                if row.member not in counted:
                    counted[row.member] = TotalFold(row.member, retracted)
                counted[row.member].add(row.slot, row.value)
        if not is_own(space) and not tables.collects(space):
            stored = _totals(tables.connection, run, self._member, following)
            for name in sorted((counted.keys() | stored.keys()) - corrupt_members):
                total = counted[name].total() if name in counted else None
                expected = total if total is not None and total.slots > 1 else None
                is_wrong = stored.get(name) != expected and not tables.state.erased.in_space(
                    space
                ).closed(name)
                if is_wrong and len(result.totals) < MEMBERS_MAX:
                    result.totals.append(WrongTotal((space, name), stored.get(name), total))
        return cells, following

    def _compare_root(self, db: sqlite3.Connection) -> None:
        result = self.result
        if not result.damaged:
            runs = reduce(Sums.plus, fetch_all(db, "print, cells, records", "FROM spaces"), Sums())
            root = db.execute("SELECT root, cells, facts FROM state").fetchone()
            result.flips, result.missing, result.missing_records = runs.minus(root)


def _cells_from(db: sqlite3.Connection, run: int, space: bytes, member: bytes) -> Iterator[Stored]:
    source = "FROM cells WHERE space = ? AND (member, slot) > (?, ?) ORDER BY member, slot LIMIT ?"
    after = (member, b"")
    limit = PAGE_CELLS + 32  # normally enough to reach the end of the last member
    while page := fetch_all(db, CELL_COLUMNS, source, (run, *after, limit)):
        for cell in page:
            yield Stored(row_of((space, *cell[:7])), cell[7], cell[8])
        after = page[-1][:2]


def _totals(
    db: sqlite3.Connection, run: int, first: bytes, before: bytes | None
) -> dict[bytes, Total | None]:
    source = "FROM totals WHERE space = ? AND member >= ? AND member < ?"
    bounds = (run, first, above(b"") if before is None else before)
    rows = fetch_all(db, "member, score, reached_ms, rose, slots", source, bounds)
    return {row[0]: intact_total(row[1:]) for row in rows}
