"""Streams a file's records, detecting its compression, encoding, format and header row."""

from __future__ import annotations

import codecs
import csv
import gzip
import re
import sys
import zlib
from collections.abc import Container, Generator, Iterable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, nullcontext, suppress
from functools import partial
from itertools import chain, islice, pairwise, product
from pathlib import Path
from shutil import copyfileobj
from tempfile import TemporaryDirectory
from types import MappingProxyType
from typing import Any, NamedTuple

from agent.host.text_files import open_text
from cluster.tables import workbook
from cluster.tables.errors import InputError, LayoutError, MissingColumnError, answers_for
from cluster.tables.fields import Field
from cluster.tables.headers import NUMBER, no_header
from cluster.tables.json_reader import JsonReader
from cluster.tables.json_rows import JsonRows
from cluster.tables.pages import Origin, Pages, add_pages
from cluster.tables.quotes import joins_rows, needlessly_quoted
from cluster.tables.splits import UNEVEN_ROWS, SplitValues, splits_text

HEADER_LINES_MAX = 50
ROW_CHARS_MAX = 2**20
COLUMNS_MAX = 2**14  # as in Excel
NULLS = ("NULL", "\\N")  # as databases write them
_HEADER_CHARS_MAX = 100
_PIECE_CHARS_MAX = ROW_CHARS_MAX + len("\r\n")
_DELIMITERS = ",;\t|"
_SPACES = " "  # one or more; the delimiter only if no other fits
_SEPARATOR = re.compile(f"[{_DELIMITERS}]")
_JSON_SUFFIXES = {".json", ".jsonl", ".ndjson"}
_STRING = r'"(?:[^"\\\n]|\\.)*+"'
# A name may start with a tag such as `["X"]`, so what follows an array of one string decides.
_JSON_ARRAY = re.compile(
    rf"(?=\[)(\[\s*{_STRING}\s*\]\s*)*+"
    rf'($|\[\s*([{{\]]|\[\s*["\d]|{_STRING}\s*(,|$)|\d+\s*(,|\]\s*$)|$))'
)
_PADDING = re.compile(r"^ +|(?<! ) +(?=[\r\n]*\Z)")
_RULE = re.compile(r"[-+|:\s\u2500-\u257f]*+")
_DASHES = re.compile("[-─═]{3}")
_FOOTER = re.compile(r"\(\d+ \w+\)|\d+ rows? in set.*")
_XLS_MAGIC = b"\xd0\xcf\x11\xe0"  # also that of an encrypted .xlsx
_NOT_TEXT = re.compile("[\0\udc80-\udcff]")
_EXPORT_HEADERS = (
    {"rank", "member", "reached_at"},
    {"date", "member", "scored_at"},
    {"member", "tier", "source", "since"},
)
_PROFILE_EXPORT_HEADER = "member,name,data\r\n"  # common by itself, so it also needs the BOM
_CHOOSE_QUOTES = "pass --quotes literal if quotes are part of values, or --quotes csv"
_QUOTES = ("--quotes literal", "--quotes csv")
_INCOMPLETE = ("--incomplete",)
_GRAND_TOTAL = "Grand total"  # Google Analytics appends this cell to its row of totals
_Header = tuple[int, list[str], str]  # its line number, cells and delimiter
_Row = tuple[int, list[str], list[str]]  # a CSV row's first line number, lines and cells


class Layout(NamedTuple):
    """Decides between two plausible readings of a file's rows, which are otherwise rejected.

    quotes: `csv` or `literal`.
    uneven_rows: extra empty cells and missing last cells are not caused by an unquoted delimiter.
    json_key: the dotted key of the rows in a JSON document; `.` for the document itself.
    header: the comma-separated column names of CSV lines or JSON arrays that have no header.
    keys: whether the keys of a JSON object are `members`, or the `fields` of one row.
    spaces: `keep` preserves the spaces around each line if `header` names a single column.
    sheet: the name of a workbook's sheet.
    incomplete: accept a partial list of pages, and a last row that may be truncated.
    """

    quotes: str | None = None
    uneven_rows: bool = False
    json_key: str | None = None
    header: str | None = None
    keys: str | None = None
    spaces: str | None = None
    sheet: str | None = None
    incomplete: bool = False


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


