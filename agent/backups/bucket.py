"""The place where scheduled backups are stored: an S3 prefix or a folder."""

from __future__ import annotations

import errno
import os
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from io import BytesIO
from pathlib import Path
from typing import IO

from agent.backups.folder_store import FolderStore
from agent.backups.mounts import hidden_mount, missing_mount
from agent.backups.object_store import ObjectStore, Stored
from agent.config import S3, backup_location
from agent.errors import AccessDenied, StoreError

DELETES_AT_ONCE = 32
DEAD_MOUNT_ERRORS = (errno.ENOTCONN, errno.ECONNABORTED, errno.ESTALE, errno.EHOSTDOWN)
UPDATE_UNIT = (
    "run 'tallyring ring refresh' and install this machine's folder, or correct the unit's"
    " ReadWritePaths, and then restart the agent"
)


class Bucket:
    """Objects by key. Every method raises StoreError, whose text has no credentials.

    A folder whose file system is not mounted is unavailable, never empty.

    Attributes:
        folder: None for S3.
    """

    def __init__(self, url: str, *, create: bool = False) -> None:
        self.url = backup_location("URL", url, Path())
        self.folder = None if self.url.startswith(S3) else Path(self.url)
        with self._errors("open"):
            if self.folder is None:
                self._store = _s3_store(self.url)
            else:
                self._store = FolderStore(self.folder, self._require_mount, create=create)

    def folders(self, prefix: str = "") -> list[str]:
        """The sorted names of the folders directly in a folder."""
        with self._errors(f"list {prefix}".rstrip()):
            return self._store.folders(prefix)

    def objects(self, prefix: str = "") -> dict[str, Stored]:
        """All objects in a folder of the store, and in those below it."""
        with self._errors(f"list {prefix}".rstrip()):
            return self._store.objects(prefix)

    def read(self, key: str) -> Iterator[bytes]:
        """An object's content, in blocks."""
        with self._errors(f"read {key}"):
            yield from self._store.read(key)

    def write(self, key: str, content: IO[bytes] | bytes) -> None:
        """Store an object durably. It appears whole or not at all."""
        with self._errors(f"write {key}"):
            self._store.write(key, BytesIO(content) if isinstance(content, bytes) else content)

    def delete(self, keys: Sequence[str]) -> None:
        """Delete objects in this order. Another agent may be deleting the same ones."""
        for key in keys:
            with self._errors(f"delete {key}"):
                self._store.delete(key)

    def delete_concurrently(self, keys: Sequence[str]) -> None:
        """Delete objects in any order. Some S3-compatible stores have no bulk delete."""
        with ThreadPoolExecutor(DELETES_AT_ONCE) as pool:
            list(pool.map(self.delete, ([key] for key in keys)))

    def delete_unfinished(self, prefix: str, before_ms: int) -> None:
        """Delete what interrupted writes left in a folder. On S3, a lifecycle rule does that."""
        if isinstance(self._store, FolderStore):
            with suppress(PermissionError):  # then this agent has written nothing there
                self._store.delete_unfinished(prefix, before_ms)

    def check_readable(self, ring: str) -> None:
        """Raise AccessDenied if a folder has an object that a restore of a ring could not read.

        Any region's objects count. In S3, one policy covers them all.
        """
        if isinstance(self._store, FolderStore):
            with self._errors("read an object that a restore needs"):
                self._store.check_readable(ring)

    def check_large_writes(self, key: str) -> None:
        """Test the requests that only large objects need, with a small temporary object."""
        with self._errors("store large objects, so a backup over 8 MiB would fail"):
            self._store.check_large_writes(key)

    def lacks_any(self, keys: Sequence[str]) -> bool:
        """Whether a folder lacks one of these objects. S3 is not asked: it charges per request."""
        with self._errors("open"):
            return self.folder is not None and not all((self.folder / key).exists() for key in keys)

    def shares_disk(self, path: Path) -> bool:
        """Whether the store is a folder on the same file system as a path."""
        with self._errors("open"):
            return self.folder is not None and self.folder.stat().st_dev == path.stat().st_dev

    def _require_mount(self) -> None:
        if self.folder is None:
            return
        if mount := hidden_mount(self.folder):
            raise StoreError(
                f"{self.url}: is unavailable, because {mount} was mounted again and the service"
                f" still sees the previous file system; {UPDATE_UNIT}"
            )
        if mount := missing_mount(self.folder):
            raise StoreError(
                f"{self.url}: is unavailable, because {mount} is not mounted; mount it, or remove"
                " its entry from /etc/fstab or its mount unit"
            )

    @contextmanager
    def _errors(self, action: str) -> Iterator[None]:
        try:
            self._require_mount()
            yield
            self._require_mount()  # a listing is incomplete if the mount disappeared meanwhile
        except OSError as error:
            problem = f"{self.url}: cannot {action}: {error.strerror or error}"
            if isinstance(error, PermissionError):
                raise AccessDenied(problem + self._access_remedy(error.filename)) from None
            raise StoreError(problem + self._mount_remedy(error.errno)) from None

    def _access_remedy(self, denied: str | None) -> str:
        """Names only the affected top-level folder, because the store may hold other files."""
        if self.folder is None or denied is None:
            return ""
        if self.folder.is_relative_to(denied) and _is_missing(self.folder):
            command = f"install -d -o tallyring {self.folder}"
        elif Path(denied).is_relative_to(self.folder):
            top = self.folder.joinpath(*Path(denied).relative_to(self.folder).parts[:1])
            command = f"chown -R tallyring: {top if os.path.lexists(top) else self.folder}"
        else:
            return ""
        return (
            f"; the agent's user needs access to {denied}: for the user tallyring, run 'sudo"
            f" {command}'"
        )

    def _mount_remedy(self, code: int | None) -> str:
        if self.folder is not None and code in DEAD_MOUNT_ERRORS:
            return "; restore its server, then run 'umount --lazy' on its mount and mount it again"
        if self.folder is not None and code == errno.EROFS:
            return f"; mount it for writing. If it already is, {UPDATE_UNIT}"
        return ""


def _is_missing(path: Path) -> bool:
    """Whether a path is known not to exist, as opposed to being hidden from this user."""
    try:
        path.lstat()
    except OSError as error:
        return isinstance(error, FileNotFoundError)
    return False


def bucket_at(url: str) -> Bucket:
    """Open the store, creating it if it is a folder."""
    return Bucket(url, create=True)


def _s3_store(url: str) -> ObjectStore:
    try:
        from agent.backups.s3_store import S3Store  # noqa: PLC0415 -- its library is optional
    except ImportError:
        raise StoreError(
            "backups in S3 need the 'backup' extra: reinstall tallyring[backup] from your wheel,"
            " Git URL or checkout"
        ) from None
    return S3Store(url)
