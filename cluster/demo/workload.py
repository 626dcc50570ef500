"""Workload: reads the demo's input as entries of each region.

There are two inputs: the departures of New York's three airports (departures.py), and user files.

User files are CSV with a header, JSON Lines or a JSON array, plain or `.gz`, with the columns

    region   the region that receives the write (at most 8; lower-cased, `A-Z a-z 0-9 . _ -`)
    board    the board it is for
    member   the member
    add      an integer, for boards with rule `sum`; or
    score    an integer, for boards with rule `best` or `latest`
    at       optional: a date or ms since 1970; without it, 2020-01-01 plus the row's number in ms
    data     optional, with `score`: JSON, shown with the score

Boards come from a JSON file `{"board": {"rule": ..., "order": ..., "ties": ..., ...}}` in the form
of PUT /v1/boards/{board}; those that it does not name are taken as `sum` (rows with `add`) or
`best` (rows with `score`), with ties `member`. A row that adds 0 is skipped: it changes no total.
"""

from __future__ import annotations

import gzip
import json
import re
import zlib
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple, Protocol

import msgspec

from agent.boards.definition import Definition, check
from agent.crdt.space import BOARD_NAME
from agent.errors import TallyringError
from agent.host.text_files import TextFileError, decode_text
from cluster.demo.expected import Entry
from cluster.local_ring.board_spec import BoardSpec
from cluster.tables.errors import InputError
from cluster.tables.fields import Field
from cluster.tables.records import NULLS, Record, rereadable
from cluster.tables.table import Conventions, Table

REGIONS_MAX = 8
_NULLS = dict.fromkeys(("add", "score", "at", "data"), (*NULLS, "null"))
_FIELDS = {
    name: Field((name,), required=name in ("region", "board"), nulls=_NULLS.get(name, ()))
    for name in ("region", "board", "member", "add", "score", "at", "data")
}
_DEFAULT_AT_MS = 1_577_836_800_000
_REGION = re.compile(r"[a-z0-9][a-z0-9._-]{0,63}")


class Retry(NamedTuple):
    """An entry with a key that is sent again, to a region that may have it already."""

    region: str
    entry: Entry


@dataclass(frozen=True, slots=True)
class Row:
    """One row of the input: its region, its entries, and the counters that it increments."""

    region: str
    entries: tuple[Entry, ...]
    counters: tuple[str, ...] = ()
    retries: tuple[Retry, ...] = ()


@dataclass(frozen=True, slots=True)
class Pace:
    """How the agents' manual clocks follow rows that are sorted by time.

    starts_ms: the time before the first row, in Unix ms.
    step_ms: the maximum time span of the entries in one request.
    in_flight: the number of concurrent requests per agent.
    rest_ms: how far the clocks advance after the last row.
    """

    starts_ms: int
    step_ms: int
    in_flight: int
    rest_ms: int


class Workload(Protocol):
    """An input: its regions, its boards, and its rows in order."""

    @property
    def regions(self) -> tuple[str, ...]:
        """The regions that write."""

    @property
    def boards(self) -> Mapping[str, BoardSpec]:
        """The boards by name."""

    @property
    def rows_total(self) -> int:
        """The number of rows."""

    @property
    def pace(self) -> Pace | None:
        """How manual clocks follow the rows; None: the agents use the system's clock."""

    def rows(self) -> Iterator[Row]:
        """All rows, from the first; may be called again."""


class OwnInput:
    """A user's CSV or JSON lines; the module docstring describes the columns.

    Raises:
        InputError: the file, or the file of boards, can't be used.
    """

    pace = None

    def __init__(
        self,
        path: Path,
        boards: Path | None = None,
        decimal_mark: str | None = None,
        date_order: str | None = None,
        **options: Any,
    ) -> None:
        given = _read_boards(boards) if boards else {}
        self._rows: list[Row] = []
        self.skipped = 0
        regions: dict[str, None] = {}
        self.boards: dict[str, BoardSpec] = {}
        chosen = {name: value for name, value in options.items() if value is not None}
        defaults: dict[str, Any] = {"spaces": "keep", "quotes": "csv", "apostrophes": "remove"}
        conventions = Conventions(
            decimal_mark=decimal_mark, date_order=date_order, **(defaults | chosen)
        )
        with rereadable(path) as (file, name):
            table = Table(file, _FIELDS, conventions, name)
            for record in table.records:
                row = _own_row(table, record, given, self.boards)
                if row is None:
                    self.skipped += 1
                    continue
                regions.setdefault(row.region)
                self._rows.append(row)
        if not self._rows:
            raise InputError(f"{name}: contains no rows")
        if len(regions) > REGIONS_MAX:
            raise InputError(f"{name}: has {len(regions)} regions; the maximum is {REGIONS_MAX}")
        self.regions: tuple[str, ...] = tuple(regions)
        self.rows_total = len(self._rows)

    def rows(self) -> Iterator[Row]:
        """All rows, in the file's order."""
        return iter(self._rows)


