"""Adds up a file's rows while it is read, and compares single rows with the sums."""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import NamedTuple

from cluster.commands.transfer.reshaping.total_labels import is_everyone, is_total_label

UNLABELLED_ROWS_MIN = 5  # in shorter files, such as 1, 2, 3, a matching sum is often chance
DISPLAY_ROUNDING = 0.01
_EXACT = 1e-12


class SummedRow(NamedTuple):
    """A row that may be the total of the others."""

    numbers: Sequence[float]
    member: str
    line: int


class ColumnSums:
    """The sum of each score column over the rows so far."""

    def __init__(self, columns: int) -> None:
        self._sums = [0.0] * columns
        self.rows = 0
        self._first: SummedRow | None = None
        self._largest: SummedRow | None = None

    def add(self, numbers: Sequence[float], member: str = "", line: int = 0) -> None:
        """Include a row."""
        if any(numbers):
            self.rows += 1
            self._sums = [sum(pair) for pair in zip(self._sums, numbers, strict=True)]
            if self._largest is None or abs(numbers[0]) > abs(self._largest.numbers[0]):
                self._largest = SummedRow(numbers, member, line)
                self._first = self._first or self._largest

    def match(self, member: str, numbers: Sequence[float | None]) -> bool:
        """Whether a further row looks like these sums. None is an empty or unreadable cell."""
        return _is_total(member, numbers, self._sums, self.rows >= UNLABELLED_ROWS_MIN)

    def equals(self, numbers: Sequence[float | None]) -> bool:
        """Whether a further row has exactly these sums, of at least two rows."""
        return self.rows > 1 and _are_equal(numbers, self._sums)

    def included_total(self) -> SummedRow | None:
        """The first or the largest row, if it looks like the sums of the others."""
        for row in self._first, self._largest:
            if row is not None:
                others = [total - n for total, n in zip(self._sums, row.numbers, strict=True)]
                if _is_total(row.member, row.numbers, others, self.rows > UNLABELLED_ROWS_MIN):
                    return row
        return None


def _is_total(
    member: str, numbers: Sequence[float | None], sums: Sequence[float], may_lack_label: bool
) -> bool:
    if member and not (is_total_label(member) or is_everyone(member)):
        return may_lack_label and _are_equal(numbers, sums)
    pairs = zip(numbers, sums, strict=True)
    return any(n and math.isclose(n, total, rel_tol=DISPLAY_ROUNDING) for n, total in pairs)


def _are_equal(numbers: Sequence[float | None], sums: Sequence[float]) -> bool:
    pairs = zip(numbers, sums, strict=True)
    return any(numbers) and all(
        n is None or math.isclose(n, total, rel_tol=_EXACT) for n, total in pairs
    )
