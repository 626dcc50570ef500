"""Backups in a folder, which may be on the agent's own disk or hold other files too."""

from __future__ import annotations

import errno
import os
import secrets
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import IO

from agent.backups.object_store import BLOCK_BYTES, Stored
from agent.config import NAME
from agent.store.gradual_files import STEP_BYTES, paced_step
from agent.store.lock import sync_file

KEY_SEGMENTS = 4  # see catalog.py


class FolderStore:
    """An `ObjectStore`. It skips entries whose names cannot be part of a key.

    Args:
        require_mount: raises an error unless the right file system is mounted at the folder.
    """

    def __init__(self, root: Path, require_mount: Callable[[], None], *, create: bool) -> None:
        self._root, self._require_mount = root, require_mount
        if root.is_dir():
            return
        if not create:
            raise FileNotFoundError("no such folder")
        with self._open_folders(root):
            pass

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
        unfinished = f"{path.name}#{secrets.randbits(63)}"  # never listed
        with self._open_folders(path.parent) as folders:
            folder = folders[-1]
            opener = partial(os.open, mode=0o666, dir_fd=folder)
            try:
                with open(unfinished, "xb", opener=opener) as file:
                    while block := content.read(STEP_BYTES):
                        file.write(block)
                        with paced_step():
                            sync_file(file.fileno(), data_only=True)
                    file.flush()
                    sync_file(file.fileno())
                os.replace(unfinished, path.name, src_dir_fd=folder, dst_dir_fd=folder)
            finally:
                with suppress(FileNotFoundError):
                    os.unlink(unfinished, dir_fd=folder)
            for each in reversed(folders):
                sync_file(each)

    @contextmanager
    def _open_folders(self, folder: Path) -> Iterator[list[int]]:
        """Create a folder in the store; yields the descriptors of the folders down to it.

        After an unmount, a path leads to the disk beneath. A descriptor stays on its file system,
        so the mount is checked once the first one is open, and everything is created through it.
        """
        path = next(each for each in (self._root, *self._root.parents) if each.exists())
        with ExitStack() as stack:
            try:
                handles = [os.open(path, os.O_RDONLY | os.O_DIRECTORY)]
                stack.callback(os.close, handles[0])
                self._require_mount()
                if not os.path.samestat(os.fstat(handles[0]), path.stat()):
                    raise OSError("its file system was mounted or unmounted meanwhile")
                for name in folder.relative_to(path).parts:
                    path /= name
                    with suppress(FileExistsError):
                        os.mkdir(name, dir_fd=handles[-1])
                    handles.append(os.open(name, os.O_RDONLY | os.O_DIRECTORY, dir_fd=handles[-1]))
                    stack.callback(os.close, handles[-1])
                yield handles
            except PermissionError as error:
                error.filename = str(path)  # instead of a name relative to a descriptor
                raise

    def check_large_writes(self, key: str) -> None:
        """Nothing to check: objects of any size are written alike."""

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
