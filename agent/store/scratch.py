"""Temporary databases, and folders in TMPDIR. The next run removes a killed process's folders."""

from __future__ import annotations

import fcntl
import os
import shutil
import sqlite3
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO

from agent.store.lock import flush_lock

PREFIX = "tallyring-scratch-"
SPOOLED_BYTES = 2**20


def temporary_database() -> sqlite3.Connection:
    """Open a private database, which spills to disk by itself.

    Any thread may close it, because a cancelled job leaves its generators to the event loop.
    """
    return sqlite3.connect("", isolation_level=None, check_same_thread=False)


def temporary_folder() -> Path:
    """Where SQLite creates temporary files: the first usable folder, in its documented order."""
    names = *map(os.environ.get, ("SQLITE_TMPDIR", "TMPDIR")), "/var/tmp", "/usr/tmp", "/tmp"  # noqa: S108 -- for files without a name
    usable = (Path(name) for name in names if name and os.access(name, os.W_OK | os.X_OK))
    return next((folder for folder in usable if folder.is_dir()), Path())


def temporary_file() -> IO[bytes]:
    """Open a file without a name, which stays in memory while it is small."""
    return tempfile.SpooledTemporaryFile(SPOOLED_BYTES, dir=str(temporary_folder()))


@contextmanager
def scratch_folder() -> Iterator[Path]:
    """Create a private folder, which is locked while it is in use. Raises OSError."""
    _remove_abandoned()
    while True:
        with tempfile.TemporaryDirectory(prefix=PREFIX) as name:
            try:
                handle = os.open(name, os.O_RDONLY)
            except FileNotFoundError:
                continue
            try:
                with suppress(OSError):  # where folders cannot be locked, none is removed
                    fcntl.flock(handle, fcntl.LOCK_SH)
                if Path(name).exists():  # another run can remove it before it is locked
                    yield Path(name)
                    return
            finally:
                os.close(handle)


def _remove_abandoned() -> None:
    for folder in Path(tempfile.gettempdir()).glob(f"{PREFIX}*/"):
        with suppress(OSError):
            if folder.lstat().st_uid == os.geteuid():
                with flush_lock(folder, fcntl.LOCK_EX):
                    shutil.rmtree(folder)
