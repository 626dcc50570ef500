"""Detects quotation marks that may be part of a value rather than CSV syntax.

Database dumps and scripts often join cells without quoting them. Read as CSV, a name that starts
with a quotation mark then loses it, or swallows every row up to the next one.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence

_NEEDS_QUOTES = re.compile(r'[",;\t]|^\s|\s$|^$')  # in the eyes of some spreadsheet


def joins_rows(lines: Sequence[str], delimiter: str, columns: int) -> bool:
    """Whether the lines of one CSV row start and end with a complete row of unquoted cells."""
    return len(lines) > 1 and all(lines[i].count(delimiter) + 1 >= columns for i in (0, -1))


def needlessly_quoted(line: str, values: Iterable[str]) -> str | None:
    """The first of the values that a tab-separated line encloses in quotes without a reason."""
    cells = line.rstrip("\r\n").split("\t")
    return next((v for v in values if f'"{v}"' in cells and not _NEEDS_QUOTES.search(v)), None)
