"""Validates a file's records, and converts them to rows."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import suppress
from datetime import UTC

from agent.boards.groupings import value_bytes
from agent.entry import key_bytes
from agent.errors import Refused
from agent.pairs import is_family
from cluster.commands.common.families import row_name
from cluster.commands.transfer.file_options import ERASED, UNREAD_TIME, FileOptions
from cluster.commands.transfer.reshaping.places import Places
from cluster.commands.transfer.reshaping.stage import Reading
from cluster.commands.transfer.reshaping.times import TimeColumn
from cluster.commands.transfer.reshaping.unread_groups import unread_groups
from cluster.commands.transfer.sources import describe
from cluster.commands.transfer.spool import Row
from cluster.commands.transfer.validation import BOARD, NeedsRounding, Validator
from cluster.tables.errors import InputError
from cluster.tables.records import Record
from cluster.tables.table import Table
from cluster.tables.times import instants_ms

TIME_CHARS_MAX = 60


class RowReader:
    """A file with the fields `member`, `score` or the board's columns, `at`, `key` and `data`.

    `skipped` counts the records without a score, `erased` those of erased members, and `excluded`
    those of each `--skip-member`.
    """

    def __init__(
        self,
        table: Table,
        validator: Validator,
        times: TimeColumn,
        places: Places,
        options: FileOptions,
    ) -> None:
        self.skipped = 0
        self.erased = 0
        self.excluded = Counter[str]()
        self._table = table
        self._validator = validator
        self._times = times
        self._places = places
        self._options = options
        self._is_dated = options.is_dated
        self._tiers = {
            f"groups.{grouping.name}": [tier.name for tier in grouping.tiers]
            for grouping in validator.definition.groups or ()
            if grouping.tiers
        }
        keeps_results = validator.results and not validator.adds_results
        self._keeps_data = keeps_results or validator.rule.best_wins or validator.rule.last_wins
        self._has_unstored_data = False
        self._boards: set[str] = set()  # in a file for a single board; the first two, and that one

    def readings(self, source: int) -> Iterator[Reading]:
        """Yield each record that has a score. Raises InputError if reading cannot continue."""
        for record in self._table.records:
            label = str(record.values.get("member", ""))
            if label in self._options.skip_member:
                self.excluded[label] += 1
            elif not label and str(record.values.get(ERASED)).lower() == "true":
                self.erased += 1
            elif all(map(record.is_blank, self._validator.decimals)):
                self.skipped += 1
            else:
                yield self._reading(record, source, label)

    def problems(self) -> Iterator[InputError]:
        """Yield the problems of whole columns, once all records are read."""
        options, records = self._options, self._table.records
        yield from self._times.problems()
        if len(self._boards) > 1 and (records.is_export or self._validator.board in self._boards):
            remedy = "import it into their family, or keep only the rows of one"
            yield InputError(f"{records.name}: has rows of several boards; {remedy}")
        if not records.is_export:  # which may be edited, or copied to a board with another order
            yield from self._places.problems(records.name)
        if not (options.no_groups or options.group_column or options.columns == "members"):
            yield from unread_groups(records, self._validator.definition)

    def warnings(self) -> Iterator[str]:
        """Yield what the board cannot take from the file, once all records are read."""
        records = self._table.records
        if not self._is_dated:
            yield from self._places.warnings()
        if self._has_unstored_data:
            yield "the column 'data' is left out: this board does not store data"
        for header in () if self._options.no_groups else records.unread:
            if header.startswith("groups.") and header not in records.fields:
                yield f"the column {header!r} is left out: the board has no such grouping"

    def questions(self, record: Record) -> Iterator[InputError]:
        """The problems that an option would settle, of each cell by itself."""
        readers: dict[str, Callable[[Record, str], object]] = {"member": self._table.text}
        readers |= dict.fromkeys(self._validator.decimals, self._number)
        problems = [*self._times.cell_problems(record)]
        for field, read in readers.items():
            try:
                read(record, field)
            except InputError as error:
                problems.append(error)
        return (problem for problem in problems if problem.answers)

    def _reading(self, record: Record, source: int, label: str) -> Reading:
        rounded_before = self._validator.rounded
        try:
            row, numbers = self._row(record, source)
        except InputError as error:
            problem = error
        except Refused as error:
            field, _, cause = describe(error).partition(": ")
            answers = ["--round"] if isinstance(error, NeedsRounding) else []
            problem = self._table.error(record, field.removeprefix("score."), cause, answers)
        else:
            self._places.add(record, row)
            return Reading(row, label, numbers, self._validator.rounded - rounded_before)
        row = Row(record.line, "", 0, source=source, time_text=_storable(_time_text(record)))
        others = (each for each in self.questions(record) if each.answers != problem.answers)
        numbers_read = self._readable_numbers(record)
        return Reading(row, _storable(label), numbers_read, problems=[problem, *others])

    def _row(self, record: Record, source: int) -> tuple[Row, list[float]]:
        table, validator = self._table, self._validator
        member = validator.renamed(table.text(record, "member"))
        numbers = {name: self._number(record, name) for name in validator.decimals}
        stored = validator.stored_score(
            member, numbers if validator.format.columns else numbers["score"]
        )
        if is_family(validator.board):
            board = table.text(record, BOARD)
            validator.check_in_family(board)
            member = row_name(member, board)
        elif BOARD in record.values:
            board = str(record.values[BOARD])
            if len(self._boards) < 2 or board == validator.board:
                self._boards.add(board)
        at_ms = calendar_ms = read_ms = None
        if self._is_dated or "at" in record.values:
            at_ms, calendar_ms, read_ms = self._times.read(record)
        elif UNREAD_TIME in record.values:
            with suppress(InputError):
                read_ms = instants_ms(table.moment(record, UNREAD_TIME), UTC)[0]
        key, data = "", self._data(record)
        if "key" in table.records.fields:
            key = key_bytes(table.text(record, "key")).decode()
        elif validator.adds_results:
            key = str(at_ms)  # a member's rows of one time are added up
        row = Row(
            record.line,
            member,
            stored,
            at_ms,
            key,
            data,
            read_ms,
            named_data=data if data and table.records.fields["data"].required else None,
            groups=self._groups(record),
            calendar_ms=calendar_ms,
            source=source,
            time_text=_time_text(record),
        )
        return row, [*map(float, numbers.values())]

    def _number(self, record: Record, field: str) -> int | float:
        try:
            return self._table.number(record, field, self._validator.decimals[field])
        except InputError as error:
            if self._options.columns != "members" or error.answers:
                raise
            remedy = "if this column is not a member, leave it out with --skip-member"
            raise InputError(f"{error}; {remedy}") from None

    def _readable_numbers(self, record: Record) -> list[float | None]:
        numbers: dict[str, float | None] = dict.fromkeys(self._validator.decimals)
        for name in numbers:
            with suppress(InputError, OverflowError):
                numbers[name] = float(self._number(record, name))
        return [*numbers.values()]

    def _groups(self, record: Record) -> str | None:
        """Read the fields `groups.NAME` as JSON. An empty cell keeps the member's group."""
        groups = {
            name.removeprefix("groups."): self._group(record, name)
            for name in record.values
            if name.startswith("groups.")
        }
        return json.dumps(groups, sort_keys=True) if groups else None

    def _group(self, record: Record, field: str) -> str:
        if field in self._tiers:
            return self._table.choice(record, field, self._tiers[field])
        return value_bytes(self._table.text(record, field), field).decode()

    def _data(self, record: Record) -> str | None:
        """Read `data`, if the board stores it or an option names its column."""
        table = self._table
        if "data" not in record.values or table.records.shares_column("data"):
            return None
        if not (self._keeps_data or table.records.fields["data"].required):
            self._has_unstored_data = True
            return None
        try:
            return json.dumps(table.document(record, "data"), sort_keys=True, allow_nan=False)
        except InputError as error:
            raise InputError(f"{error}; --no-data leaves it out", ["--no-data"]) from None
        except ValueError as error:
            raise table.error(record, "data", str(error)) from None


def _time_text(record: Record) -> str:
    return str(record.values.get("at", "")).strip()[:TIME_CHARS_MAX]


def _storable(text: str) -> str:
    """JSON can spell half of a surrogate pair, which SQLite rejects."""
    return text.encode(errors="replace").decode()
