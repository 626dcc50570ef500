"""Format of backups and of snapshots for new agents: a header, then SQLite, compressed.

    backup = "TALLYBAK" | version: 1 byte | SHA-256 of all that follows: 32 bytes
             | length of the header: 4 bytes | header: JSON | content, compressed (zstd)
    content = the SQLite file | in version 2, for each list of final standings:
              length of its name: 2 bytes | its size: 8 bytes | its name | its file

A backup without lists has version 1.

Everything is checked before anything is used.
"""

from __future__ import annotations

import hashlib
import os
import struct
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import IO, TypeAlias

import msgspec
import zstandard

from agent.errors import StoreError
from agent.store.list_changes import open_unchanging
from agent.store.lock import sync_file

MAGIC = b"TALLYBAK"
SQLITE_MAGIC = b"SQLite format 3\0"
VERSION = 2
VERSION_WITHOUT_LISTS = 1
_PREAMBLE = struct.Struct(">8sB32s")
_LENGTH = struct.Struct(">I")
_LIST = struct.Struct(">HQ")
HEADER_BYTES_MAX = 64 * 1024
BLOCK_BYTES = 2**20
ZSTD_LEVEL = 3

Progress: TypeAlias = Callable[[str, int, int], None]
"""Called with (stage, units done, total units). It may raise to cancel the work."""

AsOf: TypeAlias = dict[str, int | None]
"""By region, the time up to which a backup has its writes; None if that is unknown."""


def no_progress(_stage: str, _done: int, _total: int) -> None:
    """A Progress that reports nothing."""


@dataclass(frozen=True, slots=True)
class Backup:
    """The header of a backup.

    ring, agent, region: where it was taken.
    inc, seq, log, lsn: that agent's identity and position. A restored agent never resumes this
        incarnation or log.
    cells: how many cells it holds.
    taken_ms: when it was taken, in ms since 1970, by that agent's clock.
    database_bytes: the size of the SQLite file.
    as_of: see `AsOf`; None if the agent was stopped or ran an older version.
    """

    ring: str
    agent: str
    region: str
    inc: int
    seq: int
    log: int
    lsn: int
    cells: int
    taken_ms: int
    database_bytes: int
    as_of: AsOf | None = None


def begins_with(path: Path, magic: bytes) -> bool:
    """Whether a file begins as a backup (MAGIC) or a database (SQLITE_MAGIC) does.

    Raises:
        StoreError: it can't be read.
    """
    with _opened(path) as file:
        return file.read(len(magic)) == magic


def verify(path: Path, progress: Progress = no_progress) -> tuple[Backup, bytes]:
    """Verify a whole backup, and return its header and SHA-256.

    Raises:
        StoreError: the file is not a backup, is truncated or corrupt, or has a newer format.
    """
    with _opened(path) as file:
        preamble = file.read(_PREAMBLE.size)
        if not preamble.startswith(MAGIC):
            if preamble.startswith(SQLITE_MAGIC):
                raise StoreError(
                    f"{path}: is not a backup, but a database; 'tallyring backup' creates a backup,"
                    " 'tallyring import --quarantine' imports its data"
                )
            raise StoreError(f"{path}: is neither a backup nor a tallyring.db")
        if len(preamble) < _PREAMBLE.size:
            raise StoreError(f"{path}: is truncated: {len(preamble)} bytes")
        _, version, digest = _PREAMBLE.unpack(preamble)
        if version > VERSION:
            raise StoreError(
                f"{path}: was written by a newer version (format {version}, this one reads"
                f" {VERSION}); upgrade this agent first"
            )
        if version < VERSION_WITHOUT_LISTS or _digest_of(file, path, progress) != digest:
            raise StoreError(
                f"{path}: is truncated or corrupt (checksum mismatch); use another backup"
            )
        file.seek(_PREAMBLE.size)
        return _read_header(file, path), digest


