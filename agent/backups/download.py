"""Reads scheduled backups: verifies them, or turns one into the files of `tallyring backup`."""

from __future__ import annotations

import hashlib
import tempfile
from collections.abc import Iterator
from pathlib import Path

from agent.backups.bucket import Bucket
from agent.backups.catalog import Part, Scheduled, read_manifest
from agent.entry import time_ms
from agent.errors import Malformed, OutOfRange, StoreError
from agent.limits import TIME_MS_MAX
from agent.store.backup_format import Progress, no_progress, pack, unpack, verify
from agent.store.lock import make_folder

LATEST = "latest"


def parse_when(when: str) -> int | None:
    """The ms since 1970 of an RFC 3339 time; None for `latest`. Raises StoreError."""
    try:
        return None if when == LATEST else time_ms(when, TIME_MS_MAX)
    except (Malformed, OutOfRange):
        raise StoreError(
            f"{when[:40]!r} is neither {LATEST!r} nor a time such as 2026-11-30T14:05:00Z"
        ) from None


def download_part(
    bucket: Bucket,
    part: Part,
    target: Path,
    *,
    with_lists: bool = True,
    progress: Progress = no_progress,
) -> None:
    """Write one shard's backup file."""
    manifest = read_manifest(bucket, part)
    sizes = bucket.objects(part.folder)

    def save(key: str, sha256: str, size_bytes: int, path: Path) -> Path:
        with path.open("wb") as file:
            for block in _checked(bucket, key, sha256):
                file.write(block)
                progress("download", file.tell(), size_bytes)
        return path

    try:
        make_folder(target.parent)
        size_bytes = sizes[part.data_key].size_bytes if part.data_key in sizes else 0
        save(part.data_key, manifest.sha256, size_bytes, target)
        if not (with_lists and manifest.lists):
            return
        with tempfile.TemporaryDirectory(dir=target.parent) as name:
            lists = [
                save(part.list_key(each), each.sha256, each.size_bytes, Path(name, each.name))
                for each in manifest.lists
            ]
            header, database = verify(target, progress)[0], Path(name, "copy.db")
            unpack(target, header, database, progress)
            pack(header, database, target, progress, lists)
    except OSError as error:
        raise StoreError(f"{target}: cannot be written: {error.strerror or error}") from error


def verify_backup(bucket: Bucket, backup: Scheduled, intact: set[str]) -> None:
    """Check every byte of a backup, except the objects in `intact`, to which it adds its own."""
    for part in backup.parts:
        manifest = read_manifest(bucket, part)
        digests = {part.list_key(each): each.sha256 for each in manifest.lists}
        for key, sha256 in {part.data_key: manifest.sha256, **digests}.items():
            if key not in intact:
                for _ in _checked(bucket, key, sha256):
                    pass
                intact.add(key)


def _checked(bucket: Bucket, key: str, sha256: str) -> Iterator[bytes]:
    digest = hashlib.sha256()
    for block in bucket.read(key):
        digest.update(block)
        yield block
    if digest.hexdigest() != sha256:
        raise StoreError(f"{bucket.url}: {key} is truncated or corrupt (checksum mismatch)")
