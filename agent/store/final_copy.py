"""Random access to the rows of a copy of final standings."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import cached_property

import msgspec

from agent.boards.final_rewards import Group, GroupPlace, Rewards
from agent.boards.final_rows import CHUNK_ROWS, FinalRow, decode_row, origins_in, split_chunk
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
        self.snapshot = snapshot
        self.copy = copy
        self._is_erased = snapshot.state.erased.closed
        self._chunks: dict[int, list[msgspec.Raw]] = {}
        self._origins: dict[int, list[dict[int, int] | None]] = {}

    @cached_property
    def index(self) -> Index:
        """The copy's index."""
        return Index(self.snapshot.connection, self.copy)

    def rewards(self) -> Rewards | None:
        """The bands and groupings that were certified; None if the board had none."""
        chunk = chunk_of(self.snapshot, self.copy.space, self.copy.hash, 0)
        if chunk is None and not self.copy.members:
            return None  # older versions stored no chunk when a split left no rows
        return split_chunk(chunk or b"")[0]

    def row(self, number: int) -> FinalRow:
        """One row, without its name if the member is erased, even before the chunk is rewritten."""
        row = self.stored_row(number)
        return row.erased() if row.member is not None and self._is_erased(row.member) else row

    def stored_row(self, number: int) -> FinalRow:
        """One row, which may still have an erased name."""
        chunk, position = divmod(number, CHUNK_ROWS)
        if chunk not in self._chunks:
            if len(self._chunks) == CHUNKS_KEPT:
                self._chunks.clear()
            data = chunk_of(self.snapshot, self.copy.space, self.copy.hash, chunk)
            self._chunks[chunk] = [] if data is None else split_chunk(data)[1]
        if position >= len(self._chunks[chunk]):
            raise ValueError(f"row {number} of the final standings is not stored on this agent")
        return decode_row(self._chunks[chunk][position])

    def origins(self, number: int) -> dict[int, int]:
        """By former shard count, a row's number before each split."""
        chunk, position = divmod(number, CHUNK_ROWS)
        if chunk not in self._origins:
            data = chunk_of(self.snapshot, self.copy.space, self.copy.hash, chunk)
            self._origins[chunk] = origins_in(data or b"")
        origins = self._origins[chunk]
        return (origins[position] if position < len(origins) else None) or {}

    def rows(self) -> Iterator[FinalRow]:
        """All rows as they are stored, in order."""
        return rows_of(self.snapshot, self.copy.space, self.copy.hash)

    def numbers(self, group: Group | None, offset: int, limit: int) -> Sequence[int]:
        """The row numbers of a page of all rows, or of one group."""
        if group is None:
            return range(self.copy.members)[offset : offset + limit]
        return self.index.rows(group, offset, limit)

    def find(self, member: bytes) -> int | None:
        """The number of a member's row; None if it has none or is erased."""
        numbers = self.index.candidates(member)
        return next((number for number in numbers if self.row(number).member == member), None)

    def rank_in(self, group: Group, row: FinalRow) -> int:
        """A row's rank in its group. The first `rank - 1` rows are those that outrank it."""
        return 1 + self.index.count_before(group, row.rank - 1)

    def places(self, row: FinalRow, rewards: Rewards) -> dict[str, GroupPlace]:
        """A row's ranks in its groups, if this copy is the whole of the final standings."""
        return {
            group[0]: rewards.place(group, self.rank_in(group, row), self.index.size(group))
            for group in (row.groups or {}).items()
        }
