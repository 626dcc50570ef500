"""Detects quotation marks that may be part of a value rather than CSV syntax.

Database dumps and scripts often join cells without quoting them. Read as CSV, a name that starts
with a quotation mark then loses it, or swallows every row up to the next one.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence

_DIGIT = re.compile(r"\d")
_NEEDS_QUOTES = re.compile(r'[",;\t]|^\s|\s$|^$')  # in the eyes of some spreadsheet


def joins_rows(
    lines: Sequence[str], cells: Sequence[str], delimiter: str, columns: int, number_at: int | None
) -> bool:
    """Whether the lines of one CSV row are also plausible as rows of unquoted cells.

    Args:
        number_at: the first column that must hold a number, if any.
    """
    if len(lines) == 1 or any(lines[i].count(delimiter) + 1 < columns for i in (0, -1)):
        return False
    later = (cell for line in lines[1:] for cell in line.split(delimiter)[number_at:])
    if number_at is not None and not any(map(_DIGIT.search, later)):
        return False
    # In prose a space follows each comma, unlike between this file's cells.
    quoted = "".join(cell for cell in cells if "\n" in cell or "\r" in cell)
    is_prose = not re.search(rf"{re.escape(delimiter)}(?! )", quoted)
    return not is_prose or f'{delimiter} "' in lines[0] or f'"{delimiter} ' in lines[-1]


def needlessly_quoted(line: str, values: Iterable[str]) -> str | None:
    """The first of the values that a tab-separated line encloses in quotes without a reason."""
    cells = line.rstrip("\r\n").split("\t")
    return next((v for v in values if f'"{v}"' in cells and not _NEEDS_QUOTES.search(v)), None)
