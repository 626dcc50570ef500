"""Merges slices of several sorted sets into the order that a single set would have."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence

import msgspec

Row = tuple[int, bytes, int]
"""Composite, member and shard."""


class Slice(msgspec.Struct):
    """Consecutive rows of one set, best first.

    first: the position of the first row. better: how many rows have a better composite than it.
    """

    first: int
    better: int
    rows: list[Row]


class Merged:
    """The rows of slices that were all read from the top, or all around the same anchor.

    Row `i` has the position `first + i`, provided that every slice extends that far or to the end
    of its set.
    """

    def __init__(self, slices: Sequence[Slice], *, low: bool) -> None:
        self._slices, self._low = slices, low
        self._ascending: list[Row] = []
        self.first = 0
        for each in slices:
            self._ascending += each.rows
            self.first += each.first
        self._ascending.sort()
        self.rows = self._ascending if low else self._ascending[::-1]

    def locate(self, composite: int, member: bytes) -> tuple[int, int]:
        """The index range of a row; empty if it does not exist."""
        start = bisect_left(self._ascending, (composite, member))
        end = bisect_left(self._ascending, (composite, member + b"\0"), start)
        return (start, end) if self._low else (len(self.rows) - end, len(self.rows) - start)

    def ranks(self, start: int, end: int, *, shared: bool) -> Sequence[int]:
        """The ranks of `rows[start:end]`."""
        rows, position = self.rows[start:end], self.first + start + 1
        if not shared or not rows:
            return range(position, position + len(rows))
        ranks = [self._count_better(rows[0][0]) + 1]
        for index in range(1, len(rows)):
            ranks.append(ranks[-1] if rows[index][0] == rows[index - 1][0] else position + index)
        return ranks

    def _count_better(self, composite: int) -> int:
        sign, count = 1 if self._low else -1, 0
        for first, better, rows in map(msgspec.structs.astuple, self._slices):
            if rows and rows[0][0] == composite:
                count += better
            else:
                count += first + bisect_left(rows, sign * composite, key=lambda row: sign * row[0])
        return count
