"""Streams the records of a file in any format, with the values of the selected columns."""

from __future__ import annotations

import re
import sys
import zlib
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, nullcontext
from itertools import islice
from pathlib import Path
from shutil import copyfileobj
from tempfile import TemporaryDirectory
from types import MappingProxyType
from typing import Any, NamedTuple

from cluster.tables import workbook
from cluster.tables.csv_rows import CsvRows
from cluster.tables.errors import InputError
from cluster.tables.fields import Field, missing_fields
from cluster.tables.headers import COLUMNS_MAX, HEADER_LINES_MAX, Header
from cluster.tables.json_rows import JsonRows
from cluster.tables.layout import Layout
from cluster.tables.lines import ROW_CHARS_MAX, Lines
from cluster.tables.pages import Origin, Pages, add_pages

NULLS = ("NULL", "\\N")  # as databases write them
_HEADER_CHARS_MAX = 100
_JSON_SUFFIXES = {".json", ".jsonl", ".ndjson"}
_STRING = r'"(?:[^"\\\n]|\\.)*+"'
# A name may start with a tag such as `["X"]`, so what follows an array of one string decides.
_JSON_ARRAY = re.compile(
    rf"(?=\[)(\[\s*{_STRING}\s*\]\s*)*+"
    rf'($|\[\s*([{{\]]|\[\s*["\d]|{_STRING}\s*(,|$)|\d+\s*(,|\]\s*$)|$))'
)


class Record(NamedTuple):
    """The non-empty values of a row by field name, and the line on which the row starts.

    `fields` also has those that are present but empty. `others` has the header and the cell of
    each column that no field selects, if the reader `keeps_others`. `headers` overrides the
    reader's, for values that come from such a column.
    """

    line: int
    values: dict[str, Any]
    fields: Container[str]
    others: Sequence[tuple[str, Any]] = ()
    headers: Mapping[str, str] = MappingProxyType({})

    def is_blank(self, field: str) -> bool:
        """Whether the value is missing, empty or a spelling of null."""
        return str(self.values.get(field, "")).strip() in ("", "null", *NULLS)


@contextmanager
def rereadable(path: Path) -> Iterator[tuple[Path, str]]:
    """Yield a regular file and its name for messages. A pipe, or `-` for stdin, is copied."""
    is_stdin = str(path) == "-"
    if not is_stdin and not path.is_fifo():
        yield path, str(path)
        return
    name = "standard input" if is_stdin else str(path)
    with TemporaryDirectory() as folder:
        copy = Path(folder, path.name)
        try:
            source = nullcontext(sys.stdin.buffer) if is_stdin else path.open("rb")
            with source as pipe, copy.open("wb") as file:
                copyfileobj(pipe, file)
        except OSError as error:
            raise InputError(f"cannot copy {name} to {folder}: {error.strerror}") from error
        yield copy, name


