"""Backups in a folder, which may be on the agent's own disk or hold other files too."""

from __future__ import annotations

import errno
import os
import secrets
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import IO

from agent.backups.object_store import BLOCK_BYTES, Stored
from agent.config import NAME
from agent.store.gradual_files import STEP_BYTES, sync_step
from agent.store.lock import sync_file, sync_folder

KEY_SEGMENTS = 4  # see catalog.py


class FolderStore:
    """An `ObjectStore`. It skips entries whose names cannot be part of a key."""

    def __init__(self, root: Path) -> None:
        if not root.is_dir():
            raise FileNotFoundError("no such folder")
        self._root = root

    def folders(self, prefix: str) -> list[str]:
        """The sorted names of the folders directly in a folder."""
        return sorted(path.name for path in _entries(self._root / prefix) if path.is_dir())

    def objects(self, prefix: str) -> dict[str, Stored]:
        """The objects in and below a folder. An unreadable folder is an error, never empty."""
        objects = {}
        for path in _entries(self._root / prefix):
            key = f"{prefix}/{path.name}".lstrip("/")
            if path.is_file():
                with suppress(FileNotFoundError):  # deleted meanwhile
                    status = path.stat()
                    objects[key] = Stored(status.st_size, status.st_mtime_ns // 1_000_000)
            elif path.is_dir() and key.count("/") + 1 < KEY_SEGMENTS:
                objects |= self.objects(key)
        return objects

    def check_readable(self, prefix: str) -> None:
        """Raise PermissionError for the first object in a folder that this user cannot read."""
        for key in sorted(self.objects(prefix)):
            path, is_ours = self._root / key, key.count("/") + 1 == KEY_SEGMENTS
            if is_ours and not os.access(path, os.R_OK) and path.exists():
                raise PermissionError(errno.EACCES, os.strerror(errno.EACCES), str(path))

    def read(self, key: str) -> Iterator[bytes]:
        """An object's content, in blocks."""
        with (self._root / key).open("rb") as file:
            while block := file.read(BLOCK_BYTES):
                yield block

    def write(self, key: str, content: IO[bytes]) -> None:
        """Sync in small steps, because the agent's writes may wait for the same disk."""
        path = self._root / key
        unfinished = path.with_name(f"{path.name}#{secrets.randbits(63)}")  # never listed
        path.parent.mkdir(parents=True, exist_ok=True)
        try:
            with unfinished.open("xb") as file:
                while block := content.read(STEP_BYTES):
                    file.write(block)
                    sync_step(unfinished)
                file.flush()
                sync_file(file.fileno())
            unfinished.replace(path)
        finally:
            unfinished.unlink(missing_ok=True)
        for parent in Path(key).parents:
            sync_folder(self._root / parent)

    def delete(self, key: str) -> None:
        """Delete an object, and its folder if that is then empty."""
        path = self._root / key
        path.unlink(missing_ok=True)
        with suppress(OSError):
            path.parent.rmdir()

    def delete_unfinished(self, prefix: str, before_ms: int) -> None:
        """Delete what interrupted writes left in the subfolders of a folder."""
        for path in (self._root / prefix).glob("*/*#*"):
            with suppress(OSError):
                if path.stat().st_mtime * 1_000 < before_ms:
                    path.unlink()
                    path.parent.rmdir()


def _entries(folder: Path) -> list[Path]:
    try:
        return [path for path in folder.iterdir() if NAME.fullmatch(path.name)]
    except (FileNotFoundError, NotADirectoryError):
        return []
