"""The order in which the certified rows of several shards are merged.

Names break the remaining ties, and an erased row has none. It keeps its position in its shard: it
sorts directly after the named row that precedes it in the same tie, or else leads the tie. Pages,
exports and lookups all use this rule, so they agree on every rank.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple, TypeAlias

from agent.boards.final_rewards import Group

if TYPE_CHECKING:  # it loads all scoring rules, which `tallyring final verify` does not need
    from agent.boards.score_encoding import ScoreEncoding

SortKey: TypeAlias = tuple[int, int, bytes]
"""Score, tie-break time and name. The least is the best where lower scores are better."""


class RowOrder(NamedTuple):
    """The order of a board's rows, by its encoding of scores."""

    encoding: ScoreEncoding

    def key(
        self,
        score: int,
        reached_ms: int | None,
        member: bytes | None,
        previous: SortKey | None = None,
    ) -> SortKey:
        """The sort key of a row. An erased one needs that of the `previous` row in its shard."""
        tie = self.encoding.composite(0, reached_ms or 0)
        if member is not None:
            return score, tie, member
        if previous is not None and previous[:2] == (score, tie):
            return previous
        return score, tie, b"" if self.encoding.low else b"\xff"  # UTF-8 never contains 0xFF

    def outranks(self, key: SortKey, other: SortKey) -> bool:
        """Whether a row has a better rank than another. Rows that share a rank do not."""
        if self.encoding.ties == "shared" and key[0] == other[0]:
            return False
        return key < other if self.encoding.low else key > other

    def rank(self, before: tuple[int, int] | None, score: int, number: int) -> int:
        """The rank of row `number`, counted from 0, behind one with this (score, rank)."""
        tied = self.encoding.ties == "shared" and before is not None and before[0] == score
        return before[1] if before is not None and tied else number + 1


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
