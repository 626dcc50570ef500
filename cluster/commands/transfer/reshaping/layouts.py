"""Gives every record a member, a score and a time, although the file has no column for each."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from functools import lru_cache
from pathlib import Path
from typing import NamedTuple

from cluster.tables.errors import InputError
from cluster.tables.fields import NAMES_SHOWN_MAX, Field
from cluster.tables.headers import COLUMNS_MAX
from cluster.tables.layout import Layout
from cluster.tables.periods import COMPACT_PERIOD, period_of
from cluster.tables.records import Record, Records
from cluster.tables.times import time_readings

_UNNAMED = re.compile(r"(Unnamed: \d+)?")  # as pandas saves its index
_GAP = re.compile(r"(n/?a|nan|-)?", re.IGNORECASE)  # as R, pandas and spreadsheets pivot
_DIGIT = re.compile(r"\d")


class Shape(NamedTuple):
    """The options `--columns`, `--member`, `--count-rows` and `--skip-member`, for one file."""

    columns: str | None
    member: str | None
    count_rows: bool
    skipped: tuple[str, ...]


class ShapedRecords(Records):
    """A file's records, with the values that its `Shape` supplies.

    With `columns`, each cell of a column that no field selects becomes a record. The column's
    header is its member or its time.
    """

    def __init__(
        self, path: Path, fields: Mapping[str, Field], layout: Layout, name: str, shape: Shape
    ) -> None:
        super().__init__(path, fields, layout, name)
        self.keeps_others = shape.columns is not None
        self.has_all_pages = False
        self._shape = shape
        self._ignored: dict[str, None] = {}
        self._has_cells = False

    def __iter__(self) -> Iterator[Record]:
        columns, member, count_rows, _ = self._shape
        has_rows = False
        for record in super().__iter__():
            if member is not None:
                self._check_member_is_no_column(member, record)
                record.values["member"] = member
            if count_rows:
                record.values["score"] = 1
            if columns:
                yield from self._cells_of(record)
            else:
                yield record
            has_rows = True
        if columns and has_rows:
            self._check_ignored_columns()

    def reopened(self) -> Records:
        """An independent reader of the same records."""
        return ShapedRecords(self.path, self.fields, self._layout, self.name, self._shape)

    def _check_member_is_no_column(self, member: str, record: Record) -> None:
        if not self._has_cells and (column := self.unread_column(member)):
            cause = f"--member gives all rows one member, but {column!r} is a column"
            raise InputError(f"{self.name}:{record.line}: {cause}; select it with --member-column")
        self._has_cells = True

    def _cells_of(self, record: Record) -> Iterator[Record]:
        field = "member" if self._shape.columns == "members" else "at"
        seen = set[str]()
        for text, cell in record.others:
            header = text.strip()
            if _UNNAMED.fullmatch(header):
                continue
            if field == "at" and not is_time(header):
                is_doubtful = _DIGIT.search(header) and header not in self._shape.skipped
                if is_doubtful and len(self._ignored) < NAMES_SHOWN_MAX:
                    self._ignored[header] = None
                continue
            if header in seen:
                raise InputError(f"{self.name}: duplicate column {header!r:.60}")
            seen.add(header)
            self._has_cells = True
            values = record.values | {field: header}
            if cell is not None and not _GAP.fullmatch(str(cell).strip()):
                values["score"] = cell
            yield Record(record.line, values, values, (), {field: "header", "score": header[:60]})

    def _check_ignored_columns(self) -> None:
        """A header with a digit may be a date that is misspelled, or lacks its year."""
        if not self._has_cells:
            names = ", ".join(repr(name[:40]) for name in [*self.unread][:NAMES_SHOWN_MAX])
            cause = f"no header is a date with a year: {names}" if names else "has no other column"
            raise InputError(f"{self.name}: --columns {self._shape.columns}: {cause}")
        if self._ignored:
            names = ", ".join(repr(name[:40]) for name in self._ignored)
            remedy = "correct them, or leave each out with --skip-member"
            message = f"{self.name}: these headers are not dates: {names}; {remedy}"
            raise InputError(message, ["--skip-member HEADER"])


@lru_cache(COLUMNS_MAX)
def is_time(text: str) -> bool:
    """Whether a text is a date, a time or a period in some reading."""
    try:
        return bool(COMPACT_PERIOD.fullmatch(text) or period_of(text) or time_readings(text))
    except ValueError:
        return False
