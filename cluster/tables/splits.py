"""Detects values that an unquoted delimiter may have split, such as `1,200` and `Lee, Ann`."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection, Sequence

from cluster.tables.errors import LayoutError

UNEVEN_ROWS = ("--uneven-rows",)
_SPLIT_NUMBER = re.compile(r" *[+-]?\d[\d.]*,\d{1,3}(\.\d+)? *")


def splits_text(cells: Sequence[str]) -> bool:
    """Whether a delimiter is followed by a space, as in `Lee, Ann`, unlike those of the header."""
    return any(cell.startswith(" ") and cell.strip() for cell in cells[1:])


class SplitValues:
    """Finds rows that are longer than others, and may be so because a value was split.

    Of the `named` columns, `numbers` and `texts` are the indexes of those that are imported.
    """

    def __init__(
        self, delimiter: str, named: int, numbers: Collection[int], texts: Collection[int]
    ) -> None:
        self._delimiter, self._named, self._numbers = delimiter, named, numbers
        self._columns = [*numbers, *texts]
        self._widths = Counter[int]()
        self._suspect = 0, 0, ""  # width, line and value
        self._padded: LayoutError | None = None

    def add(self, line: int, text: str, cells: Sequence[str], *, is_padded: bool) -> None:
        """Include a row and its source `text`. A padded row has extra, empty cells."""
        self._widths[len(cells)] += 1
        if is_padded and (self._padded is None or splits_text(cells)):
            cause = f"expected {self._named} columns, found {len(cells)}"
            remedy = f"quote values that contain {self._delimiter!r}, or else pass --uneven-rows"
            self._padded = LayoutError(f"{cause}; {remedy}", line, answers=UNEVEN_ROWS)
            if splits_text(cells):
                raise self._padded
        width = min(len(cells), self._named)
        for index in self._columns:
            if width > max(self._suspect[0], index + 1):
                pair = cells[index : index + 2]
                value = self._delimiter.join(pair)
                is_number = index in self._numbers
                is_one = _SPLIT_NUMBER.fullmatch(value) if is_number else splits_text(pair)
                if is_one and value in text:  # otherwise one of the cells is quoted
                    self._suspect = width, line, value

    def check(self) -> None:
        """Raise LayoutError for a doubt. Padding is none if several rows all have the same."""
        if self._padded and (len(self._widths) > 1 or self._widths.total() == 1):
            raise self._padded
        width, line, value = self._suspect
        if width > min(self._widths, default=0):
            cause = f"{value!r:.60} may be one value or two, because other rows are shorter"
            remedy = "quote it if it is one value, or else pass --uneven-rows"
            raise LayoutError(f"{cause}; {remedy}", line, answers=UNEVEN_ROWS)
