"""Streams a file's records, detecting its compression, encoding, format and header row."""

from __future__ import annotations

import csv
import gzip
import json
import re
import sys
import zlib
from collections.abc import Generator, Iterable, Iterator, Mapping, Sequence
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

HEADER_LINES_MAX = 50
ROW_CHARS_MAX = 2**20
COLUMNS_MAX = 2**14  # as in Excel
NULLS = ("NULL", "\\N")  # as databases write them
_DELIMITERS = ",;\t|"
_JSON_SUFFIXES = {".json", ".jsonl", ".ndjson"}
_JSON_ARRAY = re.compile(r"\[\s*([{\]]|$)")
_WORKBOOK_MAGIC = (b"PK\x03\x04", b"\xd0\xcf\x11\xe0")
_NOT_TEXT = re.compile("[\0\udc80-\udcff]")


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
    """The non-empty values of a row by field name, and the line on which the row starts."""

    line: int
    values: dict[str, Any]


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

    Reading sets `delimiter` (None for JSON), `headers` (each field's name in the file) and
    `bytes_read`.
    """

    def __init__(self, path: Path, fields: Mapping[str, Field], name: str = "") -> None:
        self.path = path
        self.name = name or str(path)
        self.fields = fields
        self.delimiter: str | None = None
        self.headers = {name: field.headers[0] for name, field in fields.items()}
        self.bytes_read = 0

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

    def _error(self, line: int, cause: str) -> InputError:
        return InputError(f"{self.name}:{line}: {cause}")

    def _pieces(self) -> Generator[str, None, None]:
        """Yield lines, splitting those that reach ROW_CHARS_MAX."""
        with self.path.open("rb") as file:
            stream = gzip.GzipFile(fileobj=file) if file.peek(2)[:2] == b"\x1f\x8b" else file
            magic = stream.peek(4)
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
        unseen = {name for name, field in self.fields.items() if field.required}
        for number, document in documents:
            if not isinstance(document, dict):
                raise self._error(number, "not a JSON object; expected one object per row")
            if isinstance(document.get("groups"), dict):  # the API's form of groups
                document |= {
                    f"groups.{name}": each for name, each in document.pop("groups").items()
                }
            if isinstance(document.get("score"), dict):  # the API's form of columns
                document.update(document.pop("score"))
            if names != list(document):
                names = list(document)
                indexes = self._select(names, number)
                unseen -= indexes.keys()
            cells = list(document.values())
            record = _record(number, cells, indexes)
            for name, index in indexes.items():
                if cells[index] == "" and self.fields[name].keeps_empty:
                    record.values[name] = ""
            yield record
        if names and unseen:
            raise InputError(f"{self.name}: no row has a field {self.headers[min(unseen)]!r}")

    def _csv_records(self, head: list[str], rest: Iterable[str]) -> Iterator[Record]:
        skipped, self.delimiter = self._find_header(head)
        next_line, row_chars = skipped + 1, 0

        def bounded_lines() -> Iterator[str]:
            nonlocal row_chars
            for text in chain(head[skipped:], rest):
                row_chars += len(text)  # quoted line breaks let a row span any number of lines
                if row_chars >= ROW_CHARS_MAX:
                    raise csv.Error(f"row exceeds {ROW_CHARS_MAX:,} characters")
                yield text

        reader = csv.reader(
            bounded_lines(),
            delimiter=self.delimiter,
            skipinitialspace=f"{self.delimiter} " in head[skipped],
            strict=True,
        )
        try:
            header = next(reader)
            indexes = self._select(header, next_line)
            named = max(index for index, name in enumerate(header) if name.strip()) + 1
            nullable = {i: self.fields[n].nulls for n, i in indexes.items() if self.fields[n].nulls}
            next_line, row_chars = skipped + reader.line_num + 1, 0
            for cells in reader:
                line, next_line, row_chars = next_line, skipped + reader.line_num + 1, 0
                if not "".join(cells).strip() or cells == header:
                    continue
                if len(cells) < named or any(cells[len(header) :]):
                    raise self._error(line, f"expected {named} columns, found {len(cells)}")
                for index, nulls in nullable.items():
                    if cells[index].strip() in nulls:
                        cells[index] = ""
                yield _record(line, cells, indexes)
        except csv.Error as error:
            raise self._error(next_line, f"invalid CSV ({error}); check the quotes") from None

    def _find_header(self, head: list[str]) -> tuple[int, str]:
        """Return the index and delimiter of the first line that has all required columns."""
        candidates = []
        for index in range(len(head)):
            for delimiter in _DELIMITERS:
                reader = csv.reader(head[index:], delimiter=delimiter, skipinitialspace=True)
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
    return Record(
        line, {name: cells[i] for name, i in indexes.items() if cells[i] not in ("", None)}
    )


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
