"""Detects values that an unquoted delimiter may have split, such as `1,200` and `Lee, Ann`."""

from __future__ import annotations

import re
from collections.abc import Collection, Sequence

_SPLIT_NUMBER = re.compile(r" *[+-]?\d[\d.]*,\d{1,3}(\.\d+)? *")


def splits_text(cells: Sequence[str]) -> bool:
    """Whether a delimiter is followed by a space, as in `Lee, Ann`, unlike those of the header."""
    return any(cell.startswith(" ") and cell.strip() for cell in cells[1:])


class SplitValues:
    """Finds a row that is longer than others, and in which two cells also read as one value.

    `numbers` and `texts` are the indexes of the columns that are imported.
    """

    def __init__(self, delimiter: str, numbers: Collection[int], texts: Collection[int]) -> None:
        self._delimiter = delimiter
        self._numbers = numbers
        self._columns = [*numbers, *texts]
        self._widths: set[int] = set()
        self._suspect = 0, 0, ""  # width, line and value

    def add(self, line: int, text: str, cells: Sequence[str]) -> None:
        """Include a row; `text` is its source."""
        self._widths.add(len(cells))
        for index in self._columns:
            if len(cells) > max(self._suspect[0], index + 1):
                pair = cells[index : index + 2]
                value = self._delimiter.join(pair)
                is_number = index in self._numbers
                is_one = _SPLIT_NUMBER.fullmatch(value) if is_number else splits_text(pair)
                if is_one and value in text:  # otherwise one of the cells is quoted
                    self._suspect = len(cells), line, value

    def doubt(self) -> tuple[int, str] | None:
        """The line and the message, once all rows are added."""
        width, line, value = self._suspect
        if width <= min(self._widths, default=0):
            return None
        cause = f"{value!r:.60} may be one value or two, because other rows are shorter"
        return line, f"{cause}; quote it if it is one value, or else pass --uneven-rows"
