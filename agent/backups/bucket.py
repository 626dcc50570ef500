"""The place where scheduled backups are stored: an S3 prefix or a folder."""

from __future__ import annotations

import os
import re
import secrets
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from datetime import timedelta
from io import BytesIO
from pathlib import Path
from typing import IO, TYPE_CHECKING, NamedTuple

from agent.config import S3, backup_location
from agent.errors import StoreError
from agent.store.gradual_files import STEP_BYTES, sync_step
from agent.store.lock import make_folder, sync_file, sync_folder

if TYPE_CHECKING:  # optional at run time
    from obstore.store import ObjectStore

PART_BYTES, PARTS_AT_ONCE = 8 * 2**20, 2
RETRIES = 3
STALL = timedelta(minutes=2)
TRANSFER = timedelta(days=1)  # the library's default would limit a whole download to 30 s
_CREDENTIAL = re.compile(r"AWS_\w*(KEY|KEY_ID|TOKEN)")
_ERROR_CODE = re.compile(r"<Code>(\w+)</Code>")
_OMITTED = re.compile(r"(?<=://)[^/\s]*@|\?\S*| in [\d.]+\w*s\b.*?(?= - )")  # user, query, timing


class Stored(NamedTuple):
    """An object's size, and when it was written by the store's clock."""

    size_bytes: int
    written_ms: int


class Bucket:
    """Objects by key. Every method raises StoreError, whose text has no credentials.

    Attributes:
        folder: None for S3.
    """

    def __init__(self, url: str) -> None:
        self.url = backup_location("URL", url, Path())
        self.folder = None if self.url.startswith(S3) else Path(self.url)
        try:
            from obstore.store import LocalStore, S3Store  # noqa: PLC0415 -- optional
        except ImportError:
            raise StoreError(
                "scheduled backups need the 'backup' extra: pip install 'tallyring[backup]'"
            ) from None
        self._store: ObjectStore
        with self._errors("open"):
            if self.folder is None:
                self._store = S3Store.from_url(
                    self.url,
                    # HTTP is used only if AWS_ENDPOINT_URL says so.
                    client_options={"allow_http": True, "timeout": TRANSFER, "read_timeout": STALL},
                    retry_config={"max_retries": RETRIES},
                )
            elif self.folder.is_dir():
                self._store = LocalStore(self.folder, automatic_cleanup=True)
            else:
                raise StoreError(f"{self.url}: no such folder")

    def objects(self, prefix: str = "") -> dict[str, Stored]:
        """All objects in a folder of the store, and in those below it."""
        with self._errors("list"):
            return {
                each["path"]: Stored(each["size"], int(each["last_modified"].timestamp() * 1_000))
                for page in self._store.list(prefix or None)
                for each in page
            }

    def read(self, key: str) -> Iterator[bytes]:
        """An object's content, in blocks."""
        with self._errors(f"read {key}"):
            yield from map(bytes, self._store.get(key).stream(PART_BYTES))

    def write(self, key: str, content: IO[bytes] | bytes) -> None:
        """Store an object durably. It appears whole or not at all."""
        with self._errors(f"write {key}"):
            if self.folder is None:
                self._store.put(key, content, chunk_size=PART_BYTES, max_concurrency=PARTS_AT_ONCE)
                return
            source = BytesIO(content) if isinstance(content, bytes) else content
            _write_file(self.folder / key, source)
            for parent in Path(key).parents:
                sync_folder(self.folder / parent)

    def delete(self, keys: Sequence[str]) -> None:
        """Delete objects in this order. Another agent may be deleting the same ones."""
        for key in keys:
            with self._errors(f"delete {key}"), suppress(FileNotFoundError):
                self._store.delete(key)

    def delete_unfinished(self, prefix: str, before_ms: int) -> None:
        """Delete what interrupted writes left in a folder. On S3, a lifecycle rule does that."""
        for path in (self.folder / prefix).glob("*/*#*") if self.folder else ():
            with suppress(OSError):
                if path.stat().st_mtime * 1_000 < before_ms:
                    path.unlink()
                    path.parent.rmdir()

    @contextmanager
    def _errors(self, action: str) -> Iterator[None]:
        from obstore.exceptions import BaseError  # noqa: PLC0415 -- optional

        try:
            yield
        except (BaseError, OSError, ValueError) as error:
            raise StoreError(f"{self.url}: cannot {action}: {_reason(error)}") from None


def _write_file(path: Path, content: IO[bytes]) -> None:
    """The library neither syncs files nor limits its use of the disk, which may be the agent's."""
    unfinished = path.with_name(f"{path.name}#{secrets.randbits(63)}")  # it does not list these
    make_folder(path.parent)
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


def _reason(error: Exception) -> str:
    """An error without the body of the response, in which S3 repeats the request's credentials."""
    reason = _OMITTED.sub("", re.split(r"[<\n]", str(error))[0]).rstrip(": ")
    if code := _ERROR_CODE.search(str(error)):
        reason += f" ({code[1]})"
    for name, value in os.environ.items():
        if value and _CREDENTIAL.fullmatch(name):
            reason = reason.replace(value, f"${name}")
    return reason
