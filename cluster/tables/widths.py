"""Rejects CSV rows whose number of cells casts doubt on their values.

An unquoted delimiter, as in `1,200` and `Lee, Ann`, makes a row longer than others. A footer or a
truncated file makes one shorter.
"""

from __future__ import annotations

import re
from collections import Counter

from cluster.tables.errors import InputError
from cluster.tables.headers import COLUMNS_MAX, Header
from cluster.tables.layout import Layout

_SPLIT_NUMBER = re.compile(r" *[+-]?\d[\d.]*,\d{1,3}(\.\d+)? *")


class RowWidths:
    """Checks each row in `add`. Doubts that depend on the other rows are raised by `check`."""

    def __init__(self, header: Header, delimiter: str, layout: Layout) -> None:
        self._header, self._delimiter, self._layout = header, delimiter, layout
        required = [(index + 1, field) for index, field in header.read if field.required]
        self._width_min = max((end for end, _ in required), default=0)
        # The cells from this index on may be empty.
        self._filled = max((end for end, field in required if not field.nulls), default=0)
        self._numbers = {index for index, field in header.read if field.is_number}
        self._widths = Counter[int]()
        self._padded: InputError | None = None
        self._split: InputError | None = None
        self._split_width = 0

    def add(self, line: int, text: str, cells: list[str]) -> None:
        """Include a row and its source `text`."""
        width, named = len(cells), self._header.named
        if width > COLUMNS_MAX:
            raise InputError(f"{width:,} columns exceed the limit of {COLUMNS_MAX:,}", line=line)
        if width < self._width_min or "".join(cells[named:]).strip():
            raise InputError(self._mismatch(width), line=line)
        if self._layout.uneven_rows:
            return
        self._widths[width] += 1
        if width < named:
            if _splits_text(cells) or self._delimiter == " ":  # any cell may be the missing one
                raise _uneven(f"{self._mismatch(width)}; remove the line if it is not a row", line)
            if not (text.endswith(("\n", "\r")) or self._layout.incomplete):
                cause = f"the last row has {width} of {named} columns; the file may be truncated"
                remedy = "save it again, or pass --incomplete"
                raise InputError(f"{cause}; {remedy}", ["--incomplete"], line=line)
        if width > len(self._header.names) and "".join(cells[self._filled :]).strip():
            if _splits_text(cells):
                raise _uneven(self._mismatch(width), line)
            self._padded = self._padded or _uneven(self._mismatch(width), line)
        if min(width, named) > self._split_width:
            self._find_split(line, text, cells[:named])

    def check(self) -> None:
        """Raise InputError for a doubt. Extra empty cells are none if several rows all agree."""
        if self._padded and (len(self._widths) > 1 or self._widths.total() == 1):
            raise self._padded
        if self._split and self._split_width > min(self._widths):
            raise self._split

    def _find_split(self, line: int, text: str, cells: list[str]) -> None:
        """Remember a selected cell that may form one value with the next."""
        for index in self._header.indexes.values():
            pair = cells[index : index + 2]
            value = self._delimiter.join(pair)
            is_one = (
                _SPLIT_NUMBER.fullmatch(value) if index in self._numbers else _splits_text(pair)
            )
            if is_one and len(pair) == 2 and value in text:  # otherwise one of the cells is quoted
                cause = f"{value!r:.60} may be one value or two, because other rows are shorter"
                self._split = _uneven(f"{cause}; quote it if it is one value", line)
                self._split_width = len(cells)

    def _mismatch(self, width: int) -> str:
        cause = f"expected {self._header.named} columns, found {width}"
        if width < self._header.named:
            return cause
        return f"{cause}; quote values that contain {self._delimiter!r}, or name every column"


def _splits_text(cells: list[str]) -> bool:
    """Whether a delimiter is followed by a space, as in `Lee, Ann`, unlike those of the header."""
    return any(cell.startswith(" ") and cell.strip() for cell in cells[1:])


def _uneven(message: str, line: int) -> InputError:
    return InputError(f"{message}, or else pass --uneven-rows", ["--uneven-rows"], line=line)
