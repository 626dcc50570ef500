"""Streams a file's records, detecting its compression, encoding, format and header row."""

from __future__ import annotations

import codecs
import csv
import gzip
import json
import re
import sys
import zlib
from collections.abc import Container, Generator, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from io import TextIOWrapper
from itertools import chain
from pathlib import Path
from shutil import copyfileobj
from tempfile import TemporaryDirectory
from typing import Any, NamedTuple

from agent.text_files import encoding_of
from cluster.tables.json_array import ArrayReader
from cluster.tables.quotes import joins_rows, needlessly_quoted

HEADER_LINES_MAX = 50
ROW_CHARS_MAX = 2**20
COLUMNS_MAX = 2**14  # as in Excel
NULLS = ("NULL", "\\N")  # as databases write them
_HEADER_CHARS_MAX = 100
_DELIMITERS = ",;\t|"
_JSON_SUFFIXES = {".json", ".jsonl", ".ndjson"}
_JSON_ARRAY = re.compile(r"\[\s*([{\]]|$)")
_WORKBOOK_MAGIC = (b"PK\x03\x04", b"\xd0\xcf\x11\xe0")
_NOT_TEXT = re.compile("[\0\udc80-\udcff]")
_EXPORT_HEADERS = ({"rank", "member", "reached_at"}, {"member", "tier", "source", "since"})
_PROFILE_EXPORT_HEADER = "member,name,data\r\n"  # common by itself, so it also needs the BOM
_CHOOSE_QUOTES = "pass --quotes literal if quotes are part of values, or --quotes csv"


class InputError(Exception):
    """Input is unusable. The message names the source and, if known, the line and column."""


class Field(NamedTuple):
    """A column to read: its accepted headers by preference, and the option that renames it.

    In a CSV file, the spellings in `nulls` are empty cells. In JSON, `""` is a value if
    the field `keeps_empty`.
    """

    headers: tuple[str, ...]
    required: bool = True
    option: str = ""
    nulls: tuple[str, ...] = ()
    keeps_empty: bool = False


class Record(NamedTuple):
    """The non-empty values of a row by field name, and the line on which the row starts.

    `fields` also has those that are present but empty.
    """

    line: int
    values: dict[str, Any]
    fields: Container[str]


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
            with copy.open("wb") as file, sys.stdin.buffer if is_stdin else path.open("rb") as pipe:
                copyfileobj(pipe, file)
        except OSError as error:
            raise InputError(f"cannot copy {name} to {folder}: {error.strerror}") from error
        yield copy, name


