"""Mending: replaces damaged cells by what peers hold, or deletes them, and corrects stored sums."""

from __future__ import annotations

import sqlite3

from agent.crdt.cell import Row
from agent.crdt.fingerprint import Stored, fingerprint, is_intact
from agent.crdt.slot import TALLIED_KINDS, Kind
from agent.crdt.space import is_own
from agent.replica.received import Correction
from agent.store.lookup import PUT_TOTAL, columns_of
from agent.store.runs import Runs, Sums, add_sums, add_to_root, forget_empty
from agent.store.tables import find_cell
from agent.store.total_fold import add_up

_CELLS_OF = "SELECT slot, major, minor, body FROM cells WHERE space = ? AND member = ?"
_TALLIED = ", ".join(f"x'{kind:02x}'" for kind in sorted(TALLIED_KINDS))
_ANY_TALLIED = (
    "SELECT slot FROM cells WHERE space = ? AND member = ?"  # noqa: S608 -- constants
    f" AND substr(slot, 1, 1) IN ({_TALLIED}) LIMIT 1"
)


def flips_of(row: Row, before: tuple[Row, int] | None) -> int | None:
    """The change of the root by a repair; None: the row must not be used.

    Args:
        before: the row that stands there, and the fingerprint stored beside it; None where the
            damaged cell was dropped meanwhile, which it stays.
    """
    if before is None:
        return None
    mark = fingerprint(row)
    stands, stored = before
    if is_intact(Stored(stands, stored, 0)) and stands.value >= row.value:
        return None  # another write was faster: the cell is whole again, and greater
    # Where the value is right it was the fingerprint that decayed, and the sums do not know of it.
    return 0 if stands.value == row.value else mark ^ stored


def mend_cell(db: sqlite3.Connection, row: Row) -> bool:
    """Replace a cell by a row, as a change of the log; within a transaction.

    Returns whether anything was changed.
    """
    mark = fingerprint(row)
    stored = find_cell(Runs(db), row.key)
    if stored is None or (flips := flips_of(row, stored[1:])) is None:
        return False
    run = stored[0]
    db.execute("UPDATE state SET lsn = lsn + 1")
    lsn = db.execute("SELECT lsn FROM state").fetchone()[0]
    db.execute(
        "REPLACE INTO cells VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?)", (run, *row[1:], lsn, mark)
    )
    add_sums(db, run, Sums(flips))
    if row.slot[0] in TALLIED_KINDS and not is_own(row.space):
        _add_up(db, run, row.member, lsn)
    return True


def correct(db: sqlite3.Connection, correction: Correction) -> None:
    """Correct sums within a transaction, by adding differences: cells may have changed meanwhile.

    Members whose total is added up anew get a new entry in the log, for its readers.
    """
    for number, change in correction.runs.items():
        add_sums(db, number, change)
    add_to_root(db, Sums(correction.flips, correction.cells, correction.records))
    runs = Runs(db)
    for space, member in correction.members:
        if run := runs.first(space):
            _tell(db, run, member)
    for key in correction.dropped:
        if stored := find_cell(runs, key):
            _drop(db, *stored)
    forget_empty(db, {key[0] for key in correction.dropped})


def _drop(db: sqlite3.Connection, run: int, row: Row, mark: int) -> None:
    """Delete a cell if it is still damaged; its member's total gets a new entry in the log."""
    if is_intact(Stored(row, mark, 0)):
        return
    flips = mark if type(mark) is int else 0  # else a recount finds the sums wrong
    db.execute("DELETE FROM cells WHERE space = ? AND member = ? AND slot = ?", (run, *row[1:3]))
    add_sums(db, run, Sums(flips, -1, -(row.slot[:1] == bytes([Kind.RECORD]))))
    if row.slot[:1] and row.slot[0] in TALLIED_KINDS and not is_own(row.space):
        _tell(db, run, row.member)


def _tell(db: sqlite3.Connection, space: int, member: bytes) -> None:
    """Add up a member's total anew, and move one of its tallied cells to the end of the log."""
    lsn = db.execute("SELECT lsn + 1 FROM state").fetchone()[0]
    _add_up(db, space, member, lsn)
    slot = db.execute(_ANY_TALLIED, (space, member)).fetchone()
    if slot is None:
        return
    key = (space, member, slot[0])
    db.execute("UPDATE state SET lsn = lsn + 1")
    db.execute("UPDATE cells SET lsn = ? WHERE space = ? AND member = ? AND slot = ?", (lsn, *key))


def _add_up(db: sqlite3.Connection, space: int, member: bytes, lsn: int) -> None:
    """Put a member's total right, from all of its cells."""
    db.execute("DELETE FROM totals WHERE space = ? AND member = ?", (space, member))
    cells = db.execute(f"{_CELLS_OF} ORDER BY slot", (space, member))

    def retracted(_: bytes) -> frozenset[bytes]:
        rows = db.execute(f"{_CELLS_OF} AND slot >= x'{Kind.RETRACTION:02x}'", (space, member))
        return frozenset(slot[1:] for slot, *_ in rows if slot[0] == Kind.RETRACTION)

    total = add_up(member, cells, retracted)
    if total is not None and total.slots > 1:
        db.execute(PUT_TOTAL, (space, member, *columns_of(total), lsn))
