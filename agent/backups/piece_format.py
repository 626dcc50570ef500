"""The format of a piece: a shard's commits of a few seconds. catalog.py names the objects.

    piece = SHA-256 of its name and the rest | msgpack of a `Piece`

The checksum covers the last two segments of the key, so a piece is valid only in its own place.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator, Sequence

import msgspec
import zstandard

from agent.backups.bucket import Bucket
from agent.errors import StoreError
from agent.store.backup_format import ZSTD_LEVEL
from agent.store.journal import VERSION, Changes, decode

FORMAT = 1
_DIGEST_BYTES = 32


class Piece(msgspec.Struct, frozen=True):
    """The content of a piece.

    journal: the version of the commits' encoding.
    manifest: JSON, as for a full copy. It has only the lists that are new since the last piece.
    commits: a msgpack array of journal records, compressed with zstd.
    """

    format: int
    journal: int
    manifest: bytes
    commits: bytes


def compress(commits: Sequence[bytes]) -> bytes:
    """Encode journal records as `Piece.commits`."""
    array = msgspec.msgpack.encode([*map(msgspec.Raw, commits)])
    return zstandard.ZstdCompressor(level=ZSTD_LEVEL).compress(array)


def decompress(commits: bytes) -> Iterator[Changes]:
    """Decode `Piece.commits`."""
    array = zstandard.ZstdDecompressor().decompress(commits)
    return map(decode, msgspec.msgpack.decode(array, type=list[msgspec.Raw]))


def pack_piece(key: str, manifest: bytes, commits: bytes) -> bytes:
    """The content of the object `key`."""
    content = msgspec.msgpack.encode(Piece(FORMAT, VERSION, manifest, commits))
    return _digest(key, content) + content


def read_piece(bucket: Bucket, key: str) -> Piece:
    """Download and check a piece; StoreError if it is missing, corrupt or from a newer version."""
    stored = b"".join(bucket.read(key))
    digest, content = stored[:_DIGEST_BYTES], stored[_DIGEST_BYTES:]
    if digest != _digest(key, content):
        raise StoreError(f"{bucket.url}: {key} is truncated or corrupt (checksum mismatch)")
    piece = msgspec.msgpack.decode(content, type=Piece)
    if piece.format > FORMAT or piece.journal > VERSION:
        raise StoreError(f"{bucket.url}: {key} was written by a newer version; upgrade first")
    return piece


def _digest(key: str, content: bytes) -> bytes:
    return hashlib.sha256("/".join(key.split("/")[-2:]).encode() + content).digest()
