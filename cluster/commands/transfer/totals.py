"""Recognizes the row of totals with which a spreadsheet ends."""

from __future__ import annotations

import math
import re
from collections.abc import Sequence

UNLABELLED_ROWS_MIN = 5  # in shorter files, such as 1, 2, 3, a matching sum is often chance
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


class ColumnSums:
    """The sum of each score column over the rows so far."""

    def __init__(self, columns: int) -> None:
        self._sums = [0.0] * columns
        self._rows = 0

    def add(self, numbers: Sequence[float]) -> None:
        """Include a row."""
        if any(numbers):
            self._rows += 1
            self._sums = [sum(pair) for pair in zip(self._sums, numbers, strict=True)]

    def match(self, member: str, numbers: Sequence[float | None]) -> bool:
        """Whether a further row looks like these sums. None is an empty or unreadable cell."""
        pairs = [pair for pair in zip(self._sums, numbers, strict=True) if pair[1] is not None]
        if not member or is_total_label(member):
            return any(
                n and math.isclose(n, total, rel_tol=_DISPLAY_ROUNDING) for total, n in pairs
            )
        return (
            self._rows >= UNLABELLED_ROWS_MIN
            and any(number for _, number in pairs)
            and all(math.isclose(number or 0, total, rel_tol=1e-12) for total, number in pairs)
        )
