"""Disk check: detects removed files, a full disk and a read-only file system.

SQLite keeps writing to an unlinked file, whose data is lost when the process exits. In that case
the agent rejects writes, and saves the database to a new file on shutdown.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from agent.store.backup import before_restore_path
from agent.store.lock import device_and_inode, sync_folder

TEMPORARY_SUFFIX = ".written-back"
FILES_MOVED_HINT = (
    "move the files back, or stop this agent with SIGTERM (never kill -9) and restart it: on"
    " shutdown it saves its open database and logs the path"
)


class Fault(NamedTuple):
    """A disk fault and its remedy."""

    detail: str
    hint: str


class Disk:
    """The disk of an open database.

    Args:
        free_min_bytes: the free space below which the disk counts as full.
    """

    def __init__(self, database: Path, free_min_bytes: int) -> None:
        self._database = database
        self._free_min_bytes = free_min_bytes
        self._ids = {path: device_and_inode(path) for path in (database, *_wal_files(database))}

    def fault(self) -> Fault | None:
        """The current fault; None if the disk can store writes."""
        if moved := self._moved():
            return Fault(moved, FILES_MOVED_HINT)
        folder = self._database.parent
        try:
            disk = os.statvfs(folder)
        except OSError as error:
            return Fault(f"{folder} is not accessible: {error.strerror}", FILES_MOVED_HINT)
        if disk.f_flag & os.ST_RDONLY:
            return Fault(f"the disk of {folder} is read-only", "remount the file system read-write")
        free = disk.f_bavail * disk.f_frsize
        if free < self._free_min_bytes:
            detail = f"{free} bytes are free on the disk of {folder}, {self._free_min_bytes} needed"
            return Fault(detail, "free space on the disk")
        return None

    def write_back(self, copy_to: Callable[[Path], None]) -> Path | None:
        """Write the database to disk again after its files were removed or replaced.

        If another database now has its path, it is saved under the name that `tallyring restore`
        gives to a replaced database. Nothing may be written after this.

        Args:
            copy_to: copies the whole database into a new file, durably.

        Returns:
            The path written; None if the files were still in place.

        Raises:
            OSError, sqlite3.Error: it could not be written.
        """
        if not self._moved():
            return None
        target = self._database
        if device_and_inode(target) not in ("", self._ids[target]):
            target = before_restore_path(target)
        target.parent.mkdir(parents=True, exist_ok=True)
        temporary = target.with_name(target.name + TEMPORARY_SUFFIX)
        temporary.unlink(missing_ok=True)
        copy_to(temporary)
        for path in _wal_files(self._database):
            # SQLite would apply a leftover write-ahead log to any database at that path.
            if target == self._database or device_and_inode(path) == self._ids[path]:
                path.unlink(missing_ok=True)
        temporary.replace(target)
        sync_folder(target.parent)
        return target

    def _moved(self) -> str:
        """Describe the first file that was removed or replaced; empty if none was."""
        for path, original_id in self._ids.items():
            current_id = device_and_inode(path)
            if current_id != original_id:
                return f"{path} was {'replaced' if current_id else 'removed'} while it was in use"
        return ""


def _wal_files(database: Path) -> list[Path]:
    return [database.with_name(database.name + suffix) for suffix in ("-wal", "-shm")]