class _Columns:
    """What a CSV header implies for its rows. Columns are identified by their index."""

    def __init__(self, header: list[str], selected: list[tuple[int, Field]]) -> None:
        self.count = len(header)
        self.named = max(index for index, name in enumerate(header) if name.strip()) + 1
        self.values = [index for index, field in selected if not field.is_hint]
        self.numbers = {index for index, field in selected if field.is_number}
        self.nulls = {index: field.nulls for index, field in selected if field.nulls}
        required = {index for index, field in selected if field.required}
        self.required_end = max(required, default=-1) + 1  # a row needs this many cells
        self.filled_end = max(required - self.nulls.keys(), default=-1) + 1  # the rest may be empty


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
        self.bytes_read = 0
        self.keeps_others = False
        self.has_all_pages = True
        self._layout = layout
        self._quote = None if layout.quotes == "literal" else '"'
        self._has_bom = False
        # Such a list may come from jq, which quotes every line, or from psql, which indents it.
        self._is_declared_list = layout.header is not None and "," not in layout.header

    def __iter__(self) -> Iterator[Record]:
        csv.field_size_limit(max(csv.field_size_limit(), _PIECE_CHARS_MAX))
        pieces = self._pieces()
        try:
            with self.path.open("rb") as file:
                self.is_workbook = file.read(len(workbook.MAGIC)) == workbook.MAGIC
            if self.is_workbook:
                yield from self._workbook_records()
                return
            head = _head(pieces)
            start = "".join(head).lstrip()
            has_json_suffix = _JSON_SUFFIXES & set(map(str.lower, self.path.suffixes))
            if not start and not any(map(str.strip, pieces)):
                return
            if _JSON_ARRAY.match(start) or start.startswith("{") or has_json_suffix:
                yield from self._json_records()
            else:
                yield from self._csv_records(head, pieces)
        except (OSError, EOFError, zlib.error, UnicodeError, RecursionError) as error:
            reason = getattr(error, "strerror", None) or error
            raise InputError(f"cannot read {self.name}: {reason}") from error
        except LayoutError as error:
            place = f"{self.name}:{error.line}" if error.line else self.name
            if error.names:
                raise MissingColumnError(f"{place}: {error}", place, error.names) from None
            raise InputError(f"{place}: {error}", error.answers) from None
        finally:
            pieces.close()

    @property
    def has_cells(self) -> bool:
        """Whether nulls and documents are written as text, unlike in JSON."""
        return self.is_workbook or self.delimiter is not None

    @property
    def is_saved_export(self) -> bool:
        """Whether the file also has an export's BOM and delimiter, unlike a lookalike header."""
        return self.is_export and self._has_bom and self.delimiter == ","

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

    def _error(self, line: int, cause: str, answers: Sequence[str] = ()) -> InputError:
        return InputError(f"{self.name}:{line}: {cause}", answers)

    def _record(
        self, line: int, header: Sequence[str], cells: Sequence[Any], indexes: Mapping[str, int]
    ) -> Record:
        values = {name: cells[i] for name, i in indexes.items() if cells[i] not in ("", None)}
        if not self.keeps_others:
            return Record(line, values, indexes)
        columns = enumerate(zip(header, cells, strict=False))
        others = [column for index, column in columns if index not in indexes.values()]
        return Record(line, values, indexes, others)

    def _pieces(self) -> Generator[str, None, None]:
        """Yield lines, splitting those that exceed ROW_CHARS_MAX."""
        with self.path.open("rb") as file:
            stream = gzip.GzipFile(fileobj=file) if file.peek(2)[:2] == b"\x1f\x8b" else file
            magic = stream.peek(4)
            self._has_bom = magic.startswith(codecs.BOM_UTF8)
            if magic.startswith((_XLS_MAGIC, workbook.MAGIC)):
                raise LayoutError("is an old, encrypted or gzipped workbook; save it as .xlsx")
            with open_text(stream, "surrogateescape", newline="") as text:
                number = 1
                for piece in iter(partial(text.readline, _PIECE_CHARS_MAX), ""):
                    if invalid := _NOT_TEXT.search(piece):
                        cause = f"character {invalid.end()} is not UTF-8 text; save it as UTF-8"
                        raise self._error(number, cause)
                    is_split = len(piece) == _PIECE_CHARS_MAX
                    if (is_split or number % 1_000 == 0) and file.seekable():
                        self.bytes_read = file.tell()
                    number += not is_split
                    yield piece

    def _json_records(self) -> Iterator[Record]:
        rows = JsonRows(self.fields, self._layout.json_key, self._layout.keys, self._given_names())
        for step in rows.locate, rows.require_fields:
            with closing(self._pieces()) as pieces:
                step(JsonReader(pieces, ROW_CHARS_MAX))
        names: list[str] = []
        indexes: dict[str, int] = {}
        with closing(self._pieces()) as pieces:
            for line, row in rows.read(JsonReader(pieces, ROW_CHARS_MAX)):
                if names != list(row):
                    names = list(row)
                    indexes = self._select(names, line)
                cells = list(row.values())
                record = self._record(line, names, cells, indexes)
                for name, index in indexes.items():
                    if cells[index] == "" and self.fields[name].keeps_empty:
                        record.values[name] = ""
                yield record
        self.lists = rows.lists
        if self.has_all_pages:
            require_complete([self])

    def _workbook_records(self) -> Iterator[Record]:
        with closing(workbook.sheet_rows(self.path, self._layout.sheet)) as rows:
            line, header = 1, self._given_names()
            if header is None:
                head = islice(rows, HEADER_LINES_MAX)
                line, header, _ = self._first_header((n, [*map(str, row)], "") for n, row in head)
            indexes = self._select(header, line)
            columns = _Columns(header, [(i, self.fields[name]) for name, i in indexes.items()])
            for line, cells in rows:
                if any(cell != "" for cell in cells[columns.named :]):
                    raise self._error(line, "a value is in a column without a name")
                cells.extend([""] * (len(header) - len(cells)))
                for index in range(len(header)) if self.keeps_others else columns.values:
                    if isinstance(cell := cells[index], workbook.Unusable):
                        raise self._error(line, f"{header[index]}: {cell.cause}")
                    if cell in columns.nulls.get(index, ()):
                        cells[index] = ""
                if [*map(str, cells)] != header:
                    yield self._record(line, header, cells, indexes)

    def _csv_table(self, head: list[str], rest: Iterable[str]) -> tuple[_Row, Iterator[_Row]]:
        """Return the header, and the rows below it."""
        _reject_printed_table(head)
        if (names := self._given_names() or self._bare_names(head)) is None:
            skipped, self.delimiter = self._find_header(head)
            rows = self._csv_rows(chain(head[skipped:], rest), skipped + 1, head[skipped])
            return next(rows), rows
        header = self._given_header(names, head)
        lines: Iterable[str] = chain(head, rest)
        if self._is_declared_list and self._layout.spaces != "keep":
            lines = (_PADDING.sub("", line) for line in lines)
        return header, self._csv_rows(lines, 1, header[1][0])

    def _filled_rows(self, rows: Iterable[_Row], header: list[str]) -> Iterator[_Row]:
        """Omit empty rows, footers and repetitions of the header."""
        for row in rows:
            cells = row[2]
            is_footer = len(cells) == 1 and _FOOTER.fullmatch(cells[0].rstrip())  # of `psql -A`
            if is_footer and (len(header) > 1 or cells[0].endswith((" row)", " rows)"))):
                continue
            if cells[len(header) :] == [_GRAND_TOTAL]:
                cells.pop()
            if "".join(cells).strip() and cells != header:
                yield row

    def _given_names(self) -> list[str] | None:
        if self._layout.header is None:
            return None
        names = [name.strip() for name in self._layout.header.split(",")]
        if missing := self._missing(names):
            raise InputError(f"--header has no column {missing[0].headers[0]!r}")
        return names

    def _bare_names(self, head: list[str]) -> list[str] | None:
        """The column of a file that has one value per line and no header."""
        field = next(iter(self.fields.values()))
        if not field.may_be_bare or any(map(_SEPARATOR.search, head)):
            return None
        try:
            skipped, delimiter = self._find_header(head)
        except LayoutError:
            return [field.headers[0]]
        above = (line for line in head[:skipped] if not line.startswith("#TYPE "))  # PowerShell
        if delimiter == _SPACES or "".join(above).strip():
            answers = f"{field.option} {field.headers[0]}", f"--header {field.headers[0]}"
            remedy = f"pass {answers[0]} if it is the header, or {answers[1]} if it is a name"
            raise self._error(skipped + 1, f"may be the header or a name; {remedy}", answers)
        return None

    def _given_header(self, names: list[str], head: list[str]) -> _Row:
        """The header as the file would have it. Sets the delimiter that gives rows its length."""

        def fitting_rows(delimiter: str) -> tuple[int, int]:
            widths = [len(self._cells(head[index:], delimiter)) for index in range(len(head))]
            return widths.count(len(names)), sum(width > 1 for width in widths)

        self.delimiter = max("\t;,|", key=fitting_rows)  # `ann;4,5` has a decimal comma
        first = next((index for index, line in enumerate(head) if line.strip()), 0)
        is_undivided = len(self._cells(head[first:], self.delimiter)) == 1
        if is_undivided and len(names) > 1 and _may_be_spaced(head):
            self.delimiter = _SPACES
        is_spaced = all(f"{self.delimiter} " in line for line in head if line.strip())
        return 1, [(self.delimiter + " " * is_spaced).join(names)], names

    def _csv_records(self, head: list[str], rest: Iterable[str]) -> Iterator[Record]:
        (line, (header_text, *_), header), rows = self._csv_table(head, rest)
        assert self.delimiter is not None
        indexes = self._select(header, line)
        self.is_export |= self._has_bom and head[0] == _PROFILE_EXPORT_HEADER
        columns = _Columns(header, [(i, self.fields[name]) for name, i in indexes.items()])
        numbers = columns.numbers
        if self._layout.header is None and any(NUMBER.fullmatch(header[i]) for i in numbers):
            (same,) = answers_for("--header", [",".join(header)])
            cause = "the name of the scores is a number, so this line may be a row"
            remedy = f"name the columns with --header, as in {same:.200} if it is the header"
            raise self._error(line, f"{cause}; {remedy}", ["--header NAMES"])
        splits = SplitValues(self.delimiter, columns.named, numbers, {*indexes.values()} - numbers)
        for row in self._filled_rows(rows, header):
            line, texts, cells = row
            self._check_width(row, columns, splits)
            if '"' in texts[0]:
                self._check_quotes(row, columns, header_text)
            for index, nulls in columns.nulls.items():
                if index < len(cells) and cells[index].strip() in nulls:
                    cells[index] = ""
            present = indexes
            if len(cells) < columns.named:
                present = {name: index for name, index in indexes.items() if index < len(cells)}
            yield self._record(line, header, cells, present)
        splits.check()

    def _check_quotes(self, row: _Row, columns: _Columns, header_text: str) -> None:
        """Reject quotes that may be part of values, unless an option or our export settles it."""
        if self._layout.quotes is not None or (self.is_export and self.delimiter == ","):
            return
        assert self.delimiter is not None
        line, texts, cells = row
        width, number_at = min(columns.named, len(cells)), min(columns.numbers, default=None)
        if joins_rows(texts, cells, self.delimiter, width, number_at):
            cause = f"quotes join {len(texts):,} lines that look like separate rows"
            raise self._error(line, f"{cause}; {_CHOOSE_QUOTES}", _QUOTES)
        is_plain_tsv = self.delimiter == "\t" and not ('"' in header_text or self._is_declared_list)
        values = (cells[index] for index in columns.values if index < len(cells))
        if is_plain_tsv and (value := needlessly_quoted(texts[0], values)):
            cause = f"the quotes around {value!r:.60} may be part of the value"
            raise self._error(line, f"{cause}; {_CHOOSE_QUOTES}", _QUOTES)

    def _check_width(self, row: _Row, columns: _Columns, splits: SplitValues) -> None:
        """Reject a row that lacks a required cell, or has a value beyond the named columns."""
        line, texts, cells = row
        width, named = len(cells), columns.named
        if width > COLUMNS_MAX:
            raise self._error(line, f"{width:,} columns exceed the limit of {COLUMNS_MAX:,}")
        if width < columns.required_end or "".join(cells[named:]).strip():
            raise self._error(line, self._mismatch(named, width))
        if self._layout.uneven_rows:
            return
        if width < named:
            self._check_short_row(row, named)
        is_padded = width > columns.count and bool("".join(cells[columns.filled_end :]).strip())
        splits.add(line, "".join(texts), cells, is_padded=is_padded)

    def _check_short_row(self, row: _Row, named: int) -> None:
        """Accept a row without its last cells, unless it may be a sentence such as a footer."""
        line, texts, cells = row
        if splits_text(cells) or self.delimiter == _SPACES:  # any cell may be the missing one
            cause = f"{self._mismatch(named, len(cells))}; remove the line if it is not a row"
            raise self._error(line, f"{cause}, or pass --uneven-rows", UNEVEN_ROWS)
        if not (texts[-1].endswith(("\n", "\r")) or self._layout.incomplete):
            cause = f"the last row has {len(cells)} of {named} columns; the file may be truncated"
            raise self._error(line, f"{cause}; save it again, or pass --incomplete", _INCOMPLETE)

    def _csv_rows(self, lines: Iterable[str], line: int, header: str) -> Iterator[_Row]:
        texts: list[str] = []
        row_chars = 0

        def bounded_lines() -> Iterator[str]:
            nonlocal row_chars
            for text in lines:
                row_chars += len(text)  # quoted line breaks let a row span any number of lines
                if row_chars - len(text) + len(text.rstrip("\r\n")) > ROW_CHARS_MAX:
                    raise csv.Error(f"row exceeds {ROW_CHARS_MAX:,} characters")
                texts.append(text)
                yield text

        assert self.delimiter is not None
        reader = csv.reader(
            bounded_lines(),
            delimiter=self.delimiter,
            quotechar=self._quote,
            skipinitialspace=self.delimiter == _SPACES or f"{self.delimiter} " in header,
            strict=True,
        )
        try:
            for cells in reader:
                if self.delimiter == _SPACES and texts[-1].rstrip("\r\n").endswith(_SPACES):
                    cells.pop()
                yield line, texts, cells
                line, texts, row_chars = line + len(texts), [], 0
        except csv.Error as error:
            answers = () if self._layout.quotes else _QUOTES[:1]
            remedy = "".join(f", or pass {each} if they are part of values" for each in answers)
            cause = f"invalid CSV ({error}); check the quotes{remedy}"
            raise self._error(line, cause, answers) from None

    def _mismatch(self, expected: int, actual: int) -> str:
        cause = f"expected {expected} columns, found {actual}"
        if actual < expected:
            return cause
        return f"{cause}; quote values that contain {self.delimiter!r}, or name every column"

    def _find_header(self, head: list[str]) -> tuple[int, str]:
        """Return the index and delimiter of the first line that has all required columns."""
        indexes = range(len(head))
        spaced = ((index, _SPACES) for index in indexes if _may_be_spaced(head[index:]))
        line, _, delimiter = self._first_header(
            (index + 1, self._cells(head[index:], delimiter), delimiter)
            for index, delimiter in chain(product(indexes, _DELIMITERS), spaced)
        )
        return line - 1, delimiter

    def _first_header(self, candidates: Iterable[_Header]) -> _Header:
        """Consume candidates until one has all required columns, or else report the closest."""
        failures = []
        for line, cells, delimiter in candidates:
            if not (missing := self._missing(cells)):
                return line, cells, delimiter
            names = [cell.strip() for cell in cells if cell]
            failures.append((len(missing), -len(names), line, names))
        *_, line, names = min(failures, default=(0, 0, 1, list[str]()))
        raise no_header(self._missing(names), names, line)

    def _cells(self, lines: list[str], delimiter: str) -> list[str]:
        """The cells of the first row, if it is valid."""
        rows = csv.reader(lines, delimiter=delimiter, quotechar=self._quote, skipinitialspace=True)
        with suppress(csv.Error):
            return next(rows)[:COLUMNS_MAX]
        return []

    def _missing(self, header: Sequence[str]) -> list[Field]:
        return [f for f in self.fields.values() if f.required and not f.matches(header)]

    def _select(self, header: Sequence[str], line: int) -> dict[str, int]:
        indexes = {}
        for name, field in self.fields.items():
            matches = field.matches(header)
            if len(matches) > 1 and not field.is_hint:
                raise self._error(line, f"duplicate column {header[matches[0]]!r}")
            if matches:
                indexes[name], self.headers[name] = matches[0], header[matches[0]].strip()
        read = {index for name, index in indexes.items() if not self.fields[name].is_hint}
        for index, cell in enumerate(header):
            if index not in read and len(self.unread) < COLUMNS_MAX:
                self.unread.setdefault(cell.strip()[:_HEADER_CHARS_MAX], line)
        self.selected.update(indexes)
        self.is_export = any(names.issubset(header) for names in _EXPORT_HEADERS)
        return indexes


