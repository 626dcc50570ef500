"""Data directory: file names, syncing, and the lock that admits one process."""

from __future__ import annotations

import errno
import fcntl
import os
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from agent.errors import StoreError
from agent.workers.priority import end_idle_flush

DATABASE = "tallyring.db"
LOCK = "tallyring.lock"
FLUSH_WAIT_S = 300.0  # a full memtable takes some seconds
FLUSH_POLL_S = 0.02


@contextmanager
def locked(
    folder: Path,
    held: str = "another agent is running on it",
    on_wait: Callable[[], object] = lambda: None,
) -> Iterator[int]:
    """Lock the data directory, so that two processes never write as the same incarnation.

    Yields the lock's descriptor. A forked process must close its copy.

    Args:
        held: the error message if another process holds the lock.
        on_wait: called before waiting for the flush process of an agent that was killed.

    Raises:
        StoreError: the lock is held or can't be created, or the wait for that flush timed out.
    """
    lock = folder / LOCK
    try:
        folder.mkdir(parents=True, exist_ok=True)
        handle = os.open(lock, os.O_CREAT | os.O_RDWR, 0o600)
    except OSError as error:
        raise StoreError(f"{folder}: cannot be used: {error.strerror}") from error
    try:
        try:
            fcntl.flock(handle, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise StoreError(f"{folder}: {held}") from None
        wait_for_flush(folder, on_wait)
        yield handle
    finally:
        os.close(handle)


@contextmanager
def flush_lock(folder: Path, mode: int = fcntl.LOCK_SH) -> Iterator[int]:
    """Lock the directory itself. A flush process inherits the descriptor, and so holds the lock.

    It is separate from LOCK so that a start can wait for a flush, yet fail at once for an agent.

    Raises:
        OSError: BlockingIOError if it is held in a conflicting mode.
    """
    handle = os.open(folder, os.O_RDONLY)
    try:
        fcntl.flock(handle, mode | fcntl.LOCK_NB)
        yield handle
    finally:
        os.close(handle)


def wait_for_flush(folder: Path, on_wait: Callable[[], object]) -> None:
    """Before 3.51.3, SQLite can corrupt a file that two processes write and checkpoint at once."""
    if not _is_flushing(folder):
        return
    end_idle_flush(folder)
    on_wait()
    deadline_s = time.monotonic() + FLUSH_WAIT_S
    while _is_flushing(folder):
        if time.monotonic() >= deadline_s:
            raise StoreError(
                f"{folder}: the previous agent's flush process is still running after"
                f" {FLUSH_WAIT_S:g} s; check the disk, or kill that process (agent.store.flush)"
            )
        time.sleep(FLUSH_POLL_S)


def _is_flushing(folder: Path) -> bool:
    try:
        with flush_lock(folder, fcntl.LOCK_EX):
            return False
    except OSError as error:  # where directories cannot be locked, no flush process starts
        return isinstance(error, BlockingIOError)


def write_all(handle: int, data: bytes) -> None:
    """Write all bytes or raise OSError. On a nearly full disk, `os.write` may write only some."""
    while data:
        data = data[os.write(handle, data) :]


def sync_file(handle: int, *, data_only: bool = False) -> None:
    """Make a file durable. On macOS, fsync alone leaves the data in the drive's cache.

    Raises:
        OSError: the file may not be durable.
    """
    if full_sync := getattr(fcntl, "F_FULLFSYNC", None):
        try:
            fcntl.fcntl(handle, full_sync)
            return
        except OSError as error:  # some network file systems do not support it
            if error.errno not in (errno.ENOTSUP, errno.ENOTTY, errno.EINVAL):
                raise
    getattr(os, "fdatasync" if data_only else "fsync", os.fsync)(handle)


def sync_folder(folder: Path) -> None:
    """Make a folder's directory entries durable.

    Raises:
        OSError: they may not be durable.
    """
    handle = os.open(folder, os.O_RDONLY)
    try:
        sync_file(handle)
    finally:
        os.close(handle)


def device_and_inode(file: Path) -> str:
    """An id that is unique while the file is open; empty if the file does not exist."""
    try:
        status = file.stat()
    except OSError:  # includes a missing folder
        return ""
    return f"{status.st_dev:x}:{status.st_ino:x}"


def file_ids(database: Path) -> str:
    """The ids of a database and of its write-ahead log."""
    log = database.with_name(f"{database.name}-wal")
    return f"{device_and_inode(database)} {device_and_inode(log)}"
