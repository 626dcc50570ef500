"""Disk check: detects removed files, a full disk and a read-only file system.

SQLite goes on writing to a file that has no name any more. What it stores then ends with the
process; so writes are refused, and the database is written back when the agent ends.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from agent.store.backup import where_aside
from agent.store.lock import device_and_inode, sync_folder

TEMPORARY_SUFFIX = ".written-back"
END_IT = (
    "move the files back, or stop this agent with SIGTERM (never kill -9) and restart it: on"
    " shutdown it saves its open database and logs the path"
)


class Fault(NamedTuple):
    """A fault of the disk, and what an operator does about it."""

    detail: str
    hint: str


class Disk:
    """The disk of an open database.

    Args:
        free_min_bytes: the room below which the disk counts as full.
    """

    def __init__(self, database: Path, free_min_bytes: int) -> None:
        self._database = database
        self._free_min_bytes = free_min_bytes
        self._ids = {path: device_and_inode(path) for path in (database, *_beside(database))}

    def fault(self) -> Fault | None:
        """The disk's fault now; None if it keeps what is written."""
        if moved := self._moved():
            return Fault(moved, END_IT)
        folder = self._database.parent
        try:
            disk = os.statvfs(folder)
        except OSError as error:
            return Fault(f"{folder} is not accessible: {error.strerror}", END_IT)
        if disk.f_flag & os.ST_RDONLY:
            return Fault(f"the disk of {folder} is read-only", "remount the file system read-write")
        free = disk.f_bavail * disk.f_frsize
        if free < self._free_min_bytes:
            detail = f"{free} bytes are free on the disk of {folder}, {self._free_min_bytes} needed"
            return Fault(detail, "free space on the disk")
        return None

    def write_back(self, copy_to: Callable[[Path], None]) -> Path | None:
        """Write the database to disk again after its files were removed or replaced.

        Where another database stands there by now, it goes beside that one, under the name that
        `tallyring restore` gives to a former one. Nothing may be written after this.

        Args:
            copy_to: writes all that is stored into a new file, durably.

        Returns:
            Where it was written; None where that was not needed.

        Raises:
            OSError, sqlite3.Error: it could not be written.
        """
        if not self._moved():
            return None
        target = self._database
        if device_and_inode(target) not in ("", self._ids[target]):
            target = where_aside(target)
        target.parent.mkdir(parents=True, exist_ok=True)
        temporary = target.with_name(target.name + TEMPORARY_SUFFIX)
        temporary.unlink(missing_ok=True)
        copy_to(temporary)
        for path in _beside(self._database):
            # SQLite would read a write-ahead log into whatever database stands beside it.
            if target == self._database or device_and_inode(path) == self._ids[path]:
                path.unlink(missing_ok=True)
        temporary.replace(target)
        sync_folder(target.parent)
        return target

    def _moved(self) -> str:
        """A sentence on the first file that was removed or replaced; empty if none was."""
        for path, own in self._ids.items():
            now = device_and_inode(path)
            if now != own:
                return f"{path} was {'replaced' if now else 'removed'} while it was in use"
        return ""


def _beside(database: Path) -> list[Path]:
    return [database.with_name(database.name + suffix) for suffix in ("-wal", "-shm")]
