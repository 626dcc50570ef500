"""Reads the changes of a few spaces from the log, whatever the size of these spaces."""

from __future__ import annotations

from collections.abc import Collection
from itertools import islice

from agent.crdt.cell import Row
from agent.crdt.fingerprint import fits, is_row
from agent.store.log_blocks import Entry, blocks_after
from agent.store.memtable import View
from agent.store.runs import Runs
from agent.store.snapshot import SqliteSnapshot
from agent.store.stored_log import logged_cells

SCANNED_STORED_MAX = 100_000  # entries of log blocks in one call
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
    runs, upto = Runs(db), min(upto, stored_lsn)
    selected_runs = {run for space in spaces for run in runs[space]}
    entries: list[Entry] = []
    scanned = 0
    for block in blocks_after(db, after) if selected_runs else ():
        entries += [entry for entry in block if entry[1] in selected_runs and entry[0] <= upto]
        scanned += len(block)
        if len(entries) >= limit or scanned >= SCANNED_STORED_MAX or block[-1][0] >= upto:
            upto = entries[limit - 1][0] if len(entries) >= limit else min(upto, block[-1][0])
            break
    rows = []
    for lsn, row, fingerprint in logged_cells(runs, entries[:limit]):
        if row is not None and is_row(row) and fits(row, fingerprint):
            newest = view.cell(row.key)
            if newest is None or newest.lsn == lsn:
                rows.append(row)
    return upto, rows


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
