"""The lock that makes one process the sender of a shared outbox."""

from __future__ import annotations

import os
import sqlite3
import time
from contextlib import ExitStack, closing, suppress
from pathlib import Path

FROZEN_S = 5.0  # without a renewal, as in typescript/src/outbox/file-lock.ts


class SenderLock:
    """SQLite's portable lock on an empty file. It is free as soon as its holder exits.

    The holder renews the file's modification time. If it stops, another process deletes the file,
    and the next holder locks a new one. A 0.7.0 client never renews, so it must not be evicted.
    It is recognized by its weaker lock, which admits readers.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self._held: sqlite3.Connection | None = None
        self._inode = 0
        self._seen, self._seen_at = (0, 0), 0.0

    def acquire(self) -> bool:
        """Take or renew the lock, unless another process has it."""
        if not self.renew():
            self.release()
            with ExitStack() as on_failure:
                lock = on_failure.enter_context(self._connect())
                self._inode = self._state()[0]
                if _try_script(lock, "PRAGMA journal_mode = OFF; BEGIN EXCLUSIVE"):
                    on_failure.pop_all()
                    self._held = lock
        return self.renew()

    def renew(self) -> bool:
        """Show that the holder is running. False if this is not the holder, or was evicted."""
        if self._held is None or self._state()[0] != self._inode:
            return False
        os.utime(self._path)
        return True

    def release(self) -> None:
        """Let another process acquire the lock."""
        if self._held is not None:
            self._held.close()
            self._held = None

    def is_frozen(self) -> bool:
        """Whether repeated calls have seen no renewal by the holder for FROZEN_S."""
        if (state := self._state()) != self._seen:
            self._seen, self._seen_at = state, time.monotonic()
        if time.monotonic() - self._seen_at < FROZEN_S:
            return False
        with self._connect() as reader:
            return not _try_script(reader, "SELECT 1 FROM sqlite_master")

    def evict(self) -> None:
        """Free a frozen lock, unless it has changed since. Processes must call this in turn."""
        if self._state() == self._seen:
            self._path.unlink(missing_ok=True)

    def _connect(self) -> closing[sqlite3.Connection]:
        return closing(sqlite3.connect(self._path, timeout=0, check_same_thread=False))

    def _state(self) -> tuple[int, int]:
        with suppress(FileNotFoundError):
            status = self._path.stat()
            return status.st_ino, status.st_mtime_ns
        return 0, 0


def is_busy(error: sqlite3.Error) -> bool:
    """Whether another connection's lock caused the error."""
    return error.sqlite_errorcode & 0xFF == sqlite3.SQLITE_BUSY


def _try_script(database: sqlite3.Connection, script: str) -> bool:
    try:
        database.executescript(script)
    except sqlite3.Error as error:
        if is_busy(error):
            return False
        raise
    return True
