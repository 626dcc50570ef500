"""Random access to the rows of a copy of final standings."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator
from functools import cached_property

import msgspec

from agent.boards.final_order import RowOrder, SortKey
from agent.boards.final_rewards import Group, Rewards
from agent.boards.final_rows import CHUNK_ROWS, FinalRow, decode_row, split_chunk
from agent.store.final_index import Index
from agent.store.finals import Held, chunk_of, rows_of
from agent.store.snapshot import SqliteSnapshot

CHUNKS_KEPT = 16  # unpacked, about 100 KB each


class CopyReader:
    """Reads one complete copy within a snapshot. Rows are numbered from 0.

    Its methods raise ValueError if a chunk is missing or corrupt, and NotIndexed if they need an
    index that is not ready.
    """

    def __init__(self, snapshot: SqliteSnapshot, copy: Held) -> None:
        self._snapshot = snapshot
        self._copy = copy
        self._is_erased = snapshot.state.erased.closed
        self._chunks: dict[int, list[msgspec.Raw]] = {}

    @cached_property
    def index(self) -> Index:
        """The copy's index."""
        return Index(self._snapshot.connection, self._copy)

    def rewards(self) -> Rewards | None:
        """The bands and groupings that were certified; None if the board had none."""
        chunk = chunk_of(self._snapshot, self._copy.space, self._copy.hash, 0)
        if chunk is None and not self._copy.members:
            return None  # older versions stored no chunk when a split left no rows
        return split_chunk(chunk or b"")[0]

    def row(self, number: int) -> FinalRow:
        """One row, without its name if the member is erased, even before the chunk is rewritten."""
        chunk, position = divmod(number, CHUNK_ROWS)
        if chunk not in self._chunks:
            if len(self._chunks) == CHUNKS_KEPT:
                self._chunks.clear()
            data = chunk_of(self._snapshot, self._copy.space, self._copy.hash, chunk)
            self._chunks[chunk] = [] if data is None else split_chunk(data)[1]
        if position >= len(self._chunks[chunk]):
            raise ValueError(f"row {number} of the final standings is not stored on this agent")
        row = decode_row(self._chunks[chunk][position])
        return row.erased() if row.member is not None and self._is_erased(row.member) else row

    def rows(self) -> Iterator[FinalRow]:
        """All rows as they are stored, in order."""
        return rows_of(self._snapshot, self._copy.space, self._copy.hash)

    def find(self, member: bytes) -> FinalRow | None:
        """A member's row; None if it has none or is erased."""
        rows = map(self.row, self.index.candidates(member))
        return next((row for row in rows if row.member == member), None)

    def rank_in(self, group: Group, row: FinalRow) -> int:
        """A row's rank in its group. The first `rank - 1` rows are those that outrank it."""
        return 1 + self.index.count_before(group, row.rank - 1)

    def sort_key(self, number: int, order: RowOrder) -> SortKey:
        """The key by which a row is merged with those of other shards."""
        row = self.row(number)
        key = order.key(row.score, row.reached_ms, row.member)
        while row.member is None and number:
            number -= 1
            row = self.row(number)
            previous = order.key(row.score, row.reached_ms, row.member)
            if previous[:2] != key[:2]:
                break
            key = previous
        return key

    def count_outranking(self, key: SortKey, order: RowOrder, firsts: dict[int, SortKey]) -> int:
        """How many rows have a better rank than a row of another shard.

        Args:
            firsts: caches the keys of the chunks' first rows; valid until the next erasure.
        """

        def is_behind(number: int) -> bool:
            if number % CHUNK_ROWS:
                return not order.outranks(self.sort_key(number, order), key)
            if number not in firsts:
                firsts[number] = self.sort_key(number, order)
            return not order.outranks(firsts[number], key)

        rows = range(self._copy.members)
        end = bisect_left(rows[::CHUNK_ROWS], True, key=is_behind) * CHUNK_ROWS
        return bisect_left(rows, True, max(0, end - CHUNK_ROWS), min(end, len(rows)), key=is_behind)
