"""Names the cells of rows that have no keys: CSV lines and JSON arrays."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any

from cluster.tables.errors import LayoutError
from cluster.tables.fields import Field, not_among

NUMBER = re.compile(r"\s*[+-]?\d[\d.,: ]*")


def no_header(missing: Sequence[Field], cells: Sequence[str], line: int) -> LayoutError:
    """The error for the likeliest header, which lacks a field and may be the first row instead."""
    remedy = "if this line is a row, name all columns in order with --header"
    return LayoutError(f"no column {not_among(missing, cells)}; {remedy}", line, cells)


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
        if missing := [f for f in self._fields if f.required and not f.matches(names)]:
            raise no_header(missing, names, line)
        for field in self._fields:
            if len(matches := field.matches(names)) > 1 and not field.is_hint:
                raise LayoutError(f"duplicate column {names[matches[0]]!r}", line)
        self._is_checked = True
