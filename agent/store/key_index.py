"""Key index: tells which runs may hold the records of an idempotency key.

Every run stores the sorted 32-bit hashes of its keys, in the transaction that writes its records.
A hit is only a hint and is verified against the run. A miss is trusted, and a wrong one would count
an entry twice, so the hashes have a checksum and are rebuilt from the run if it does not match.
"""

from __future__ import annotations

import sqlite3
import sys
from array import array
from bisect import bisect_left
from collections.abc import Iterable, Iterator, Sequence
from zlib import crc32

from agent.crdt.slot import Kind

RECORD = int(Kind.RECORD)
# Hashes are partitioned by their top bits, which bounds what is sorted or copied at once.
_PARTITIONS, _SHIFT = 64, 26
_RUN_MASK = 2**32 - 1


def key_prefix(slot: bytes) -> bytes:
    """The part of a record's slot that all records of its key share."""
    return slot[: 3 + int.from_bytes(slot[1:3])]


def is_key_prefix(prefix: bytes) -> bool:
    """Whether a slot prefix selects the records of exactly one key."""
    return (
        len(prefix) > 2 and prefix[0] == RECORD and len(prefix) == 3 + 256 * prefix[1] + prefix[2]
    )


def key_hash(member: bytes, prefix: bytes) -> int:
    """The hash of a member's key. Part of the file format."""
    return crc32(prefix, crc32(member))


def write_hashes(db: sqlite3.Connection, run: int, hashes: Iterable[int]) -> None:
    """Replace the hashes of a run."""
    partitions = [array("I") for _ in range(_PARTITIONS)]
    for value in hashes:
        partitions[value >> _SHIFT].append(value)
    data = b"".join(_little_endian(array("I", sorted(set(part)))).tobytes() for part in partitions)
    db.execute("REPLACE INTO run_keys VALUES (?, ?, ?)", (run, crc32(data, run), data))


def rebuild_hashes(db: sqlite3.Connection, run: int) -> None:
    """Compute and store the hashes of a run from its records."""
    keys = db.execute(
        "SELECT CAST(member AS BLOB), slot FROM cells"
        " WHERE space = ? AND substr(slot, 1, 1) = x'46'",
        (run,),
    )
    write_hashes(db, run, (key_hash(member, key_prefix(slot)) for member, slot in keys))


def read_hashes(db: sqlite3.Connection, run: int) -> array[int]:
    """The sorted hashes of a run; rebuilt first if they are missing or corrupt."""
    query = "SELECT CAST(hashes AS BLOB), CAST(checksum AS INTEGER) FROM run_keys WHERE run = ?"
    row = db.execute(query, (run,)).fetchone()
    if row is None or crc32(row[0] or b"", run) != row[1]:
        rebuild_hashes(db, run)
        row = db.execute(query, (run,)).fetchone()
    return _little_endian(array("I", row[0]))


def common_hashes(stored: Sequence[int], wanted: set[int]) -> set[int]:
    """Those of the wanted hashes that are among a run's."""
    if 16 * len(wanted) > len(stored):
        return wanted.intersection(stored)
    last = len(stored) - 1
    return {value for value in wanted if stored[bisect_left(stored, value, 0, last)] == value}


def _little_endian(values: array[int]) -> array[int]:
    if sys.byteorder == "big":
        values.byteswap()
    return values


class BucketIndex:
    """The keys of one space, as sorted 64-bit entries: the hash, then the run.

    Partitions are replaced, never changed in place, so other threads read without a lock.
    """

    def __init__(self) -> None:
        self._partitions = [array("Q")] * _PARTITIONS
        self.checksums: dict[int, int | None] = {}  # by run, of the hashes that were added

    def runs_of(self, hashed: int) -> list[int]:
        """The runs that have a key with this hash."""
        entries, runs = self._partitions[hashed >> _SHIFT], []
        at = bisect_left(entries, hashed << 32)
        while at < len(entries) and entries[at] >> 32 == hashed:
            runs.append(entries[at] & _RUN_MASK)
            at += 1
        return runs

    def hits(self, keys: Iterable[tuple[bytes, bytes]]) -> Iterator[tuple[bytes, bytes]]:
        """Those of the keys, as (member, prefix), whose hash is in some run."""
        for key in keys:
            hashed = key_hash(key[0], key[1])
            entries = self._partitions[hashed >> _SHIFT]
            at = bisect_left(entries, hashed << 32)
            if at < len(entries) and entries[at] >> 32 == hashed:
                yield key

    def add(self, hashes_by_run: dict[int, array[int]]) -> None:
        """Add the sorted hashes of new or extended runs."""
        for number, old in enumerate(self._partitions):
            low, high = number << _SHIFT, (number + 1) << _SHIFT
            new = [
                value << 32 | run
                for run, hashes in hashes_by_run.items()
                for value in hashes[bisect_left(hashes, low) : bisect_left(hashes, high)]
            ]
            if new:
                new.sort()
                self._partitions[number] = _union(old, new) if old else array("Q", new)


def _union(old: array[int], new: Iterable[int]) -> array[int]:
    merged, copied = array("Q"), 0
    for entry in new:
        at = bisect_left(old, entry, copied)
        if at == len(old) or old[at] != entry:
            merged += old[copied:at]
            merged.append(entry)
            copied = at
    return merged + old[copied:]


class KeyIndex(dict[bytes, BucketIndex]):
    """By space, the keys in the tables: 8 bytes each. Spaces without records are absent."""

    def refresh(self, db: sqlite3.Connection, spaces: Iterable[bytes] | None = None) -> None:
        """Catch up with the tables in these spaces, or in all."""
        for space, checksums in _indexed_runs(db, spaces):
            if not checksums:
                self.pop(space, None)
                continue
            bucket = self.get(space) or BucketIndex()
            changed = checksums.items() - bucket.checksums.items()
            bucket.add({run: read_hashes(db, run) for run, _ in changed})
            bucket.checksums = {run: value for run, value in checksums.items() if value is not None}
            self[space] = bucket


def _indexed_runs(
    db: sqlite3.Connection, spaces: Iterable[bytes] | None
) -> Iterator[tuple[bytes, dict[int, int | None]]]:
    query = (
        "SELECT space, id, CAST(checksum AS INTEGER) FROM spaces LEFT JOIN run_keys ON run = id"
        " WHERE (records <> 0 OR run IS NOT NULL)"
    )
    if spaces is None:
        spaces = {space for space, _, _ in db.execute(query)}
    for space in spaces:
        rows = db.execute(f"{query} AND space = ?", (space,))
        yield space, {run: checksum for _, run, checksum in rows}