class Records:
    """The rows of a CSV, JSON or workbook file. Other columns than `fields` are ignored.

    Reading sets `delimiter` (only for CSV), `is_workbook`, `headers` (each field's name in the
    file), `selected` (the fields that it has), `unread` (the first line of every other column),
    `is_export` (the header is that of Tallyring's exports), `lists` (see `JsonRows`)
    and `bytes_read`.

    Some doubts are raised only after the last row, so callers must read to the end before they
    write. A caller that has several files clears `has_all_pages`, and calls `require_complete`.
    """

    def __init__(self, path: Path, fields: Mapping[str, Field], layout: Layout, name: str) -> None:
        self.path = path
        self.name = name or str(path)
        self.fields = fields
        self.delimiter: str | None = None
        self.headers = {name: field.headers[0] for name, field in fields.items()}
        self.selected: set[str] = set()
        self.unread: dict[str, int] = {}
        self.is_export = False
        self.is_workbook = False
        self.lists: dict[Origin, Pages] = {}
        self.keeps_others = False
        self.has_all_pages = True
        self.may_lack_pages = layout.incomplete
        self._layout = layout
        self._lines: Lines | None = None

    def __iter__(self) -> Iterator[Record]:
        if self._layout.names and (missing := missing_fields(self.fields, self._layout.names)):
            raise InputError(f"--header has no column {missing[0].headers[0]!r}")
        try:
            with ExitStack() as stack:
                yield from self._read(stack)
        except (OSError, EOFError, zlib.error, UnicodeError, RecursionError) as error:
            reason = getattr(error, "strerror", None) or error
            raise InputError(f"cannot read {self.name}: {reason}") from error
        except InputError as error:
            error.source = self.name
            raise
        if self.has_all_pages:
            require_complete([self])

    @property
    def bytes_read(self) -> int:
        """The progress of reading a text file."""
        return self._lines.bytes_read if self._lines else 0

    @property
    def has_cells(self) -> bool:
        """Whether nulls and documents are written as text, unlike in JSON."""
        return self.is_workbook or self.delimiter is not None

    @property
    def is_saved_export(self) -> bool:
        """Whether the file also has an export's BOM and delimiter, unlike a lookalike header."""
        return (
            self.is_export and self.delimiter == "," and bool(self._lines and self._lines.has_bom)
        )

    def reopened(self) -> Records:
        """An independent reader of the same rows."""
        return self.with_fields(self.fields)

    def with_fields(self, fields: Mapping[str, Field]) -> Records:
        """An independent reader of other columns of the same file."""
        records = Records(self.path, fields, self._layout, self.name)
        records.has_all_pages = False  # this reader checks them
        return records

    def shares_column(self, field: str) -> bool:
        """Whether another field was selected from the same column."""
        return [*self.headers.values()].count(self.headers[field]) > 1

    def unread_column(self, header: str) -> str | None:
        """The file's spelling of a header, if it has that column and no field selects it."""
        unread = [*self.unread]
        return next((unread[index] for index in Field((header,)).matches(unread)), None)

    def _read(self, stack: ExitStack) -> Iterator[Record]:
        self.is_workbook = workbook.is_workbook(self.path)
        if self.is_workbook:
            sheet = workbook.read_sheet(self.path, self.fields, self._layout, stack)
            return self._cell_records(*sheet)
        lines = self._lines = Lines(self.path, stack)
        if not any(map(str.strip, lines)):
            return iter(())
        head = _head(lines)
        start = "".join(head).lstrip()
        has_json_suffix = _JSON_SUFFIXES & set(map(str.lower, self.path.suffixes))
        if _JSON_ARRAY.match(start) or start.startswith("{") or has_json_suffix:
            return self._json_records(JsonRows(lines, self.fields, self._layout))
        rows = CsvRows(lines, head, self.fields, self._layout)
        self.delimiter = rows.delimiter
        return self._cell_records(rows.header, rows)

    def _cell_records(
        self, header: Header, rows: Iterable[tuple[int, list[Any]]]
    ) -> Iterator[Record]:
        self._describe(header)
        for line, cells in rows:
            if self.is_workbook:
                workbook.require_values(line, header, cells, in_all_columns=self.keeps_others)
            for index, field in header.read:
                if field.nulls and index < len(cells) and str(cells[index]).strip() in field.nulls:
                    cells[index] = ""
            yield self._record(line, header, cells)

    def _json_records(self, rows: JsonRows) -> Iterator[Record]:
        header = None
        for line, row in rows:
            names, cells = [*row], [*row.values()]
            if header is None or header.names != names:
                header = Header(self.fields, names, line)
                self._describe(header)
            record = self._record(line, header, cells)
            for name, index in header.indexes.items():
                if cells[index] == "" and self.fields[name].keeps_empty:
                    record.values[name] = ""
            yield record
        self.lists = rows.lists

    def _describe(self, header: Header) -> None:
        """Set the attributes that describe the file's columns."""
        self.is_export = header.is_export
        self.selected.update(header.indexes)
        self.headers |= {name: header.names[i].strip() for name, i in header.indexes.items()}
        read = {index for index, _ in header.read}
        for index, name in enumerate(header.names):
            if index not in read and len(self.unread) < COLUMNS_MAX:
                self.unread.setdefault(name.strip()[:_HEADER_CHARS_MAX], header.line)

    def _record(self, line: int, header: Header, cells: Sequence[Any]) -> Record:
        indexes = header.indexes
        if len(cells) < len(header.names):
            indexes = {name: index for name, index in indexes.items() if index < len(cells)}
        values = {name: cells[i] for name, i in indexes.items() if cells[i] not in ("", None)}
        if not self.keeps_others:
            return Record(line, values, indexes)
        columns = enumerate(zip(header.names, cells, strict=False))
        others = [column for index, column in columns if index not in indexes.values()]
        return Record(line, values, indexes, others)


def require_complete(files: Sequence[Records]) -> None:
    """Raise InputError if the files, which have been read, together lack pages of a list."""
    lists: dict[Origin, Pages] = {}
    for file in files:
        for origin, pages in file.lists.items():
            add_pages(lists, origin, pages)
    for file in files:
        gap = max((lists[origin].gap() for origin in file.lists), default="")
        if gap and not file.may_lack_pages:
            remedy = "add the remaining pages, or pass --incomplete"
            cause = f"has only part of a list, because {gap}"
            raise InputError(f"{file.name}: {cause}; {remedy}", ["--incomplete"])


def _head(lines: Iterable[str]) -> list[str]:
    """The lines that may contain the header."""
    head: list[str] = []
    for line in islice(lines, HEADER_LINES_MAX):
        head.append(line)
        if sum(map(len, head)) >= ROW_CHARS_MAX:
            break
    return head