def pack(
    backup: Backup, copy: Path, target: Path, progress: Progress, lists: Sequence[Path] = ()
) -> None:
    """Write a backup of a SQLite file and some lists to `target`, durably.

    Raises:
        OSError: it can't be written.
    """
    header = msgspec.json.encode(
        {name: value for name, value in asdict(backup).items() if value is not None}
    )
    digest = hashlib.sha256()
    size = -1 if lists else backup.database_bytes
    compressor = zstandard.ZstdCompressor(level=ZSTD_LEVEL).compressobj(size=size)
    with target.open("wb") as file:

        def write(part: bytes) -> None:
            digest.update(part)
            file.write(part)

        file.write(bytes(_PREAMBLE.size))
        write(_LENGTH.pack(len(header)) + header)
        for block in _content(backup, copy, lists, progress):
            write(compressor.compress(block))
        write(compressor.flush())
        file.seek(0)
        version = VERSION if lists else VERSION_WITHOUT_LISTS
        file.write(_PREAMBLE.pack(MAGIC, version, digest.digest()))
        file.flush()
        sync_file(file.fileno())


def _content(
    backup: Backup, copy: Path, lists: Sequence[Path], progress: Progress
) -> Iterator[bytes]:
    with copy.open("rb") as source:
        while block := source.read(BLOCK_BYTES):
            yield block
            progress("compress", source.tell(), backup.database_bytes)
    for number, path in enumerate(lists, 1):
        with suppress(FileNotFoundError), open_unchanging(path) as source:  # deleted meanwhile
            name = path.name.encode()
            yield _LIST.pack(len(name), os.fstat(source.fileno()).st_size) + name
            while block := source.read(BLOCK_BYTES):
                yield block
        progress("final standings", number, len(lists))


def unpack(
    path: Path,
    backup: Backup,
    database: Path,
    progress: Progress,
    list_path: Callable[[str], Path] | None = None,
) -> None:
    """Write the SQLite file that is in a verified backup, and its lists if `list_path` is given."""
    with path.open("rb") as file:
        file.seek(_PREAMBLE.size)
        (length,) = _LENGTH.unpack(file.read(_LENGTH.size))
        file.seek(length, os.SEEK_CUR)
        try:
            content = zstandard.ZstdDecompressor().stream_reader(file)
            _extract(path, content, database, backup.database_bytes, progress)
            while list_path is not None and (sizes := content.read(_LIST.size)):
                name_bytes, size = _LIST.unpack(sizes)
                target = list_path(content.read(name_bytes).decode(errors="replace"))
                _extract(path, content, target, size, progress)
        except (zstandard.ZstdError, struct.error) as error:
            raise StoreError(f"{path}: cannot be decompressed: {error}") from error


def _extract(path: Path, content: IO[bytes], target: Path, size: int, progress: Progress) -> None:
    with target.open("wb") as file:
        while block := content.read(min(BLOCK_BYTES, size - file.tell())):
            file.write(block)
            progress("unpack", file.tell(), size)
        if file.tell() != size:
            raise StoreError(f"{path}: contains {file.tell()} bytes, expected {size}")


def _digest_of(file: IO[bytes], path: Path, progress: Progress) -> bytes:
    """The digest of the rest of a file."""
    digest, size, done = hashlib.sha256(), path.stat().st_size, file.tell()
    while block := file.read(BLOCK_BYTES):
        digest.update(block)
        done += len(block)
        progress("check", done, size)
    return digest.digest()


def _read_header(file: IO[bytes], path: Path) -> Backup:
    (length,) = _LENGTH.unpack(file.read(_LENGTH.size))
    try:
        return msgspec.json.decode(file.read(min(length, HEADER_BYTES_MAX)), type=Backup)
    except ValueError as error:
        raise StoreError(f"{path}: its header cannot be read: {error}") from error


@contextmanager
def _opened(path: Path) -> Iterator[IO[bytes]]:
    try:
        with path.open("rb") as file:
            yield file
    except OSError as error:
        raise StoreError(f"{path}: cannot be read: {error.strerror or error}") from error
