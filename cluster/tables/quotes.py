"""Rejects quotation marks that may be part of a value rather than CSV syntax.

Database dumps and scripts often join cells without quoting them. Read as CSV, a name that starts
with a quotation mark then loses it, or swallows every row up to the next one.
"""

from __future__ import annotations

import re

from cluster.tables.errors import undecided
from cluster.tables.headers import Header

QUOTES = ("--quotes literal", "--quotes csv")
_DIGIT = re.compile(r"\d")
_NEEDS_QUOTES = re.compile(r'[",;\t]|^\s|\s$|^$')  # in the eyes of some spreadsheet


def check_quotes(
    line: int, texts: list[str], cells: list[str], header: Header, delimiter: str, is_quoted: bool
) -> None:
    """Check the row that was parsed from `texts`. A file that `is_quoted` quotes without need."""
    if _joins_rows(texts, cells, header, delimiter):
        cause = f"quotes join {len(texts):,} lines that look like separate rows"
        raise undecided(cause, QUOTES, line)
    if delimiter == "\t" and not is_quoted:
        written = texts[0].rstrip("\r\n").split("\t")
        for value in (cells[index] for index, _ in header.read if index < len(cells)):
            if f'"{value}"' in written and not _NEEDS_QUOTES.search(value):
                cause = f"the quotes around {value!r:.60} may be part of the value"
                raise undecided(cause, QUOTES, line)


def _joins_rows(lines: list[str], cells: list[str], header: Header, delimiter: str) -> bool:
    """Whether the lines of one CSV row are also plausible as rows of unquoted cells."""
    width = min(header.named, len(cells))
    if len(lines) == 1 or any(lines[i].count(delimiter) + 1 < width for i in (0, -1)):
        return False
    number_at = min((index for index, field in header.read if field.is_number), default=None)
    later = (cell for line in lines[1:] for cell in line.split(delimiter)[number_at:])
    if number_at is not None and not any(map(_DIGIT.search, later)):
        return False
    # In prose a space follows each comma, unlike between this file's cells.
    quoted = "".join(cell for cell in cells if "\n" in cell or "\r" in cell)
    is_prose = not re.search(rf"{re.escape(delimiter)}(?! )", quoted)
    return not is_prose or f'{delimiter} "' in lines[0] or f'"{delimiter} ' in lines[-1]
