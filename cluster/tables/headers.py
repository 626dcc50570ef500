"""Names the cells of rows that have no keys: CSV lines and JSON arrays."""

from __future__ import annotations

import re
import shlex
from collections.abc import Sequence
from typing import Any

from cluster.tables.errors import LayoutError
from cluster.tables.fields import NAMES_SHOWN_MAX, Field, not_among

NUMBER = re.compile(r"\s*[+-]?\d[\d.,: ]*")


def no_header(required: Sequence[Field], cells: Sequence[str]) -> str:
    """The error for the likeliest header, which lacks a field and may be the first row instead."""
    missing = [field for field in required if not field.matches(cells)]
    field, cells = missing[0], cells[:NAMES_SHOWN_MAX]
    cause = f"no column {not_among(missing, cells)}"
    is_number = [NUMBER.fullmatch(cell) is not None for cell in cells]
    if not any(is_number) and (missing != required or len(cells) < len(required)):
        return cause
    remedy = "name all columns in order with --header"
    if len(cells) == len(required) == 2:
        is_reversed = required[1].is_number and is_number == [True, False]
        names = ",".join(each.headers[0] for each in required[:: -1 if is_reversed else 1])
        remedy = f"name the columns in order, as in --header {shlex.quote(names)}"
    if not any(is_number):
        return f"{cause}; if this line is a row, {remedy}"
    option = f" (if it is the header, pass {field.option})" if field.option else ""
    return f"no column {field.headers[0]!r}, and this line looks like a row; {remedy}{option}"


class ArrayHeader:
    """The column names of JSON arrays: `names`, or else the first array."""

    def __init__(self, fields: Sequence[Field], names: list[str] | None) -> None:
        self._fields, self._names = fields, names
        self._is_checked = False

    def row(self, cells: list[Any], line: int) -> dict[str, Any] | None:
        """The cells by name; None for an empty row or the header. Raises LayoutError."""
        if not cells:
            return None
        texts = [*map(str, cells)]
        names = self._names = self._names or texts
        if not self._is_checked:
            self._check(names, line)
        if len(cells) > len(names):
            cause = f"expected {len(names)} columns, found {len(cells)}; name every column"
            raise LayoutError(cause, line)
        return None if texts == names else dict(zip(names, cells, strict=False))

    def _check(self, names: list[str], line: int) -> None:
        for field in self._fields:
            matches = field.matches(names)
            if field.required and not matches:
                required = [each for each in self._fields if each.required]
                raise LayoutError(no_header(required, names), line, names)
            if len(matches) > 1 and not field.is_hint:
                raise LayoutError(f"duplicate column {names[matches[0]]!r}", line)
        self._is_checked = True
