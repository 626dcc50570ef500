"""Reads the keys by which one shard's certified rows are merged with those of the others."""

from __future__ import annotations

from bisect import bisect_left
from typing import NamedTuple

from agent.boards.final_order import RowOrder, SortKey
from agent.boards.final_rows import CHUNK_ROWS, FinalRow
from agent.boards.finals import Order
from agent.boards.score_encoding import ScoreEncoding
from agent.boards.tie_positions import TiePosition, position_in
from agent.crdt.space import TIES_SPACE
from agent.store.final_copy import CopyReader


class Merge(NamedTuple):
    """The order, version and combined hash of the final standings of all shards."""

    order: Order
    version: int
    hash: bytes


class Cut(NamedTuple):
    """How many rows of a shard outrank a key, and whether the last of them is only guessed to."""

    rows: int
    is_guess: bool


class KeyReader:
    """Reads the sort keys of a copy. Its methods raise as those of CopyReader do.

    Args:
        shard, shards: this shard, and how many there are.
        firsts: caches the keys of the chunks' first rows, unless those are erased.
    """

    def __init__(
        self, reader: CopyReader, merge: Merge, shard: int, shards: int, firsts: dict[int, SortKey]
    ) -> None:
        self._reader = reader
        self._merge = merge
        self._order = RowOrder(ScoreEncoding(*merge.order))
        self._shard, self._shards = shard, shards
        self._firsts = firsts
        self._guesses: dict[int, SortKey] = {}

    def key(self, number: int) -> SortKey:
        """The key of one row."""
        if number in self._firsts:
            return self._firsts[number]
        key = self._stored_key(number)
        if number % CHUNK_ROWS == 0 and self._reader.row(number).member is not None:
            self._firsts[number] = key
        if key.is_guess and not key.ahead:
            key = self._guesses[number] = self._guessed_key(key)
        return key

    def cut(self, key: SortKey) -> Cut:
        """Count the rows that have a better rank than a row of any shard."""

        def is_behind(number: int) -> bool:
            return not self._order.outranks(self.key(number), key)

        rows = range(self._reader.copy.members)
        end = bisect_left(rows[::CHUNK_ROWS], True, key=is_behind) * CHUNK_ROWS
        end = bisect_left(rows, True, max(0, end - CHUNK_ROWS), min(end, len(rows)), key=is_behind)
        return Cut(end, end > 0 and self._order.may_follow(self.key(end - 1), key))

    def _stored_key(self, number: int) -> SortKey:
        row = self._reader.stored_row(number)
        tie = self._order.encoding.composite(0, row.reached_ms or 0)
        name = self._order.leading_name if row.member is None else row.member
        origins = self._reader.origins(number)
        numbers = {**origins, self._shards: number}
        key = SortKey(row.score, tie, name, self._shard, number, numbers)
        if row.member is not None:
            return key
        position = self._position(row, origins) or TiePosition((), is_guess=True)
        return key._replace(ahead=position.ahead, is_guess=position.is_guess)

    def _position(self, row: FinalRow, origins: dict[int, int]) -> TiePosition | None:
        if 1 in origins:  # certified before the ring had shards
            return TiePosition((origins[1],), is_guess=False)
        slots = self._reader.snapshot.slots_of(TIES_SPACE, row.member_digest)
        return position_in(slots, self._merge.version, self._merge.hash, origins)

    def _guessed_key(self, key: SortKey) -> SortKey:
        """Order a row without a name and a position like the nearest tied row before it."""
        for number in reversed(range(key.number)):
            previous = self._guesses.get(number) or self._stored_key(number)
            if not previous.is_tied_with(key):
                break
            if number in self._guesses or previous.ahead or not previous.is_guess:
                return key._replace(name=previous.name, ahead=previous.ahead)
        return key
