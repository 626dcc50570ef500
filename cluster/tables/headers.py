"""Finds the header among a file's first rows, and the column of each field in it."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from itertools import islice, zip_longest
from typing import Any, NamedTuple

from cluster.tables.errors import InputError, MissingColumnError
from cluster.tables.fields import NAMES_SHOWN_MAX, Field, missing_fields, not_among

HEADER_LINES_MAX = 50
COLUMNS_MAX = 2**14  # as in Excel
ROWS_SHOWN = 3
NUMBER = re.compile(r"\s*[+-]?\d[\d.,: ]*")
_EXPORT_HEADERS = (
    {"rank", "member", "reached_at"},
    {"date", "member", "scored_at"},
    {"member", "tier", "source", "since"},
)


class Candidate(NamedTuple):
    """A row that may be the header. A CSV line is one candidate per delimiter."""

    line: int
    cells: list[str]
    delimiter: str = ""


class Header:
    """The `names` of the columns, as found on `line`, and the `indexes` of the fields among them.

    `named` is the number of columns up to the last that has a name. `read` has the fields that are
    not hints, by index. `is_export` is whether the names are those of Tallyring's exports.
    """

    def __init__(self, fields: Mapping[str, Field], names: list[str], line: int) -> None:
        self.names, self.line = names, line
        self.named = max((index + 1 for index, name in enumerate(names) if name.strip()), default=0)
        self.is_export = any(export.issubset(names) for export in _EXPORT_HEADERS)
        self.indexes: dict[str, int] = {}
        self.read: list[tuple[int, Field]] = []
        for name, field in fields.items():
            matches = field.matches(names)
            if matches:
                self.indexes[name] = matches[0]
            if matches and not field.is_hint:
                if len(matches) > 1:
                    raise InputError(f"duplicate column {names[matches[0]]!r}", line=line)
                self.read.append((matches[0], field))


def find_header(fields: Mapping[str, Field], candidates: Iterable[Candidate]) -> Candidate:
    """Consume candidates until one has all required columns, or else report the closest."""
    rejected = []
    for candidate in candidates:
        if not missing_fields(fields, candidate.cells):
            return candidate
        rejected.append(candidate)

    def distance(row: Candidate) -> tuple[int, int, int]:
        return len(missing_fields(fields, row.cells)), -sum(map(bool, row.cells)), row.line

    line, cells, delimiter = min(rejected, key=distance, default=Candidate(1, []))
    below = [r.cells for r in rejected if r.line > line and r.delimiter == delimiter and r.cells]
    raise no_header(fields, [cells, *below], line)


def no_header(fields: Mapping[str, Field], rows: list[list[Any]], line: int) -> MissingColumnError:
    """The error for rows of which the first lacks a field, and so may not be a header at all."""
    names = [str(cell).strip() for cell in rows[0] if cell != ""]
    cause = f"no column {not_among(fields, names)}"
    if any(map(NUMBER.fullmatch, names)):  # then the line is more likely a row
        columns = zip_longest(*rows[:ROWS_SHOWN], fillvalue="")
        for number, cells in enumerate(islice(columns, NAMES_SHOWN_MAX), 1):
            cause += f"; column {number} starts with {', '.join(f'{c!r:.40}' for c in cells)}"
    remedy = "if this line is a row, name all columns in order with --header"
    return MissingColumnError(f"{cause}; {remedy}", names, line=line)
