"""The order in which older versions served the certified rows of several shards.

Names break the remaining ties. A row whose name was removed is ordered by its recorded position
instead: how many rows of each shard precede it. Both give the same order.

Without either, the order is a guess: the row directly follows the tied row before it in its shard,
or else leads the tie. `Doubts` finds the ranks that depend on a guess.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from functools import reduce
from itertools import islice
from typing import NamedTuple

from agent.boards.finals.rows import FinalRow
from agent.boards.score_encoding import ScoreEncoding


class SortKey(NamedTuple):
    """One row, and what orders it.

    number: of the row in its shard, from 0.
    numbers: by shard count, its number now and before each split.
    ahead: its recorded position, by shard at that time; empty if `name` orders it.
    is_guess: whether `name` or `ahead` is a guess.
    """

    score: int
    tie: int
    row: FinalRow
    name: bytes
    shard: int
    number: int
    numbers: dict[int, int]
    ahead: tuple[int, ...] = ()
    is_guess: bool = False

    @property
    def is_named(self) -> bool:
        """Whether the row's own name orders it."""
        return not (self.ahead or self.is_guess)

    def is_tied_with(self, other: SortKey) -> bool:
        """Whether two rows have the same score and tie-break time."""
        return self.score == other.score and self.tie == other.tie


class RowOrder(NamedTuple):
    """The order of a board's rows, by its encoding of scores."""

    encoding: ScoreEncoding

    @property
    def leading_name(self) -> bytes:
        """A name that precedes all real ones. UTF-8 never contains 0xFF."""
        return b"" if self.encoding.low else b"\xff"

    def precedes(self, key: SortKey, other: SortKey) -> bool:
        """Whether a row is listed before another."""
        if key.shard == other.shard:
            return key.number < other.number
        if not key.is_tied_with(other):
            return (key[:2] < other[:2]) == self.encoding.low
        if key.ahead or other.ahead:
            second, first = sorted((key, other), key=_reliability)
            if (shards := len(first.ahead)) in second.numbers:
                is_second_ahead = second.numbers[shards] < first.ahead[second.shard % shards]
                return is_second_ahead == (second is key)
        if key.name == other.name:
            return key.shard < other.shard
        return (key.name < other.name) == self.encoding.low

    def first(self, keys: Collection[SortKey]) -> SortKey:
        """The next row to list, among the first remaining row of each shard.

        Guesses can contradict each other. They must not move a named row ahead of an erased one.
        """

        def better(key: SortKey, other: SortKey) -> SortKey:
            return key if self.precedes(key, other) else other

        erased = [key for key in keys if not key.is_named]
        if len(erased) in (0, len(keys)):
            return reduce(better, keys)
        named = reduce(better, (key for key in keys if key.is_named))
        return reduce(better, [key for key in erased if self.precedes(key, named)] or [named])

    def merged(self, shards: Iterable[Iterable[SortKey]]) -> Iterator[SortKey]:
        """The rows of all shards, best first."""
        heads: dict[int, SortKey] = {}
        remaining: dict[int, Iterator[SortKey]] = {}
        for keys in map(iter, shards):
            for key in islice(keys, 1):
                heads[key.shard], remaining[key.shard] = key, keys
        while heads:
            key = heads.pop(self.first(heads.values()).shard)
            yield key
            heads.update((each.shard, each) for each in islice(remaining[key.shard], 1))

    def may_follow(self, previous: SortKey, key: SortKey) -> bool:
        """Whether a row that is listed before another may really have a worse rank."""
        if previous.shard == key.shard or self.encoding.ties == "shared":
            return False
        is_usable = not previous.ahead or len(previous.ahead) in key.numbers
        return (previous.is_guess or not is_usable) and previous.is_tied_with(key)


def _reliability(key: SortKey) -> tuple[bool, bool, int]:
    return bool(key.ahead), not key.is_guess, key.shard


class Doubts:
    """Finds the uncertain ranks among the merged rows."""

    def __init__(self, order: RowOrder) -> None:
        self._order = order
        self._previous: dict[int, SortKey] = {}

    def add(self, key: SortKey) -> bool:
        """Add the next row; returns whether its real rank may be better."""
        self._previous.pop(key.shard, None)
        is_uncertain = any(self._order.may_follow(each, key) for each in self._previous.values())
        if not key.is_named:
            self._previous[key.shard] = key
        return is_uncertain
