"""Recognizes a row of totals, such as the last one of a spreadsheet."""

from __future__ import annotations

import math
import re
from collections.abc import Sequence
from typing import NamedTuple

UNLABELLED_ROWS_MIN = 5  # in shorter files, such as 1, 2, 3, a matching sum is often chance
FIRST_ROW_ROWS_MIN = 2  # a first row causes only a warning, and is often called "all" or "World"
_DISPLAY_ROUNDING = 0.01
_LABEL = re.compile(
    r"\b((sub|grand)?tota(l|ls|le|li|lt|al|ux)|sum|sum(m|me|ma|a)|som(a|me|ma)?|gesamt\w*"
    r"|insgesamt|ergebnis|overall|razem|celkem|toplam|összesen|yhteensä|итого?|всего|разом"
    r"|合計|合计|総計|总计|總計|합계|총계)\b",
    re.IGNORECASE,
)


def is_total_label(member: str) -> bool:
    """Whether the text contains a word for "total" in a common language."""
    return _LABEL.search(member) is not None


class SummedRow(NamedTuple):
    """A row that may be the total of the others."""

    numbers: Sequence[float]
    member: str
    line: int


class ColumnSums:
    """The sum of each score column over the rows so far."""

    def __init__(self, columns: int) -> None:
        self._sums = [0.0] * columns
        self._rows = 0
        self._first: SummedRow | None = None
        self._largest: SummedRow | None = None

    def add(self, numbers: Sequence[float], member: str = "", line: int = 0) -> None:
        """Include a row."""
        if any(numbers):
            self._rows += 1
            self._sums = [sum(pair) for pair in zip(self._sums, numbers, strict=True)]
            if self._largest is None or abs(numbers[0]) > abs(self._largest.numbers[0]):
                self._largest = SummedRow(numbers, member, line)
                self._first = self._first or self._largest

    def match(self, member: str, numbers: Sequence[float | None]) -> bool:
        """Whether a further row looks like these sums. None is an empty or unreadable cell."""
        return _is_total(member, numbers, self._sums, self._rows >= UNLABELLED_ROWS_MIN)

    def included_total(self) -> SummedRow | None:
        """The first or the largest row, if it looks like the sums of the others."""
        for row, rows_min in (
            (self._first, FIRST_ROW_ROWS_MIN),
            (self._largest, UNLABELLED_ROWS_MIN),
        ):
            if row is not None:
                others = [total - n for total, n in zip(self._sums, row.numbers, strict=True)]
                if _is_total(row.member, row.numbers, others, self._rows > rows_min):
                    return row
        return None


def _is_total(
    member: str, numbers: Sequence[float | None], sums: Sequence[float], may_lack_label: bool
) -> bool:
    pairs = [(total, n) for total, n in zip(sums, numbers, strict=True) if n is not None]
    if not member or is_total_label(member):
        return any(n and math.isclose(n, total, rel_tol=_DISPLAY_ROUNDING) for total, n in pairs)
    return (
        may_lack_label
        and any(number for _, number in pairs)
        and all(math.isclose(number, total, rel_tol=1e-12) for total, number in pairs)
    )
