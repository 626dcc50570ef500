"""Writeback: checkpoints that notice a failed sync, and gradual syncs of large flushes.

SQLite discards the errors of the checkpoints that it starts itself, after a commit or on close, so
the store starts all of them explicitly.

One fsync of several hundred megabytes fills the device's queue, and every client write waits for
it. A large flush is written out in slices first. Durability still rests on SQLite's own syncs,
which then have little left to do.
"""

from __future__ import annotations

import atexit
import errno
import os
import sqlite3
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import cache
from pathlib import Path

from agent.store.lock import file_ids
from agent.store.schema import WAL_PAGES, checkpoint, force_sync, open_flusher, open_reader

SLICE_BYTES = 256 * 1024
KEPT_WAL_BYTES = 512 * 2**20  # for the next flush: freeing and allocating blocks stalls syncs too
CLEAN_S = 0.000_05  # a slice that takes less had nothing to write
_WRITE_AND_WAIT = 7  # SYNC_FILE_RANGE_WAIT_BEFORE | _WRITE | _WAIT_AFTER
_WRITE_ERRORS = frozenset({errno.EIO, errno.ENOSPC, errno.EDQUOT})  # others mean "unsupported"
_WAL_HEADER_BYTES, _FRAME_HEADER_BYTES = 32, 24


class SyncFailed(Exception):
    """The disk may have dropped pages of a visible commit, and a later sync would not rewrite them.

    Every process must then exit without closing SQLite, which would delete its log. The next start
    recovers from that log and the journal.
    """


@contextmanager
def checked_sync() -> Iterator[None]:
    """Raise SyncFailed if a sync or a writeback fails inside."""
    try:
        yield
    except OSError as error:
        raise SyncFailed(error) from error
    except sqlite3.Error as error:
        if getattr(error, "sqlite_errorcode", 0) == sqlite3.SQLITE_IOERR_FSYNC:
            raise SyncFailed(error) from error
        raise


def is_wal_full(wal_file: int) -> bool:
    """Whether the write-ahead log has WAL_PAGES frames.

    The file is reused, so its size does not tell. Current frames repeat the salt of its header.
    """
    header = os.pread(wal_file, _WAL_HEADER_BYTES, 0)
    frame_bytes = _FRAME_HEADER_BYTES + int.from_bytes(header[8:12])
    frame = os.pread(wal_file, 16, _WAL_HEADER_BYTES + (WAL_PAGES - 1) * frame_bytes)
    return bool(frame) and frame[8:] == header[16:24]


def try_checkpoint(db: sqlite3.Connection) -> None:
    """Checkpoint without waiting for readers. A full disk is left to the next attempt.

    Raises:
        SyncFailed: the process must exit without closing SQLite.
    """
    with suppress(sqlite3.Error), checked_sync():
        checkpoint(db, "PASSIVE")


def write_out(file: int, offset: int = 0) -> None:
    """Write a file's dirty pages, using the disk half of the time. Does nothing outside Linux.

    Raises:
        OSError: the disk did not store some of the pages.
    """
    try:
        from ctypes import CDLL, c_int64, get_errno  # noqa: PLC0415 -- some Python builds lack it

        sync_file_range = CDLL(None, use_errno=True).sync_file_range
    except (ImportError, OSError, AttributeError):
        return
    for start in range(offset, os.fstat(file).st_size, SLICE_BYTES):
        began = time.monotonic()
        failed = sync_file_range(file, c_int64(start), c_int64(SLICE_BYTES), _WRITE_AND_WAIT)
        if failed and (code := get_errno()) in _WRITE_ERRORS:
            raise OSError(code, os.strerror(code))
        if (spent_s := time.monotonic() - began) > CLEAN_S:
            time.sleep(spent_s)


@cache
def open_in_worker(
    database: Path, ids: str
) -> tuple[sqlite3.Connection, sqlite3.Connection, int, int]:
    """The arguments of `synced_gradually`, which stay open until the process exits.

    Raises:
        OSError: the files are not those that the agent has open, which have these `file_ids`.
    """
    if file_ids(database) == ids:
        file, wal_file = (os.open(name, os.O_RDONLY) for name in (database, f"{database}-wal"))
        db, reader = open_flusher(database), open_reader(database)
        for connection in (db, reader):
            atexit.register(connection.close)
            connection.execute("SELECT commits FROM state").fetchone()
        if file_ids(database) == ids:
            return db, reader, file, wal_file
    raise OSError("the agent's files were removed or replaced")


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
        SyncFailed: the process must exit without closing SQLite.
    """
    db.execute("PRAGMA wal_autocheckpoint = 0")
    db.execute(f"PRAGMA journal_size_limit = {KEPT_WAL_BYTES}")
    db.execute("PRAGMA synchronous = NORMAL")
    try:
        yield
    finally:
        db.execute("PRAGMA synchronous = FULL")
    with checked_sync():
        write_out(wal_file)
        # SQLite syncs the database once a checkpoint reaches the end of the log. A reader that is
        # one commit behind makes this one stop just short of that.
        with reader:
            reader.execute("BEGIN")
            reader.execute("SELECT 1 FROM state").fetchall()
            force_sync(db)
            checkpoint(db, "PASSIVE")
        write_out(database_file)
        checkpoint(db, "RESTART")
