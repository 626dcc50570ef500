"""The index of a list of final standings: finds a member's row and the rows of a group.

It is stored in the list's file. It holds row numbers and 32-bit hashes, but no names.

    key                      body
    m bucket                 per member: the hash of its name and its row number, 4 bytes each
    g [grouping, value, n]   [size of the group, the first row of each page, page n of row numbers]

Only page 0 of a group lists the first rows. Each body begins with a CRC-32 of its key and content.
"""

from __future__ import annotations

import sqlite3
import struct
import zlib
from array import array
from bisect import bisect_left
from collections.abc import Iterable, Iterator, Sequence
from hashlib import blake2b
from itertools import groupby
from operator import itemgetter
from typing import Any, NamedTuple, TypeAlias

import msgspec

from agent.boards.finals.rewards import Group
from agent.boards.finals.rows import FinalRow
from agent.store.schema import is_corruption

BUCKET_MEMBERS = 256  # on average, so that a bucket fits one SQLite page
GROUP_PAGE_ROWS = 500
_MEMBER = struct.Struct(">II")

Entry: TypeAlias = tuple[bytes, bytes]
"""A row of the table `entries`."""


class _GroupPage(NamedTuple):
    size: int
    first_rows: list[int]
    rows: list[int]


_decode_page = msgspec.msgpack.Decoder(_GroupPage).decode


def name_hash(member: bytes) -> int:
    """The 32-bit hash of a name, which is the same in every list."""
    return int.from_bytes(blake2b(member, digest_size=4).digest())


def entry_of(key: bytes, content: bytes) -> Entry:
    """An entry with its checksum."""
    return key, zlib.crc32(key + content).to_bytes(4) + content


def fetch_row(db: sqlite3.Connection, query: str, key: bytes | int) -> Any:
    """Read one row or None. Raises ValueError if SQLite finds the database corrupt."""
    try:
        return db.execute(query, (key,)).fetchone()
    except sqlite3.Error as error:
        if is_corruption(error) or getattr(error, "sqlite_errorname", "") == "SQLITE_ERROR":
            raise ValueError(f"cannot read the final standings: {error}") from error
        raise


def content_of(db: sqlite3.Connection, key: bytes, default: bytes | None = None) -> bytes:
    """Read an entry. Raises ValueError if it is corrupt, or missing without a default."""
    row = fetch_row(db, "SELECT body FROM entries WHERE key = ?", key)
    if row is None and default is not None:
        return default
    if row is None or type(row[0]) is not bytes or row[0] != entry_of(key, row[0][4:])[1]:
        raise ValueError("the index of the final standings is corrupt")
    return row[0][4:]


def _buckets(members: int) -> int:
    return members // BUCKET_MEMBERS + 1


def _bucket_key(bucket: int) -> bytes:
    return b"m" + bucket.to_bytes(4)


def _group_key(group: Group, page: int) -> bytes:
    return b"g" + msgspec.msgpack.encode([*group, page])


class IndexBuilder:
    """Collects the rows of a list in temporary tables, which SQLite spills to disk."""

    def __init__(self, db: sqlite3.Connection) -> None:
        self._db = db
        db.execute("CREATE TEMP TABLE members (hash INTEGER, number INTEGER)")
        db.execute("CREATE TEMP TABLE grouped (grouping TEXT, value TEXT, number INTEGER)")

    def add(self, rows: Sequence[FinalRow], first: int) -> None:
        """Add consecutive rows, given the number of the first."""
        numbered = list(enumerate(rows, first))
        self._db.executemany(
            "INSERT INTO members VALUES (?, ?)",
            [(name_hash(row.member), at) for at, row in numbered if row.member is not None],
        )
        self._db.executemany(
            "INSERT INTO grouped VALUES (?, ?, ?)",
            [(*group, at) for at, row in numbered if row.groups for group in row.groups.items()],
        )

    def entries(self, members: int) -> Iterator[Entry]:
        """The entries for a list of this many rows."""
        buckets = _buckets(members)
        named = self._db.execute("SELECT hash, number FROM members ORDER BY hash")
        member = named.fetchone()
        for bucket in range(buckets):
            content = bytearray()
            while member is not None and member[0] * buckets >> 32 == bucket:
                content += _MEMBER.pack(*member)
                member = named.fetchone()
            yield entry_of(_bucket_key(bucket), bytes(content))
        grouped = self._db.execute("SELECT * FROM grouped ORDER BY grouping, value, number")
        for group, group_rows in groupby(grouped, itemgetter(0, 1)):
            rows = array("I", map(itemgetter(2), group_rows))
            for page, start in enumerate(range(0, len(rows), GROUP_PAGE_ROWS)):
                first_rows = [] if page else rows[::GROUP_PAGE_ROWS].tolist()
                fields = len(rows), first_rows, rows[start : start + GROUP_PAGE_ROWS].tolist()
                yield entry_of(_group_key(group, page), msgspec.msgpack.encode(fields))


class Index:
    """Reads the index of a list with `members` rows. Its methods raise ValueError if corrupt."""

    def __init__(self, db: sqlite3.Connection, members: int) -> None:
        self._db = db
        self._buckets = _buckets(members)
        self._pages: dict[tuple[Group, int], _GroupPage] = {}

    def candidates(self, member: bytes) -> Iterator[int]:
        """The numbers of the rows that may be a member's; the caller compares the names."""
        hash_ = name_hash(member)
        content = content_of(self._db, _bucket_key(hash_ * self._buckets >> 32))
        at = content.find(packed := hash_.to_bytes(4))
        while at >= 0:
            if at % _MEMBER.size == 0:
                yield int.from_bytes(content[at + 4 : at + 8])
            at = content.find(packed, at + 1)

    def name_hashes(self) -> Iterator[list[int]]:
        """The hashes of all names in ascending order, a bucket at a time."""
        for bucket in range(self._buckets):
            content = content_of(self._db, _bucket_key(bucket))
            yield [hash_ for hash_, _ in _MEMBER.iter_unpack(content)]

    def without(self, members: Iterable[tuple[bytes, int]]) -> dict[bytes, bytes]:
        """The entries that change when some names, each with its row number, are removed."""
        contents: dict[bytes, bytes] = {}
        for name, number in members:
            removed = name_hash(name), number
            key = _bucket_key(removed[0] * self._buckets >> 32)
            kept = _MEMBER.iter_unpack(contents.get(key) or content_of(self._db, key))
            contents[key] = b"".join(_MEMBER.pack(*each) for each in kept if each != removed)
        return dict(entry_of(*each) for each in contents.items())

    def size(self, group: Group) -> int:
        """The number of rows in a group."""
        return self._page(group, 0).size

    def count_before(self, group: Group, number: int) -> int:
        """How many of the list's first `number` rows are in a group."""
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
            content = content_of(self._db, _group_key(group, page), None if page else b"")
            self._pages[group, page] = _decode_page(content) if content else _GroupPage(0, [], [])
        return self._pages[group, page]