def require_complete(files: Sequence[Records]) -> None:
    """Raise InputError if the files, which have been read, together lack pages of a list."""
    lists: dict[Origin, Pages] = {}
    for file in files:
        for origin, pages in file.lists.items():
            add_pages(lists, origin, pages)
    for file in files:
        gap = max((lists[origin].gap() for origin in file.lists), default="")
        if gap and not file._layout.incomplete:
            remedy = "add the remaining pages, or pass --incomplete"
            cause = f"has only part of a list, because {gap}"
            raise InputError(f"{file.name}: {cause}; {remedy}", _INCOMPLETE)


def _head(lines: Iterator[str]) -> list[str]:
    """Take the lines that may contain the header."""
    head, size = [], 0
    for line in lines:
        head.append(line)
        size += len(line)
        if len(head) == HEADER_LINES_MAX or size >= ROW_CHARS_MAX:
            break
    return head


def _reject_printed_table(head: list[str]) -> None:
    """Reject the tables of database shells and Markdown, which have a rule below the header.

    Their cells are padded and never quoted, so a value's own spaces, bars and line breaks cannot
    be told from the layout. A rule below a title has no junctions, and the title is not indented.
    """
    for number, (line, below) in enumerate(pairwise(head), 1):
        if not line.strip() or _RULE.fullmatch(line) or not _RULE.fullmatch(below):
            continue
        has_columns = re.search("[|│]", line) and re.search("[|+┼╪]", below)
        is_one_column = line.startswith(" ") and not _SEPARATOR.search(line)
        if _DASHES.search(below) and (has_columns or is_one_column):
            remedy = "save it as CSV, such as with psql --csv or mysql --batch"
            raise LayoutError(f"is a table that was printed for display; {remedy}", number)


def _may_be_spaced(lines: list[str]) -> bool:
    """Whether the first line, and most of all lines, have no delimiter other than spaces."""
    is_plain = [not _SEPARATOR.search(line) for line in lines if line.strip()]
    return any(is_plain[:1]) and 2 * sum(is_plain) > len(is_plain)