class Records:
    """The rows of a CSV, JSON Lines or JSON array file. Other columns than `fields` are ignored.

    `quotes` is `csv`, `literal`, or None to reject a row for which both are plausible.

    Reading sets `delimiter` (None for JSON), `headers` (each field's name in the file),
    `selected` (the fields that it has), `unread` (the first line of every other column),
    `is_export` (the header is that of Tallyring's exports) and `bytes_read`.
    """

    def __init__(
        self, path: Path, fields: Mapping[str, Field], name: str = "", quotes: str | None = None
    ) -> None:
        self.path = path
        self.name = name or str(path)
        self.fields = fields
        self.delimiter: str | None = None
        self.headers = {name: field.headers[0] for name, field in fields.items()}
        self.quotes = quotes
        self.selected: set[str] = set()
        self.unread: dict[str, int] = {}
        self.is_export = False
        self.bytes_read = 0
        self._quote = None if quotes == "literal" else '"'
        self._has_bom = False

    def __iter__(self) -> Iterator[Record]:
        pieces = self._pieces()
        try:
            head = _head(pieces)
            start = "".join(head).lstrip()
            if _JSON_ARRAY.match(start):
                yield from self._json_records(self._json_array(chain(head, pieces)))
            elif start.startswith("{") or _JSON_SUFFIXES & set(map(str.lower, self.path.suffixes)):
                yield from self._json_records(self._json_lines(chain(head, pieces)))
            elif start or any(map(str.strip, pieces)):
                yield from self._csv_records(head, pieces)
        except (OSError, EOFError, zlib.error, UnicodeError) as error:
            reason = getattr(error, "strerror", None) or error
            raise InputError(f"cannot read {self.name}: {reason}") from error
        finally:
            pieces.close()

    def shares_column(self, field: str) -> bool:
        """Whether another field was selected from the same column."""
        return [*self.headers.values()].count(self.headers[field]) > 1

    def unread_column(self, header: str) -> str | None:
        """The file's spelling of a header, if it has that column and no field selects it."""
        unread = [*self.unread]
        return next((unread[index] for index in _matches(Field((header,)), unread)), None)

    def _error(self, line: int, cause: str) -> InputError:
        return InputError(f"{self.name}:{line}: {cause}")

    def _pieces(self) -> Generator[str, None, None]:
        """Yield lines, splitting those that reach ROW_CHARS_MAX."""
        with self.path.open("rb") as file:
            stream = gzip.GzipFile(fileobj=file) if file.peek(2)[:2] == b"\x1f\x8b" else file
            magic = stream.peek(4)
            self._has_bom = magic.startswith(codecs.BOM_UTF8)
            if magic.startswith(_WORKBOOK_MAGIC):
                raise InputError(f"{self.name}: is a workbook or archive; save it as CSV (UTF-8)")
            with TextIOWrapper(stream, encoding_of(magic), "surrogateescape", newline="") as text:
                number = 1
                for piece in iter(partial(text.readline, ROW_CHARS_MAX), ""):
                    if invalid := _NOT_TEXT.search(piece):
                        cause = f"character {invalid.end()} is not UTF-8 text; save it as UTF-8"
                        raise self._error(number, cause)
                    is_split = len(piece) == ROW_CHARS_MAX
                    if (is_split or number % 1_000 == 0) and file.seekable():
                        self.bytes_read = file.tell()
                    number += not is_split
                    yield piece

    def _json_lines(self, lines: Iterable[str]) -> Iterator[tuple[int, Any]]:
        for number, line in enumerate(lines, 1):
            if len(line) == ROW_CHARS_MAX:
                raise self._error(number, f"line exceeds {ROW_CHARS_MAX:,} characters")
            try:
                if line.strip():
                    yield number, _DECODER.decode(line)
            except (ValueError, RecursionError) as error:
                cause = f"not JSON Lines (one object per line) or an array of objects: {error}"
                raise self._error(number, cause) from None

    def _json_array(self, pieces: Iterator[str]) -> Iterator[tuple[int, Any]]:
        reader = ArrayReader(pieces, _DECODER, ROW_CHARS_MAX)
        try:
            for document in reader:
                yield reader.line, document
        except (ValueError, RecursionError) as error:
            raise self._error(reader.line, f"invalid JSON array: {error}") from None

    def _json_records(self, documents: Iterable[tuple[int, Any]]) -> Iterator[Record]:
        names: list[str] = []
        indexes: dict[str, int] = {}
        for number, document in documents:
            if not isinstance(document, dict):
                raise self._error(number, "not a JSON object; expected one object per row")
            if isinstance(document.get("groups", ""), dict | None):  # the API's form of groups
                groups = document.pop("groups") or {}
                document |= {f"groups.{name}": each for name, each in groups.items()}
            if isinstance(document.get("score"), dict):  # the API's form of columns
                document.update(document.pop("score"))
            if names != list(document):
                names = list(document)
                indexes = self._select(names, number)
            cells = list(document.values())
            record = _record(number, cells, indexes)
            for name, index in indexes.items():
                if cells[index] == "" and self.fields[name].keeps_empty:
                    record.values[name] = ""
            yield record
        unseen = {name for name, field in self.fields.items() if field.required} - self.selected
        if names and unseen:
            raise InputError(f"{self.name}: no row has a field {self.headers[min(unseen)]!r}")

    def _csv_records(self, head: list[str], rest: Iterable[str]) -> Iterator[Record]:
        skipped, self.delimiter = self._find_header(head)
        rows = self._csv_rows(chain(head[skipped:], rest), skipped + 1, head[skipped])
        line, _, header = next(rows)
        indexes = self._select(header, line)
        self.is_export |= self._has_bom and head[0] == _PROFILE_EXPORT_HEADER
        named = max(index for index, name in enumerate(header) if name.strip()) + 1
        nullable = {i: self.fields[n].nulls for n, i in indexes.items() if self.fields[n].nulls}
        # An unquoted delimiter shifts cells right, so extra cells are padding only if the row
        # ends with the last column that cannot be empty.
        filled = {i for n, i in indexes.items() if self.fields[n].required} - nullable.keys()
        filled_end = max(filled, default=-1) + 1
        checks_quotes = self.quotes is None and not (self.is_export and self.delimiter == ",")
        is_plain_tsv = self.delimiter == "\t" and '"' not in head[skipped]
        for line, texts, cells in rows:
            if not "".join(cells).strip() or cells == header:
                continue
            end = filled_end if len(cells) > len(header) else named
            if not named <= len(cells) <= COLUMNS_MAX or "".join(cells[end:]).strip():
                raise self._error(line, self._mismatch(named, len(cells)))
            if checks_quotes and '"' in texts[0]:
                if joins_rows(texts, self.delimiter, named):
                    cause = f"quotes join {len(texts):,} lines that look like separate rows"
                    raise self._error(line, f"{cause}; {_CHOOSE_QUOTES}")
                values = (cells[index] for index in indexes.values())
                if is_plain_tsv and (value := needlessly_quoted(texts[0], values)):
                    cause = f"the quotes around {value!r:.60} may be part of the value"
                    raise self._error(line, f"{cause}; {_CHOOSE_QUOTES}")
            for index, nulls in nullable.items():
                if cells[index].strip() in nulls:
                    cells[index] = ""
            yield _record(line, cells, indexes)

    def _csv_rows(
        self, lines: Iterable[str], line: int, header: str
    ) -> Iterator[tuple[int, list[str], list[str]]]:
        """Yield each row's first line number, lines and cells."""
        texts: list[str] = []
        row_chars = 0

        def bounded_lines() -> Iterator[str]:
            nonlocal row_chars
            for text in lines:
                row_chars += len(text)  # quoted line breaks let a row span any number of lines
                if row_chars >= ROW_CHARS_MAX:
                    raise csv.Error(f"row exceeds {ROW_CHARS_MAX:,} characters")
                texts.append(text)
                yield text

        assert self.delimiter is not None
        reader = csv.reader(
            bounded_lines(),
            delimiter=self.delimiter,
            quotechar=self._quote,
            skipinitialspace=f"{self.delimiter} " in header,
            strict=True,
        )
        try:
            for cells in reader:
                yield line, texts, cells
                line, texts, row_chars = line + len(texts), [], 0
        except csv.Error as error:
            remedy = "" if self.quotes else ", or pass --quotes literal if they are part of values"
            raise self._error(line, f"invalid CSV ({error}); check the quotes{remedy}") from None

    def _mismatch(self, expected: int, actual: int) -> str:
        cause = f"expected {expected} columns, found {actual}"
        if actual < expected:
            return cause
        return f"{cause}; quote values that contain {self.delimiter!r}, or name every column"

    def _find_header(self, head: list[str]) -> tuple[int, str]:
        """Return the index and delimiter of the first line that has all required columns."""
        candidates = []
        for index in range(len(head)):
            for delimiter in _DELIMITERS:
                reader = csv.reader(
                    head[index:], delimiter=delimiter, quotechar=self._quote, skipinitialspace=True
                )
                try:
                    cells = [cell for cell in next(reader)[:COLUMNS_MAX] if cell]
                except csv.Error:
                    cells = []
                missing = [
                    field
                    for field in self.fields.values()
                    if field.required and not _matches(field, cells)
                ]
                if not missing:
                    return index, delimiter
                candidates.append((len(missing), -len(cells), index, missing[0], cells[:20]))
        _, _, index, field, cells = min(candidates)
        remedy = f"; select one with {field.option}" if field.option else ""
        found = ", ".join(repr(cell[:40]) for cell in cells) or "empty lines"
        raise self._error(index + 1, f"no column {field.headers[0]!r} among {found}{remedy}")

    def _select(self, header: Sequence[str], line: int) -> dict[str, int]:
        indexes = {}
        for name, field in self.fields.items():
            matches = _matches(field, header)
            if len(matches) > 1:
                raise self._error(line, f"duplicate column {header[matches[0]]!r}")
            if matches:
                indexes[name], self.headers[name] = matches[0], header[matches[0]].strip()
        for index, cell in enumerate(header):
            if index not in indexes.values() and len(self.unread) < COLUMNS_MAX:
                self.unread.setdefault(cell.strip()[:_HEADER_CHARS_MAX], line)
        self.selected.update(indexes)
        self.is_export = any(names.issubset(header) for names in _EXPORT_HEADERS)
        return indexes


def _head(lines: Iterator[str]) -> list[str]:
    """Take the lines that may contain the header."""
    head, size = [], 0
    for line in lines:
        head.append(line)
        size += len(line)
        if len(head) == HEADER_LINES_MAX or size >= ROW_CHARS_MAX:
            break
    return head


def _record(line: int, cells: Sequence[Any], indexes: Mapping[str, int]) -> Record:
    values = {name: cells[i] for name, i in indexes.items() if cells[i] not in ("", None)}
    return Record(line, values, indexes)


def _matches(field: Field, header: Sequence[str]) -> list[int]:
    for name in map(_normalized, field.headers):
        if indexes := [index for index, cell in enumerate(header) if _normalized(cell) == name]:
            return indexes
    return []


def _normalized(header: str) -> str:
    header = header.lstrip("\ufeff").strip().casefold()
    if header.startswith("groups."):  # a-b and a_b are different groupings
        return header
    return re.sub(r"[\s_-]+", "_", header)


def _unique_keys(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    document = dict(pairs)
    if len(document) < len(pairs):
        raise ValueError("a field occurs twice")
    return document


_DECODER = json.JSONDecoder(object_pairs_hook=_unique_keys)
