"""The hashes of erased names, kept apart from the backups so that a restore can repeat them.

    RING/REGION/erasures/AGENT = SHA-256 of the rest | msgpack of an `ErasureList`

Only that agent's shard 0 replaces the object, and it never removes a hash.
"""

from __future__ import annotations

import hashlib
import re
import sqlite3
import struct
from collections.abc import Iterable, Iterator
from contextlib import closing, suppress
from heapq import merge
from itertools import groupby
from operator import itemgetter
from pathlib import Path

import msgspec

from agent.backups.bucket import Bucket, bucket_at
from agent.boards.erasures import (
    HASH_BYTES,
    KEY_BYTES,
    KEY_MEMBER,
    Erasures,
    key_cell,
    tombstone_cell,
)
from agent.crdt.cell import Row
from agent.crdt.slot import Kind
from agent.crdt.space import ERASED_SPACE
from agent.errors import StoreError
from agent.store.own_spaces import intact_rows
from agent.store.schema import describe_error, open_reader

FORMAT = 1
WITHOUT_NAME = 2  # the major of a tombstone: see agent/boards/erasures.py
_KEY = re.compile(r"([^/]+)/[^/]+/erasures/[^/]+")
_TOMBSTONE = struct.Struct(f">{HASH_BYTES}sq")
_DIGEST_BYTES = 32


class ErasureList(msgspec.Struct, frozen=True):
    """The keys for hashing names, and sorted tombstones of a hash and its time in ms."""

    format: int = FORMAT
    keys: tuple[bytes, ...] = ()
    tombstones: bytes = b""

    def entries(self) -> Iterator[tuple[bytes, int]]:
        """Each hash, and when its name was erased."""
        return _TOMBSTONE.iter_unpack(self.tombstones)

    def missing_rows(self, known: Erasures) -> Iterator[Row]:
        """The keys and tombstones that `known` lacks."""
        for cell, value in map(key_cell, set(self.keys) - known.keys):
            yield Row(*cell, *value, 0, 0)
        for id_, erased_ms in self.entries():
            if not known.has(id_):
                yield Row(*tombstone_cell(id_), WITHOUT_NAME, erased_ms, b"", 0, 0)

    def union(self, other: ErasureList) -> ErasureList:
        """The erasures of both lists."""
        groups = groupby(merge(self.entries(), other.entries()), itemgetter(0))
        return _list_of({*self.keys, *other.keys}, (next(group) for _, group in groups))


def upload_erasures(url: str, ring: str, region: str, agent: str, database: Path) -> None:
    """Add the erasures in a database's tables to an agent's object. A corrupt one is replaced."""
    bucket, folder, stored = bucket_at(url), f"{ring}/{region}/erasures", ErasureList()
    key = f"{folder}/{agent}"
    if key in bucket.objects(folder):
        content = b"".join(bucket.read(key))
        with suppress(ValueError):
            stored = _decode(content, f"{bucket.url}: {key}")
    if (erasures := stored.union(erasures_in(database))) != stored:
        content = msgspec.msgpack.encode(erasures)
        bucket.write(key, hashlib.sha256(content).digest() + content)


def download_erasures(bucket: Bucket, keys: Iterable[str], ring: str) -> ErasureList:
    """The erasures that any agent of a ring has stored. Raises StoreError."""
    erasures = ErasureList()
    for key in keys:
        if (match := _KEY.fullmatch(key)) and match[1] == ring:
            where = f"{bucket.url}: {key}"
            try:
                erasures = erasures.union(_decode(b"".join(bucket.read(key)), where))
            except ValueError as error:
                raise StoreError(
                    f"{where} is corrupt ({error}); delete it to restore without its erasures"
                ) from None
    return erasures


def _decode(content: bytes, where: str) -> ErasureList:
    digest, packed = content[:_DIGEST_BYTES], memoryview(content)[_DIGEST_BYTES:]
    if hashlib.sha256(packed).digest() != digest:
        raise ValueError("checksum mismatch")
    erasures = msgspec.msgpack.decode(packed, type=ErasureList)
    if erasures.format > FORMAT:
        raise StoreError(f"{where} was written by a newer version; upgrade first")
    return erasures


def erasures_in(database: Path) -> ErasureList:
    """The erasures in the tables of a database that may be in use. Raises StoreError."""
    try:
        with closing(open_reader(database)) as db:
            db.execute("BEGIN")
            key_rows = intact_rows(db, ERASED_SPACE, "member = ?", KEY_MEMBER)
            keys = {row.slot[1:] for row in key_rows if len(row.slot) == 1 + KEY_BYTES}
            rows = intact_rows(db, ERASED_SPACE, "slot = ?", bytes([Kind.ERASURE]))
            return _list_of(keys, ((row.member, row.minor) for row in rows))
    except sqlite3.Error as error:
        raise StoreError(f"{database}: {describe_error(error)}") from error


def _list_of(keys: Iterable[bytes], entries: Iterable[tuple[bytes, int]]) -> ErasureList:
    tombstones = bytearray()
    for entry in entries:
        tombstones += _TOMBSTONE.pack(*entry)
    return ErasureList(FORMAT, tuple(sorted(keys)), bytes(tombstones))
