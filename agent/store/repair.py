"""Repairs in the tables: replaces or deletes corrupt cells, and corrects stored sums."""

from __future__ import annotations

import sqlite3

from agent.crdt.cell import Row
from agent.crdt.fingerprint import Stored, fingerprint, is_intact
from agent.crdt.slot import TALLIED_KINDS, Kind
from agent.crdt.space import is_own
from agent.replica.received import SumsFix
from agent.store.log_blocks import update_log
from agent.store.lookup import PUT_TOTAL, columns_of
from agent.store.runs import Runs, Sums, add_sums, add_to_root, forget_empty
from agent.store.tables import find_cell
from agent.store.total_fold import add_up

_CELLS_OF = "SELECT slot, major, minor, body FROM cells WHERE space = ? AND member = ?"
_ONE_CELL = "WHERE space = ? AND member = ? AND slot = ?"
_TALLIED = ", ".join(f"x'{kind:02x}'" for kind in sorted(TALLIED_KINDS))
_ANY_TALLIED = (
    "SELECT slot FROM cells WHERE space = ? AND member = ?"  # noqa: S608 -- constants
    f" AND substr(slot, 1, 1) IN ({_TALLIED}) AND typeof(slot) = 'blob' LIMIT 1"
)


def flips_of(row: Row, before: tuple[Row, int] | None) -> int | None:
    """Return how a repair changes the root fingerprint, or None if the row must not be used.

    Args:
        before: the stored row and its stored fingerprint; None if the corrupt cell has been
            deleted since, in which case it stays deleted.
    """
    if before is None:
        return None
    mark = fingerprint(row)
    stored_row, stored_mark = before
    if is_intact(Stored(stored_row, stored_mark, 0)) and stored_row.value >= row.value:
        return None  # a concurrent write has already stored an intact value that wins
    # If the value is right, only the stored fingerprint was corrupt, and the sums are right too.
    return 0 if stored_row.value == row.value else mark ^ stored_mark


def repair_cell(db: sqlite3.Connection, row: Row) -> bool:
    """Replace a cell with a row and append it to the log, in the caller's transaction.

    Returns whether anything changed.
    """
    mark = fingerprint(row)
    stored = find_cell(Runs(db), row.key)
    if stored is None or (flips := flips_of(row, stored[1:])) is None:
        return False
    run = stored[0]
    db.execute(
        "UPDATE cells SET major = ?, minor = ?, body = ?, inc = ?, seq = ?, print = ?"  # noqa: S608 -- constants
        f" {_ONE_CELL}",
        (*row[3:], mark, run, *row[1:3]),
    )
    lsn = _move_to_log_end(db, run, row.member, row.slot)
    add_sums(db, run, Sums(flips))
    if row.slot[0] in TALLIED_KINDS and not is_own(row.space):
        _recompute_total(db, run, row.member, lsn)
    return True


def correct(db: sqlite3.Connection, fix: SumsFix) -> None:
    """Correct sums in the caller's transaction. Adding differences preserves concurrent writes.

    A member whose total is recomputed gets a new log entry, so that the projection updates it.
    """
    for number, change in fix.runs.items():
        add_sums(db, number, change)
    add_to_root(db, Sums(fix.flips, fix.cells, fix.records))
    runs = Runs(db)
    for space, member in fix.members:
        if run := runs.first(space):
            _republish_total(db, run, member)
    for key in fix.dropped:
        if stored := find_cell(runs, key):
            _delete_corrupt(db, *stored)
    forget_empty(db, {key[0] for key in fix.dropped})


def _delete_corrupt(db: sqlite3.Connection, run: int, row: Row, mark: int) -> None:
    """Delete a cell if it is still corrupt, and republish its member's total."""
    if is_intact(Stored(row, mark, 0)):
        return
    flips = mark if type(mark) is int else 0  # otherwise the next recount corrects the sums
    stale_lsns = _lsns_of(db, run, row.member, row.slot)
    db.execute(f"DELETE FROM cells {_ONE_CELL}", (run, *row[1:3]))  # noqa: S608 -- constants
    update_log(db, (), stale_lsns)
    add_sums(db, run, Sums(flips, -1, -(row.slot[:1] == bytes([Kind.RECORD]))))
    if row.slot[:1] and row.slot[0] in TALLIED_KINDS and not is_own(row.space):
        _republish_total(db, run, row.member)


def _republish_total(db: sqlite3.Connection, run: int, member: bytes) -> None:
    """Recompute a member's total, and move one of its tallied cells to the end of the log."""
    lsn = db.execute("SELECT lsn + 1 FROM state").fetchone()[0]
    _recompute_total(db, run, member, lsn)
    if tallied := db.execute(_ANY_TALLIED, (run, member)).fetchone():
        _move_to_log_end(db, run, member, tallied[0])


def _move_to_log_end(db: sqlite3.Connection, run: int, member: bytes, slot: bytes) -> int:
    """Give a cell the next lsn, and return it."""
    stale_lsns = _lsns_of(db, run, member, slot)
    db.execute("UPDATE state SET lsn = lsn + 1")
    lsn: int = db.execute("SELECT lsn FROM state").fetchone()[0]
    db.execute(f"UPDATE cells SET lsn = ? {_ONE_CELL}", (lsn, run, member, slot))  # noqa: S608 -- constants
    update_log(db, [(lsn, run, member, slot)], stale_lsns)
    return lsn


def _lsns_of(db: sqlite3.Connection, run: int, member: bytes, slot: bytes) -> list[int]:
    """A cell's lsn as a list, which is empty if that column is corrupt."""
    query = f"SELECT lsn FROM cells {_ONE_CELL} AND typeof(lsn) = 'integer'"  # noqa: S608 -- constants
    return [lsn for (lsn,) in db.execute(query, (run, member, slot))]


def _recompute_total(db: sqlite3.Connection, run: int, member: bytes, lsn: int) -> None:
    """Compute and store a member's total from all of its cells."""
    db.execute("DELETE FROM totals WHERE space = ? AND member = ?", (run, member))
    cells = db.execute(f"{_CELLS_OF} ORDER BY slot", (run, member))

    def retracted(_: bytes) -> frozenset[bytes]:
        rows = db.execute(f"{_CELLS_OF} AND slot >= x'{Kind.RETRACTION:02x}'", (run, member))
        return frozenset(slot[1:] for slot, *_ in rows if slot[0] == Kind.RETRACTION)

    total = add_up(member, cells, retracted)
    if total is not None and total.slots > 1:
        db.execute(PUT_TOTAL, (run, member, *columns_of(total), lsn))
