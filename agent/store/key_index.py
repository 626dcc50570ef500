"""Key index: tells which runs may hold the records of an idempotency key.

Every run stores the sorted 32-bit hashes of its keys, in the transaction that writes its records.
A hit is only a hint and is verified against the run. A miss is trusted, and a wrong one would count
an entry twice, so the hashes have a checksum and are rebuilt from the run if it does not match.

Buckets that local writes use are indexed in memory (live_keys.py). Others are searched on disk.
"""

from __future__ import annotations

import sqlite3
import sys
from array import array
from bisect import bisect_left
from collections.abc import Collection, Iterable, Iterator, Sequence
from zlib import crc32

from agent.crdt.cell import SlotGroup
from agent.crdt.slot import Kind

RECORD = int(Kind.RECORD)
# Hashes are partitioned by their top bits, which bounds what is sorted or copied at once.
_PARTITIONS, _SHIFT = 64, 26
_RUN_MASK = 2**32 - 1
# Searching a run for one key reads at least one page.
SEARCH_COST_BYTES = 4_096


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
    while (hashes := _stored_hashes(db, run)) is None:
        rebuild_hashes(db, run)
    return hashes


def _stored_hashes(
    db: sqlite3.Connection, run: int, bytes_max: int = sys.maxsize
) -> array[int] | None:
    """The sorted hashes of a run; None if they are missing, corrupt or too large."""
    row = db.execute(
        "SELECT CAST(hashes AS BLOB), CAST(checksum AS INTEGER) FROM run_keys"
        " WHERE run = ? AND length(hashes) <= ?",
        (run, bytes_max),
    ).fetchone()
    if row is None or crc32(row[0], run) != row[1]:
        return None
    return _little_endian(array("I", row[0]))


def common_hashes(stored: Sequence[int], hashes: set[int]) -> set[int]:
    """The intersection of `hashes` with a run's sorted hashes."""
    if 16 * len(hashes) >= len(stored):
        return hashes.intersection(stored)
    last = len(stored) - 1
    return {value for value in hashes if stored[bisect_left(stored, value, 0, last)] == value}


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
    """By space, the keys in the tables: 8 bytes each. Only a cache of the selected spaces.

    The keys of an absent space are found with `runs_with_keys`. One thread changes the index.
    """

    def __init__(self) -> None:
        super().__init__()
        self._selected: set[bytes] = set()

    def select(
        self, db: sqlite3.Connection, added: Collection[bytes], removed: Collection[bytes]
    ) -> None:
        """Start indexing some spaces, and release others."""
        self._selected.update(added)
        self._selected.difference_update(removed)
        for space in removed:
            self.pop(space, None)
        self.refresh(db, added)

    def refresh(self, db: sqlite3.Connection, spaces: Iterable[bytes]) -> None:
        """Catch up with the tables in those of these spaces that are selected."""
        query = (
            "SELECT id, CAST(checksum AS INTEGER) FROM spaces LEFT JOIN run_keys ON run = id"
            " WHERE (records <> 0 OR run IS NOT NULL) AND space = ?"
        )
        # After a start, the newest buckets are loaded first: most writes search those.
        for space in sorted(self._selected.intersection(spaces), reverse=True):
            checksums: dict[int, int | None] = dict(db.execute(query, (space,)))
            if not checksums:
                self.pop(space, None)
                continue
            bucket = self.get(space) or BucketIndex()
            changed = checksums.items() - bucket.checksums.items()
            bucket.add({run: read_hashes(db, run) for run, _ in changed})
            bucket.checksums = {run: value for run, value in checksums.items() if value is not None}
            self[space] = bucket


def runs_with_keys(
    db: sqlite3.Connection, runs: Iterable[int], groups: Sequence[SlotGroup]
) -> Iterator[tuple[SlotGroup, int]]:
    """Pair keys of a space that is not indexed with the runs that may hold them. Only reads.

    One run's hashes are in memory at a time. A run is paired with every key if its hashes are
    corrupt, or if searching it for so few keys is cheaper than reading them.
    """
    by_hash: dict[int, list[SlotGroup]] = {}
    for group in groups:
        by_hash.setdefault(key_hash(group[1], group[2]), []).append(group)
    hashes = set(by_hash)
    for run in runs:
        stored = _stored_hashes(db, run, SEARCH_COST_BYTES * len(groups))
        for hashed in hashes if stored is None else common_hashes(stored, hashes):
            for group in by_hash[hashed]:
                yield group, run
