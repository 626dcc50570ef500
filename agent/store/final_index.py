"""The index of a copy of final standings: finds a member's row and the rows of a group.

It is derived from the copy, local to this agent, and rebuilt if it is missing or corrupt. It holds
row numbers but no names, so an erasure does not change it.

    key                      body
    (empty)                  the number of buckets; written last
    m bucket                 per member: 4 bytes of its name's hash, and its row number
    g [grouping, value, n]   [size of the group, the first row of each page, page n of row numbers]

Only page 0 of a group lists the first rows. Each body begins with a CRC-32 of its key and content.
"""

from __future__ import annotations

import sqlite3
import zlib
from array import array
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from hashlib import blake2b
from typing import NamedTuple, TypeAlias

import msgspec

from agent.boards.final_rewards import Group
from agent.boards.final_rows import FinalRow
from agent.store.finals import Held

BUCKET_MEMBERS = 256  # on average, so that a bucket fits one SQLite page
GROUP_PAGE_ROWS = 500
_COMPLETE = b""

IndexEntry: TypeAlias = tuple[bytes, bytes]


class NotIndexed(Exception):
    """The index of a copy is missing, incomplete or corrupt."""


class _GroupPage(NamedTuple):
    size: int
    first_rows: list[int]
    rows: list[int]


_decode_page = msgspec.msgpack.Decoder(_GroupPage).decode


def _locate(member: bytes, hash_: bytes, buckets: int) -> tuple[int, bytes]:
    """A member's bucket and its fingerprint there."""
    digest = blake2b(member, digest_size=8, key=hash_).digest()
    return int.from_bytes(digest[:4]) % buckets, digest[4:]


def _bucket_key(bucket: int) -> bytes:
    return b"m" + bucket.to_bytes(4)


def _group_key(group: Group, page: int) -> bytes:
    return b"g" + msgspec.msgpack.encode([*group, page])


def _with_checksum(key: bytes, content: bytes) -> bytes:
    return zlib.crc32(key + content).to_bytes(4) + content


class IndexBuilder:
    """Collects the rows of a copy, in order. Needs 8 bytes per row and 4 per row and grouping."""

    def __init__(self, copy: Held) -> None:
        self._hash = copy.hash
        self._buckets = [bytearray() for _ in range(copy.members // BUCKET_MEMBERS + 1)]
        self._groups: defaultdict[Group, array[int]] = defaultdict(lambda: array("I"))
        self._rows = 0

    def add(self, rows: Iterable[FinalRow]) -> None:
        """Add the next rows."""
        for row in rows:
            if row.member is not None:
                bucket, fingerprint = _locate(row.member, self._hash, len(self._buckets))
                self._buckets[bucket] += fingerprint + self._rows.to_bytes(4)
            for group in row.groups.items() if row.groups else ():
                self._groups[group].append(self._rows)
            self._rows += 1

    def entries(self) -> Iterator[IndexEntry]:
        """The entries to store, in this order."""
        for number, bucket in enumerate(self._buckets):
            yield _bucket_key(number), bytes(bucket)
        for group, rows in self._groups.items():
            for page, start in enumerate(range(0, len(rows), GROUP_PAGE_ROWS)):
                first_rows = [] if page else rows[::GROUP_PAGE_ROWS].tolist()
                content = len(rows), first_rows, rows[start : start + GROUP_PAGE_ROWS].tolist()
                yield _group_key(group, page), msgspec.msgpack.encode(content)
        yield _COMPLETE, len(self._buckets).to_bytes(4)


def store_entries(
    db: sqlite3.Connection, copy: Held, entries: Sequence[IndexEntry], stored: int
) -> bool:
    """Store the entries that follow the first `stored`; False if the copy was deleted since."""
    where = copy.space, copy.hash
    if not db.execute("SELECT 1 FROM finals WHERE (space, hash) = (?, ?)", where).fetchone():
        return False
    if not stored:
        db.execute("DELETE FROM final_index WHERE (space, hash) = (?, ?)", where)
    if entries[-1][0] == _COMPLETE:
        counted = db.execute("SELECT count(*) FROM final_index WHERE (space, hash) = (?, ?)", where)
        if counted.fetchone()[0] != stored:
            return False
    db.executemany(
        "REPLACE INTO final_index VALUES (?, ?, ?, ?)",
        [(*where, key, _with_checksum(key, content)) for key, content in entries],
    )
    return True


class Index:
    """Reads the index of one copy within a snapshot. Every method can raise NotIndexed."""

    def __init__(self, db: sqlite3.Connection, copy: Held) -> None:
        self._db = db
        self._copy = copy
        self._pages: dict[tuple[Group, int], _GroupPage] = {}
        self._buckets = int.from_bytes(self._required(_COMPLETE))

    def candidates(self, member: bytes) -> Iterator[int]:
        """The numbers of the rows that may be a member's; the caller compares the names."""
        bucket, fingerprint = _locate(member, self._copy.hash, self._buckets)
        content = self._required(_bucket_key(bucket))
        at = content.find(fingerprint)
        while at >= 0:
            if at % 8 == 0:
                yield int.from_bytes(content[at + 4 : at + 8])
            at = content.find(fingerprint, at + 1)

    def size(self, group: Group) -> int:
        """The number of rows in a group."""
        return self._page(group, 0).size

    def count_before(self, group: Group, number: int) -> int:
        """How many of the copy's first `number` rows are in a group."""
        page = max(0, bisect_left(self._page(group, 0).first_rows, number) - 1)
        return page * GROUP_PAGE_ROWS + bisect_left(self._page(group, page).rows, number)

    def rows(self, group: Group, offset: int, limit: int) -> list[int]:
        """The row numbers of a page of a group."""
        positions = range(offset, min(offset + limit, self.size(group)))
        return [
            self._page(group, at // GROUP_PAGE_ROWS).rows[at % GROUP_PAGE_ROWS] for at in positions
        ]

    def _page(self, group: Group, page: int) -> _GroupPage:
        if (group, page) not in self._pages:
            key = _group_key(group, page)
            content = self._required(key) if page else self._content(key)
            self._pages[group, page] = _decode_page(content) if content else _GroupPage(0, [], [])
        return self._pages[group, page]

    def _required(self, key: bytes) -> bytes:
        if (content := self._content(key)) is None:
            raise NotIndexed
        return content

    def _content(self, key: bytes) -> bytes | None:
        row = self._db.execute(
            "SELECT body FROM final_index WHERE (space, hash, key) = (?, ?, ?)",
            (self._copy.space, self._copy.hash, key),
        ).fetchone()
        if row is None:
            return None
        if type(row[0]) is not bytes or row[0] != _with_checksum(key, row[0][4:]):
            raise NotIndexed
        return row[0][4:]
