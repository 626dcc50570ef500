"""Streams a file's records, detecting its compression, encoding, format and header row."""

from __future__ import annotations

import csv
import gzip
import json
import re
import zlib
from collections.abc import Generator, Iterable, Iterator, Mapping, Sequence
from functools import partial
from io import TextIOWrapper
from itertools import chain, islice
from pathlib import Path
from typing import Any, NamedTuple

from agent.text_files import encoding_of

HEADER_LINES_MAX = 50
LINE_CHARS_MAX = 2**20
_DELIMITERS = ",;\t|"
_JSON_SUFFIXES = {".json", ".jsonl", ".ndjson"}
_WORKBOOK_MAGIC = (b"PK\x03\x04", b"\xd0\xcf\x11\xe0")
_NOT_TEXT = re.compile("[\0\udc80-\udcff]")


class InputError(Exception):
    """Input is unusable. The message names the source and, if known, the line and column."""


class Field(NamedTuple):
    """A column to read: its accepted headers by preference, and the option that renames it."""

    headers: tuple[str, ...]
    required: bool = True
    option: str = ""


class Record(NamedTuple):
    """The non-empty values of a row by field name, and the line on which the row starts."""

    line: int
    values: dict[str, Any]


class Records:
    """The rows of a CSV or JSON Lines file. Other columns than `fields` are ignored.

    Reading sets `delimiter` (None for JSON Lines), `headers` (each field's name in the file) and
    `bytes_read`.
    """

    def __init__(self, path: Path, fields: Mapping[str, Field]) -> None:
        self.path = path
        self.fields = fields
        self.delimiter: str | None = None
        self.headers = {name: field.headers[0] for name, field in fields.items()}
        self.bytes_read = 0

    def __iter__(self) -> Iterator[Record]:
        lines = self._lines()
        try:
            head = list(islice(lines, HEADER_LINES_MAX))
            start = "".join(head).lstrip()
            if start.startswith("{") or _JSON_SUFFIXES & set(map(str.lower, self.path.suffixes)):
                yield from self._json_records(chain(head, lines))
            elif start:
                yield from self._csv_records(head, lines)
        except (OSError, EOFError, zlib.error, UnicodeError) as error:
            reason = getattr(error, "strerror", None) or error
            raise InputError(f"cannot read {self.path}: {reason}") from error
        finally:
            lines.close()

    def _error(self, line: int, cause: str) -> InputError:
        return InputError(f"{self.path}:{line}: {cause}")

    def _lines(self) -> Generator[str, None, None]:
        with self.path.open("rb") as file:
            stream = gzip.GzipFile(fileobj=file) if file.peek(2)[:2] == b"\x1f\x8b" else file
            magic = stream.peek(4)
            if magic.startswith(_WORKBOOK_MAGIC):
                raise InputError(f"{self.path}: is a workbook or archive; save it as CSV (UTF-8)")
            with TextIOWrapper(stream, encoding_of(magic), "surrogateescape", newline="") as text:
                for number, line in enumerate(iter(partial(text.readline, LINE_CHARS_MAX), ""), 1):
                    if len(line) == LINE_CHARS_MAX:
                        raise self._error(number, f"line exceeds {LINE_CHARS_MAX:,} characters")
                    if invalid := _NOT_TEXT.search(line):
                        cause = f"character {invalid.end()} is not UTF-8 text; save it as UTF-8"
                        raise self._error(number, cause)
                    if number % 1_000 == 0 and file.seekable():
                        self.bytes_read = file.tell()
                    yield line

    def _json_records(self, lines: Iterable[str]) -> Iterator[Record]:
        decode = json.JSONDecoder(object_pairs_hook=_unique_keys).decode
        names: list[str] = []
        indexes: dict[str, int] = {}
        unseen = {name for name, field in self.fields.items() if field.required}
        for number, line in enumerate(lines, 1):
            if not line.strip():
                continue
            try:
                document = decode(line)
            except (ValueError, RecursionError) as error:
                cause = f"not JSON Lines (one object per line): {error}"
                raise self._error(number, cause) from None
            if not isinstance(document, dict):
                raise self._error(number, "not a JSON object; expected one object per line")
            if isinstance(document.get("score"), dict):  # the API's form of columns
                document.update(document.pop("score"))
            if names != list(document):
                names = list(document)
                indexes = self._select(names, number)
                unseen -= indexes.keys()
            yield _record(number, list(document.values()), indexes)
        if names and unseen:
            raise InputError(f"{self.path}: no line has a field {self.headers[min(unseen)]!r}")

    def _csv_records(self, head: list[str], rest: Iterable[str]) -> Iterator[Record]:
        skipped, self.delimiter = self._find_header(head)
        reader = csv.reader(
            chain(head[skipped:], rest),
            delimiter=self.delimiter,
            skipinitialspace=f"{self.delimiter} " in head[skipped],
            strict=True,
        )
        next_line = skipped + 1
        try:
            header = next(reader)
            indexes = self._select(header, next_line)
            named = max(index for index, name in enumerate(header) if name.strip()) + 1
            next_line = skipped + reader.line_num + 1
            for cells in reader:
                line, next_line = next_line, skipped + reader.line_num + 1
                if not "".join(cells).strip() or cells == header:
                    continue
                if len(cells) < named or any(cells[len(header) :]):
                    raise self._error(line, f"expected {named} columns, found {len(cells)}")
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
                    cells = [cell for cell in next(reader) if cell]
                except csv.Error:
                    cells = []
                missing = [
                    field
                    for field in self.fields.values()
                    if field.required and not _matches(field, cells)
                ]
                if not missing:
                    return index, delimiter
                candidates.append((len(missing), -len(cells), index, missing[0], cells))
        _, _, index, field, cells = min(candidates)
        remedy = f"; select one with {field.option}" if field.option else ""
        found = ", ".join(repr(cell[:40]) for cell in cells[:20])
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
    return re.sub(r"[\s_-]+", "_", header.lstrip("\ufeff").strip()).casefold()


def _unique_keys(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    document = dict(pairs)
    if len(document) < len(pairs):
        raise ValueError("a field occurs twice")
    return document
