"""One list of final standings as a SQLite database: writes it, reads it and removes names.

    chunks    its rows (agent/boards/finals/rows.py), in the form in which peers exchange them
    entries   its index (index.py), and under the key `s` its `Summary`

Only an erasure changes a finished database (agent/store/list_changes.py).
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import cached_property
from itertools import groupby, islice
from typing import NamedTuple, TypeAlias

import msgspec

from agent.boards.finals.rewards import Group, GroupPlace, Rewards
from agent.boards.finals.rows import (
    CHUNK_ROWS,
    NO_HEADER,
    FinalRow,
    ListHash,
    ListHeader,
    decode_row,
    pack_chunk,
    row_in,
    split_chunk,
    unpack_chunk,
    without_names,
)
from agent.store.lists.index import Index, IndexBuilder, content_of, entry_of, fetch_row
from agent.store.schema import is_corruption

FORMAT = 1  # the database's `user_version`
CHUNKS_KEPT = 16  # unpacked, about 100 KB each
ROWS_PER_STEP, ENTRIES_PER_STEP = 40, 2
_SUMMARY = b"s"

Paced: TypeAlias = Callable[[], None]
"""Called after each step of long work."""
IsErased: TypeAlias = Callable[[bytes], bool]


def unpaced() -> None:
    """A `Paced` that never pauses."""


class StoredList(NamedTuple):
    """A complete list: its window, its hash and the number of its rows."""

    space: bytes
    hash: bytes
    members: int


class Summary(NamedTuple):
    """What every reader of a list needs. `hashes` are those of its parts."""

    members: int
    chunk_rows: int
    header: ListHeader
    hashes: list[bytes | None]


_decode_summary = msgspec.msgpack.Decoder(Summary).decode


def chunk_count(members: int, chunk_rows: int = CHUNK_ROWS) -> int:
    """The number of a list's chunks. Without rows it has one, for its header."""
    return max(1, -(-members // chunk_rows))


def _create(db: sqlite3.Connection) -> None:
    db.execute("PRAGMA journal_mode = OFF")  # the file has no readers until it is finished
    db.execute("PRAGMA synchronous = OFF")
    db.execute(f"PRAGMA user_version = {FORMAT}")
    db.execute("BEGIN")
    db.execute("CREATE TABLE chunks (number INTEGER PRIMARY KEY, body BLOB NOT NULL)")
    db.execute("CREATE TABLE entries (key BLOB PRIMARY KEY, body BLOB NOT NULL)")


def write_list(
    db: sqlite3.Connection,
    space: bytes,
    header: ListHeader,
    rows: Iterable[FinalRow],
    pace: Paced = unpaced,
    chunk_rows: int = CHUNK_ROWS,
) -> StoredList:
    """Write rows, best first, into an empty database that is in autocommit mode."""
    _create(db)
    hash_, index, remaining, members = ListHash(space, header), IndexBuilder(db), iter(rows), 0
    while True:
        chunk: list[FinalRow] = []
        while more := list(islice(remaining, min(ROWS_PER_STEP, chunk_rows - len(chunk)))):
            for row in more:
                hash_.add(row)
            index.add(more, members + len(chunk))
            chunk += more
            pace()
        if chunk or not members:
            body = pack_chunk(chunk, NO_HEADER if members else header)
            db.execute("INSERT INTO chunks VALUES (?, ?)", (members // chunk_rows, body))
        members += len(chunk)
        if len(chunk) < chunk_rows:
            break
    entries = index.entries(members)
    while step := list(islice(entries, ENTRIES_PER_STEP)):
        db.executemany("INSERT INTO entries VALUES (?, ?)", step)
        pace()
    summary = msgspec.msgpack.encode(Summary(members, chunk_rows, header, hash_.of_parts()))
    db.execute("INSERT INTO entries VALUES (?, ?)", entry_of(_SUMMARY, summary))
    db.execute("COMMIT")
    return StoredList(space, hash_.digest(), members)


def rows_in(chunks: Iterable[bytes]) -> tuple[ListHeader, Iterator[FinalRow]]:
    """The header and the rows in a list's chunks. Both steps raise ValueError if one is corrupt."""
    remaining = iter(chunks)
    first = next(remaining)

    def rows() -> Iterator[FinalRow]:
        yield from unpack_chunk(first)
        for chunk in remaining:
            yield from unpack_chunk(chunk)

    return split_chunk(first)[0], rows()


class ListReader:
    """Reads one list. Rows are numbered from 0. Its methods raise ValueError if it is corrupt.

    Args:
        is_erased: hides names that have not been removed from the database yet.
        members: the number of rows, which lets names be removed even if the summary is corrupt.
    """

    def __init__(
        self,
        db: sqlite3.Connection,
        is_erased: IsErased = lambda _name: False,
        members: int | None = None,
    ) -> None:
        self._db, self._members = db, members
        self._is_erased = is_erased
        self._chunks: dict[int, list[msgspec.Raw]] = {}

    @cached_property
    def summary(self) -> Summary:
        """The list's size, header and hashes."""
        return _decode_summary(content_of(self._db, _SUMMARY))

    @cached_property
    def index(self) -> Index:
        """The list's index."""
        return Index(self._db, self.summary.members)

    def chunk(self, number: int) -> bytes:
        """One chunk as it is stored, which may still have erased names."""
        row = fetch_row(self._db, "SELECT body FROM chunks WHERE number = ?", number)
        if row is None or type(row[0]) is not bytes:
            raise ValueError(f"chunk {number} of the final standings is not stored on this agent")
        return row[0]

    def rows(self) -> Iterator[FinalRow]:
        """All rows as they are stored, in order."""
        return rows_in(map(self.chunk, self._chunk_numbers()))[1]

    def row(self, number: int) -> FinalRow:
        """One row, without its name if the member is erased."""
        chunk, position = divmod(number, self.summary.chunk_rows)
        if chunk not in self._chunks:
            if len(self._chunks) == CHUNKS_KEPT:
                self._chunks.clear()
            self._chunks[chunk] = split_chunk(self.chunk(chunk))[1]
        if position >= len(self._chunks[chunk]):
            raise ValueError(f"row {number} of the final standings is not stored on this agent")
        return self._shown(decode_row(self._chunks[chunk][position]))

    def _shown(self, row: FinalRow) -> FinalRow:
        return row.erased() if row.member is not None and self._is_erased(row.member) else row

    def numbers(self, group: Group | None, offset: int, limit: int) -> Sequence[int]:
        """The row numbers of a page of all rows, or of one group."""
        if group is None:
            return range(self.summary.members)[offset : offset + limit]
        return self.index.rows(group, offset, limit)

    def find(self, member: bytes) -> FinalRow | None:
        """A member's row; None if it has none or is erased."""
        rows = map(self._single_row, self.index.candidates(member))
        return next((row for row in rows if row.member == member), None)

    def find_all(self, members: Iterable[bytes]) -> Iterator[tuple[bytes, FinalRow]]:
        """Yield the members that `find` would find, with their rows. Reads each chunk once."""
        candidates = sorted((at, name) for name in members for at in self.index.candidates(name))
        for _, grouped in groupby(candidates, lambda each: each[0] // self.summary.chunk_rows):
            in_chunk = list(grouped)
            read = self._single_row if len(in_chunk) == 1 else self.row
            yield from ((name, row) for at, name in in_chunk if (row := read(at)).member == name)

    def _single_row(self, number: int) -> FinalRow:
        chunk, position = divmod(number, self.summary.chunk_rows)
        return self._shown(row_in(self.chunk(chunk), position)) if chunk else self.row(number)

    def rank_in(self, group: Group, row: FinalRow) -> int:
        """A row's rank in its group. The first `rank - 1` rows are those that outrank it."""
        return 1 + self.index.count_before(group, row.rank - 1)

    def last_rank_within(self, group: Group, group_rank: int) -> int:
        """The overall rank up to which a group's rows have a `rank_in` of at most `group_rank`."""
        if group_rank < 1:
            return 0
        numbers = self.index.rows(group, group_rank - 1, 1)
        return numbers[0] + 1 if numbers else self.summary.members

    def places(self, row: FinalRow, rewards: Rewards) -> dict[str, GroupPlace]:
        """A row's places in its groups."""
        return {
            group[0]: rewards.place(group, self.rank_in(group, row), self.index.size(group), row)
            for group in (row.groups or {}).items()
        }

    def _chunk_numbers(self) -> range:
        if self._members is not None:
            return range(chunk_count(self._members))
        return range(chunk_count(self.summary.members, self.summary.chunk_rows))

    def erased_chunks(
        self, is_erased: IsErased, names: Collection[bytes] | None, pace: Paced
    ) -> set[int]:
        """The chunks that may hold erased names. Without `names` to look up, all rows are read."""
        numbers: Iterable[int] = self._chunk_numbers()
        with suppress(ValueError):  # a corrupt index must not protect a name
            if names is not None and len(names) < self.summary.members:
                rows = (row for name in names for row in self.index.candidates(name))
                numbers = {row // self.summary.chunk_rows for row in rows}
        erased = set()
        for number in numbers:
            try:
                stored = (row.member for row in unpack_chunk(self.chunk(number)))
                if any(name is not None and is_erased(name) for name in stored):
                    erased.add(number)
            except ValueError:
                erased.add(number)
            pace()
        return erased

    def _erased_rows(self, number: int, is_erased: IsErased) -> list[tuple[bytes, int]]:
        rows = enumerate(unpack_chunk(self.chunk(number)), number * self.summary.chunk_rows)
        return [(row.member, at) for at, row in rows if row.member and is_erased(row.member)]

    def changes_without(
        self, is_erased: IsErased, chunks: Collection[int], pace: Paced
    ) -> tuple[dict[int, bytes], dict[bytes, bytes]]:
        """Some chunks without their erased names, and the index entries that change with them."""
        bodies, removed = {}, []
        for number in chunks:
            bodies[number] = without_names(body := self.chunk(number), is_erased) or body
            removed += self._erased_rows(number, is_erased)
            pace()
        return bodies, self.index.without(removed)

    def copy_without(
        self, target: sqlite3.Connection, is_erased: IsErased, chunks: Collection[int], pace: Paced
    ) -> None:
        """Copy the list into an empty database, without the erased names in some chunks.

        Corrupt parts are omitted, because they may hold a name. A later read triggers a repair.
        """
        _create(target)
        removed: list[tuple[bytes, int]] = []
        for number in self._chunk_numbers():
            with suppress(ValueError):
                body = self.chunk(number)
                kept = without_names(body, is_erased) if number in chunks else None
                target.execute("INSERT INTO chunks VALUES (?, ?)", (number, kept or body))
                if kept is not None:
                    removed += self._erased_rows(number, is_erased)
            if number in chunks or number % ENTRIES_PER_STEP == 0:
                pace()
        try:
            changed = self.index.without(removed)
            entries = self._db.execute("SELECT key, body FROM entries")
            target.executemany(
                "INSERT INTO entries VALUES (?, ?)",
                ((key, changed.get(key, body)) for key, body in entries),
            )
        except (ValueError, sqlite3.Error) as error:
            if isinstance(error, sqlite3.Error) and not is_corruption(error):
                raise
            target.execute("DELETE FROM entries")
        target.execute("COMMIT")
