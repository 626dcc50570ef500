"""Checks the merged order of standings that version 0.3 or earlier certified shard by shard.

Their hashes cover only the order within each shard.

The header names neither the board's direction nor its tie rule, so each row eliminates the
orderings that it contradicts. The header also lacks the resolution of tie-break times: equal scores
in member order are always accepted.
"""

from __future__ import annotations

from itertools import product
from typing import NamedTuple

from agent.crdt.total import NEVER_MS
from agent.finals.export_lines import RowLine


class _Ordering(NamedTuple):
    low: bool
    ties: str

    def allows(self, above: RowLine, below: RowLine) -> bool:
        if above.score != below.score:
            return (above.score < below.score) == self.low
        shared = self.ties == "shared"
        if (above.rank == below.rank) != shared:
            return False
        if above.shard == below.shard:
            return True  # hashed, and possibly certified before the board's `ties` changed
        if not above.member or not below.member or (above.member < below.member) == self.low:
            return True
        gap_ms = _reached_ms(below) - _reached_ms(above)
        return not shared and (gap_ms > 0 if self.ties == "first" else gap_ms < 0)


class MergedOrder:
    """The orderings that explain all rows so far."""

    def __init__(self) -> None:
        rules = product((False, True), ("first", "last", "shared"))
        self._orderings = [_Ordering(*rule) for rule in rules]
        self._previous: RowLine | None = None
        self._previous_in_shard: dict[object, RowLine] = {}

    def add(self, row: RowLine) -> None:
        """Add the next row; ValueError if no ordering remains."""
        for above in (self._previous, self._previous_in_shard.get(row.shard)):
            if above is not None:
                self._orderings = [each for each in self._orderings if each.allows(above, row)]
        if not self._orderings:
            raise ValueError("the rows up to here are not in rank order")
        self._previous = self._previous_in_shard[row.shard] = row


def _reached_ms(row: RowLine) -> int:
    return NEVER_MS if row.reached_ms is None else row.reached_ms
