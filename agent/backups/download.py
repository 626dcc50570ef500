"""Reads scheduled backups: verifies them, or turns one into the files of `tallyring backup`."""

from __future__ import annotations

import hashlib
import tempfile
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import NoReturn, TypeVar

from agent.backups.bucket import Bucket
from agent.backups.catalog import (
    ListFile,
    Manifest,
    Scheduled,
    ShardBackup,
    newest_lists,
    parse_manifest,
    read_manifest,
)
from agent.backups.chains import READERS, Chains
from agent.backups.lineage import History
from agent.backups.piece_format import decompress, read_piece
from agent.config import LATEST
from agent.entry import rfc3339, time_ms
from agent.errors import Malformed, OutOfRange, StoreError
from agent.limits import TIME_MS_MAX
from agent.store.backup import advance
from agent.store.backup_format import Progress, no_progress, pack, unpack, verify
from agent.store.journal import Changes

Result = TypeVar("Result")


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
    part: ShardBackup,
    target: Path,
    *,
    with_lists: bool = True,
    progress: Progress = no_progress,
) -> None:
    """Write one shard's backup file. For a piece, replay its chain into the chain's full copy."""

    def save(key: str, sha256: str, size_bytes: int, path: Path) -> Path:
        with path.open("wb") as file:
            for block in _checked(bucket, key, sha256):
                file.write(block)
                progress("download", file.tell(), size_bytes)
        return path

    try:
        target.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=target.parent) as name:
            copy, manifest, lists = _read_chain(bucket, part, Path(name), progress)
            stored = bucket.objects(copy.folder).get(copy.data_key)
            save(copy.data_key, manifest.sha256, stored.size_bytes if stored else 0, target)
            files = _read_lists(
                bucket,
                part,
                lists if with_lists else (),
                lambda key, it: save(key, it.sha256, it.size_bytes, Path(name, it.name)),
            )
            if not (files or part.number):
                return
            header, database = verify(target, progress)[0], Path(name, "copy.db")
            unpack(target, header, database, progress)
            if part.number:
                header = advance(database, header, _commits(Path(name), part.number, progress))
                as_of = read_manifest(bucket, part).as_of
                header = replace(header, taken_ms=part.taken_ms, as_of=as_of)
            pack(header, database, target, progress, files)
    except OSError as error:
        raise StoreError(f"{target}: cannot be written: {error.strerror or error}") from error


def verify_backup(bucket: Bucket, backup: Scheduled, intact: set[str]) -> None:
    """Check every byte of a backup, except the objects in `intact`, to which it adds its own."""

    def check(key: str, content: Manifest | ListFile) -> None:
        if key not in intact:
            for _ in _checked(bucket, key, content.sha256):
                pass
            intact.add(key)

    for part in backup.parts:
        copy, manifest, lists = _read_chain(bucket, part, None, no_progress)
        check(copy.data_key, manifest)
        _read_lists(bucket, part, lists, check)


def _read_lists(
    bucket: Bucket,
    part: ShardBackup,
    lists: Sequence[ListFile],
    read: Callable[[str, ListFile], Result],
) -> list[Result]:
    """Read each list by its key. A newer version may replace it, even during this call."""
    results: list[Result] = []
    newest: dict[str, ListFile] = {}
    while len(results) < len(lists):
        listed = lists[len(results)]
        key = part.list_key(listed := newest.get(listed.name, listed))
        try:
            results.append(read(key, listed))
        except StoreError:
            newest = newest_lists(objects := bucket.objects(key.rpartition("/")[0]))
            if key in objects or listed.name not in newest:
                raise
    return results


def _read_chain(
    bucket: Bucket, part: ShardBackup, folder: Path | None, progress: Progress
) -> tuple[ShardBackup, Manifest, Sequence[ListFile]]:
    """Check the pieces up to a part, and save their commits in `folder`, named by number.

    Returns the full copy, its manifest, and the part's lists. A full copy is a chain by itself.
    """
    if not part.number:
        manifest = read_manifest(bucket, part)
        return part, manifest, manifest.lists
    keys = bucket.objects(f"{part.ring}/{part.region}")
    chains = Chains(bucket, keys)
    pieces = [each for each in chains.pieces(part.chain) if each.number <= part.number]

    def fail(problem: object, index: int) -> NoReturn:
        """Name the last backup before the first point that needs `pieces[index]`."""
        lost_ms = next((each for each in pieces[index:] if each.copy_ms), part).taken_ms
        remedy = "there is no earlier backup of this region"
        for earlier in History(bucket, keys).at(lost_ms - 1).backups[-1:]:
            remedy = f"the last time before it that can be restored is {rfc3339(earlier.taken_ms)}"
        raise StoreError(f"{problem}; {remedy}") from None

    def read(piece: ShardBackup) -> list[ListFile]:
        content = read_piece(bucket, piece.data_key)
        if folder is not None:
            (folder / f"{piece.number}").write_bytes(content.commits)
        return parse_manifest(bucket, piece, content.manifest).lists

    if (copy := chains.copy_of(part)) is None:
        fail(f"{bucket.url}: the full copy of {part.folder} is missing", 0)
    manifest = read_manifest(bucket, copy)
    lists = {each.name: each for each in manifest.lists}
    with _readers() as pool:
        results = pool.map(read, pieces)
        for index in range(part.number):
            if index == len(pieces) or pieces[index].number != index + 1:
                fail(f"{bucket.url}: piece {index + 1} of {part.folder} is missing", index)
            try:
                for each in next(results):
                    lists.setdefault(each.name, each)  # the full copy may have erased more names
            except StoreError as error:
                fail(error, index)
            progress("download pieces", index + 1, part.number)
    return copy, manifest, [*lists.values()]


@contextmanager
def _readers() -> Iterator[ThreadPoolExecutor]:
    pool = ThreadPoolExecutor(READERS)
    try:
        yield pool
    finally:
        pool.shutdown(cancel_futures=True)


def _commits(folder: Path, count: int, progress: Progress) -> Iterator[Changes]:
    for number in range(1, count + 1):
        for changes in decompress((folder / f"{number}").read_bytes()):
            yield changes
            progress("replay", number, count)


def _checked(bucket: Bucket, key: str, sha256: str) -> Iterator[bytes]:
    digest = hashlib.sha256()
    for block in bucket.read(key):
        digest.update(block)
        yield block
    if digest.hexdigest() != sha256:
        raise StoreError(f"{bucket.url}: {key} is truncated or corrupt (checksum mismatch)")
