"""The order in which the certified rows of several shards are merged.

Names break the remaining ties. A row whose name was removed is ordered by its recorded position
instead: how many rows of each shard precede it (agent/boards/tie_positions.py). Both give the same
order, so it does not matter which shards have already removed a name.

Without either, the order is a guess: the row directly follows the tied row before it in its shard,
or else leads the tie. `Doubts` finds the ranks that depend on a guess.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from dataclasses import replace
from functools import reduce
from itertools import islice
from typing import TYPE_CHECKING, NamedTuple

from agent.boards.final_rewards import Group

if TYPE_CHECKING:  # it loads all scoring rules, which `tallyring final verify` does not need
    from agent.boards.score_encoding import ScoreEncoding


class SortKey(NamedTuple):
    """What orders one row. It can contain an erased name, so it must never reach a client.

    number: of the row in its shard, from 0.
    numbers: by shard count, its number now and before each split.
    ahead: its recorded position, by shard at that time; empty if `name` orders it.
    is_guess: whether `name` or `ahead` is a guess.
    """

    score: int
    tie: int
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

    def strict(self) -> RowOrder:
        """The same order, in which no rows share a rank."""
        is_shared = self.encoding.ties == "shared"
        return RowOrder(replace(self.encoding, ties="member")) if is_shared else self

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

    def outranks(self, key: SortKey, other: SortKey) -> bool:
        """Whether a row has a better rank than another. Rows that share a rank do not."""
        if self.encoding.ties == "shared" and key.score == other.score:
            return False
        return self.precedes(key, other)

    def may_follow(self, previous: SortKey, key: SortKey) -> bool:
        """Whether a row that is listed before another may really have a worse rank."""
        if previous.shard == key.shard or self.encoding.ties == "shared":
            return False
        is_usable = not previous.ahead or len(previous.ahead) in key.numbers
        return (previous.is_guess or not is_usable) and previous.is_tied_with(key)

    def rank(self, before: tuple[int, int] | None, score: int, number: int) -> int:
        """The rank of row `number`, counted from 0, behind one with this (score, rank)."""
        tied = self.encoding.ties == "shared" and before is not None and before[0] == score
        return before[1] if before is not None and tied else number + 1


def _reliability(key: SortKey) -> tuple[bool, bool, int]:
    return bool(key.ahead), not key.is_guess, key.shard


class Doubts:
    """Finds the uncertain ranks among consecutive merged rows.

    Args:
        previous: the last row of each shard before the first one that is added.
    """

    def __init__(self, order: RowOrder, previous: Iterable[SortKey] = ()) -> None:
        self._order = order
        self._previous = {key.shard: key for key in previous}

    def add(self, key: SortKey) -> bool:
        """Add the next row; returns whether its real rank may be better."""
        self._previous.pop(key.shard, None)
        is_uncertain = any(self._order.may_follow(each, key) for each in self._previous.values())
        if not key.is_named:
            self._previous[key.shard] = key
        return is_uncertain


class GroupRanks:
    """Derives ranks within groups from the rows of a whole list, in order."""

    def __init__(self) -> None:
        self._groups: dict[Group, tuple[int, int, int]] = {}

    def resume(self, group: Group, rows: int, rank: int, outranking: int) -> None:
        """Start after the first `rows` of a group, of which `outranking` are better than `rank`."""
        self._groups[group] = rows, rank, outranking + 1

    def add(self, group: Group, rank: int) -> int:
        """Count the next row of a group, given its overall rank; returns its rank in the group.

        Rows that share an overall rank also share one in their group.
        """
        size, last_rank, group_rank = self._groups.get(group, (0, 0, 0))
        group_rank = group_rank if rank == last_rank else size + 1
        self._groups[group] = size + 1, rank, group_rank
        return group_rank

    def sizes(self) -> dict[Group, int]:
        """The number of rows of each group so far."""
        return {group: size for group, (size, _, _) in self._groups.items()}