def _read(path: Path) -> str:
    try:
        content = path.read_bytes()
        return decode_text(gzip.decompress(content) if path.suffix == ".gz" else content, str(path))
    except TextFileError as error:
        raise InputError(str(error)) from error
    except (OSError, EOFError, zlib.error) as error:
        raise InputError(f"cannot read {path}: {error}") from error


def _json(text: str, place: str) -> Any:
    try:
        return json.loads(text)
    except (ValueError, RecursionError) as error:
        raise InputError(f"{place}: not JSON: {error}") from error


def _own_row(
    table: Table,
    record: Record,
    given: Mapping[str, BoardSpec],
    boards: dict[str, BoardSpec],
) -> Row | None:
    """Parse one row, and add its board to `boards`; None for a row that adds 0."""
    place, values = f"{table.records.name}:{record.line}", record.values
    region = table.text(record, "region").lower()
    board, member = table.text(record, "board"), table.text(record, "member")
    if not _REGION.fullmatch(region):
        raise InputError(f"{place}: region: {region!r} is not a valid name (a-z 0-9 . _ -)")
    if not BOARD_NAME.fullmatch(board):
        raise InputError(f"{place}: board: {board!r} is not a valid name (a-z 0-9 . _ -)")
    if ("add" in values) == ("score" in values):
        raise InputError(f"{place}: either 'add' or 'score' is required")
    column = "add" if "add" in values else "score"
    rule = "sum" if column == "add" else "best"
    spec = boards.setdefault(board, given.get(board) or BoardSpec(board, rule, ties="member"))
    if (spec.rule == "sum") != (column == "add"):
        raise InputError(f"{place}: {column}: board {board!r} has rule {spec.rule!r}")
    number = _integer(table.number(record, column), f"{place}: {column}")
    if column == "add" and number == 0:
        return None
    at = str(values.get("at", _DEFAULT_AT_MS + record.line))
    at_ms = int(at) if re.fullmatch(r"-?\d{1,18}", at) else table.time_ms(record, "at")
    return Row(region, (Entry(board, member, number, at_ms, table.document(record, "data")),))


def _integer(value: Any, place: str) -> int:
    try:
        if isinstance(value, str):
            return int(value)
        if not isinstance(value, bool) and value == int(value):
            return int(value)
    except (TypeError, ValueError, OverflowError):
        pass
    raise InputError(f"{place}: {value!r} is not an integer")


def _read_boards(path: Path) -> dict[str, BoardSpec]:
    document = _json(_read(path), str(path))
    if not isinstance(document, dict):
        raise InputError(f"{path}: not a JSON object of boards")
    return {name: _spec(path, name, body) for name, body in document.items()}


def _spec(path: Path, name: str, body: Any) -> BoardSpec:
    known = {"rule", "order", "ties", "grow_only", "score"}
    if not isinstance(body, dict) or body.get("rule") not in ("sum", "best", "latest"):
        raise InputError(f"{path}: {name}: needs a rule: sum, best or latest")
    if body.keys() - known:
        raise InputError(
            f"{path}: {name}: {min(body.keys() - known)!r} is not supported by the demo"
        )
    options = dict(body)
    score = options.pop("score", None)
    bounds = None
    if score is not None:
        place = f"{path}: {name}: score"
        if not isinstance(score, dict) or not {"min", "max"} <= score.keys():
            raise InputError(f"{place}: min and max are required")
        bounds = _integer(score["min"], f"{place}.min"), _integer(score["max"], f"{place}.max")
    spec = BoardSpec(name, score=bounds, **options)
    try:
        check(msgspec.convert(spec.document() | options, Definition))
    except (msgspec.ValidationError, TallyringError) as error:
        raise InputError(f"{path}: {name}: {error}") from error
    return spec
