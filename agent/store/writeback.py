"""Writeback: syncs a large flush in small steps, so that journal syncs do not queue behind it.

One fsync of several hundred megabytes fills the device's queue, and every client write waits for
it. Here the pages are written out in slices first. Durability still rests on SQLite's own syncs,
which then have little left to do.
"""

from __future__ import annotations

import os
import sqlite3
import time
from collections.abc import Iterator
from contextlib import contextmanager

from agent.store.schema import checkpoint, force_sync

SLICE_BYTES = 256 * 1024
KEPT_WAL_BYTES = 512 * 2**20  # for the next flush: freeing and allocating blocks stalls syncs too
CLEAN_S = 0.000_05  # a slice that takes less had nothing to write
_WRITE_AND_WAIT = 7  # SYNC_FILE_RANGE_WAIT_BEFORE | _WRITE | _WAIT_AFTER


def write_out(file: int) -> None:
    """Write a file's dirty pages, using the disk half of the time. Does nothing outside Linux.

    Errors are left to SQLite's next sync.
    """
    try:
        from ctypes import CDLL, c_int64  # noqa: PLC0415 -- some Python builds lack it

        sync_file_range = CDLL(None).sync_file_range
    except (ImportError, OSError, AttributeError):
        return
    for start in range(0, os.fstat(file).st_size, SLICE_BYTES):
        began = time.monotonic()
        sync_file_range(file, c_int64(start), c_int64(SLICE_BYTES), _WRITE_AND_WAIT)
        if (spent_s := time.monotonic() - began) > CLEAN_S:
            time.sleep(spent_s)


@contextmanager
def synced_gradually(
    db: sqlite3.Connection, reader: sqlite3.Connection, database_file: int, wal_file: int
) -> Iterator[None]:
    """Make the transactions inside durable only on exit, and checkpoint them.

    Args:
        reader: a second connection.
        database_file: must outlive both connections, since closing it releases their POSIX locks.

    Raises:
        sqlite3.Error: the transactions may be visible without being durable.
    """
    db.execute("PRAGMA wal_autocheckpoint = 0")
    db.execute(f"PRAGMA journal_size_limit = {KEPT_WAL_BYTES}")
    db.execute("PRAGMA synchronous = NORMAL")
    try:
        yield
    finally:
        db.execute("PRAGMA synchronous = FULL")
    write_out(wal_file)
    # SQLite syncs the database once a checkpoint reaches the end of the log. A reader that is one
    # commit behind makes this one stop just short of that.
    with reader:
        reader.execute("BEGIN")
        reader.execute("SELECT 1 FROM state").fetchall()
        force_sync(db)
        checkpoint(db, "PASSIVE")
    write_out(database_file)
    checkpoint(db, "RESTART")
