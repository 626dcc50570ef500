"""Writes a shard's objects to `backup.to`, which may be a folder on the shard's own disk."""

from __future__ import annotations

import hashlib
import os
from collections.abc import Container, Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import IO

from agent.backups.bucket import bucket_at
from agent.backups.catalog import ListFile, ShardBackup
from agent.errors import StoreError
from agent.store.disk_reserve import missing_bytes
from agent.store.list_changes import open_unchanging


class Destination:
    """Leaves the data disk's reserve free. Its methods raise StoreError or OSError."""

    def __init__(self, url: str, database: Path, free_min_bytes: int, local_shards: int) -> None:
        self._folder = database.parent
        self._free_min_bytes, self._local_shards = free_min_bytes, local_shards
        self.bucket = bucket_at(url)

    def write(self, key: str, content: IO[bytes]) -> None:
        """Store the whole content of a file."""
        if self.bucket.shares_disk(self._folder):
            self.require_room(content.seek(0, os.SEEK_END))
        content.seek(0)
        self.bucket.write(key, content)

    def write_lists(
        self, part: ShardBackup, paths: Iterable[Path], keys: Container[str]
    ) -> Iterator[ListFile]:
        """Store the lists that are not among `keys`."""
        for path in paths:
            with suppress(FileNotFoundError), open_unchanging(path) as content:  # deleted meanwhile
                status = os.fstat(content.fileno())
                listed = ListFile(path.name, status.st_size, status.st_mtime_ns, sha256_of(content))
                if (key := part.list_key(listed)) not in keys:
                    self.write(key, content)
                yield listed

    def require_room(self, size_bytes: int) -> None:
        """Check that every local shard can write this much to the data disk."""
        folder = self._folder
        if missing := missing_bytes(folder, self._free_min_bytes, self._local_shards, size_bytes):
            raise StoreError(f"{folder}: a backup needs {missing:,} more bytes of disk space")


def sha256_of(content: IO[bytes]) -> str:
    """The hexadecimal checksum of the rest of a file."""
    digest = hashlib.sha256()
    while block := content.read(2**20):
        digest.update(block)
    return digest.hexdigest()
