"""Reads the changes of a few spaces from the log, whatever the size of these spaces."""

from __future__ import annotations

from collections.abc import Collection
from itertools import islice

from agent.crdt.cell import Row, row_of
from agent.crdt.fingerprint import fits, is_row
from agent.store.memtable import View
from agent.store.snapshot import SqliteSnapshot

SCANNED_STORED_MAX = 100_000  # index entries in one call
SCANNED_UNFLUSHED_MAX = 10_000  # log entries in memory in one call


def changes_in(
    snapshot: SqliteSnapshot, spaces: Collection[bytes], after: int, upto: int, limit: int
) -> tuple[int, list[Row]]:
    """The next rows with an lsn in (after, upto], and the lsn up to which they are complete.

    Superseded rows are omitted, and so are corrupt ones: their repair is a new change.
    """
    db, view = snapshot.connection, snapshot.view
    (stored_lsn,) = db.execute("SELECT lsn FROM state").fetchone()
    if after >= stored_lsn:
        return _unflushed(view, spaces, after, upto, limit)
    last = db.execute(
        "SELECT lsn FROM cells INDEXED BY log WHERE lsn > ? ORDER BY lsn LIMIT 1 OFFSET ?",
        (after, SCANNED_STORED_MAX),
    ).fetchone()
    upto = min(upto, stored_lsn if last is None else last[0])
    marks = ", ".join("?" * len(spaces))
    runs = dict(db.execute(f"SELECT id, space FROM spaces WHERE space IN ({marks})", [*spaces]))  # noqa: S608 -- placeholders
    cells = db.execute(
        "SELECT lsn, space, member, slot, major, minor, body, inc, seq, print"  # noqa: S608 -- integers
        " FROM cells INDEXED BY log WHERE lsn > ? AND lsn <= ?"
        f" AND space IN ({', '.join(map(str, runs))}) ORDER BY lsn LIMIT ?",
        (after, upto, limit),
    ).fetchall()
    rows = []
    for lsn, run, *columns, mark in cells:
        row = row_of((runs[run], *columns))
        if is_row(row) and fits(row, mark):
            newest = view.cell(row.key)
            if newest is None or newest.lsn == lsn:
                rows.append(row)
    return cells[-1][0] if len(cells) == limit else upto, rows


def _unflushed(
    view: View, spaces: Collection[bytes], after: int, upto: int, limit: int
) -> tuple[int, list[Row]]:
    rows: list[Row] = []
    entries = islice(view.log_after(after), SCANNED_UNFLUSHED_MAX)
    for count, (lsn, key, version) in enumerate(entries, 1):
        if lsn > upto:
            break
        if key[0] in spaces and version is not None and (row := version.row(key[0])):
            rows.append(row)
        if len(rows) == limit or count == SCANNED_UNFLUSHED_MAX:
            return lsn, rows
    return upto, rows
