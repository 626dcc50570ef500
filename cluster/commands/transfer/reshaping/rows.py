"""Validates a file's records, and converts them to rows."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import suppress

from agent.boards.groupings import value_bytes
from agent.entry import key_bytes
from agent.errors import Refused
from cluster.commands.terminal import plural
from cluster.commands.transfer.file_options import FileOptions
from cluster.commands.transfer.reshaping.places import Places
from cluster.commands.transfer.reshaping.stage import Reading
from cluster.commands.transfer.reshaping.times import TimeColumn
from cluster.commands.transfer.reshaping.unread_groups import unread_groups
from cluster.commands.transfer.sources import describe
from cluster.commands.transfer.spool import Row
from cluster.commands.transfer.validation import NeedsRounding, Validator
from cluster.tables.errors import InputError
from cluster.tables.records import Record
from cluster.tables.table import Table

TIME_CHARS_MAX = 60


class RowReader:
    """A file with the fields `member`, `score` or the board's columns, `at`, `key` and `data`.

    `skipped` counts the records without a score, and `excluded` those of `--skip-member`.
    """

    def __init__(
        self,
        table: Table,
        validator: Validator,
        times: TimeColumn,
        places: Places,
        options: FileOptions,
    ) -> None:
        self.skipped = self.excluded = 0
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
        self._data_ignored = 0
        self._unseen_members = dict.fromkeys(options.skip_member)

    def readings(self, source: int) -> Iterator[Reading]:
        """Yield each record that has a score. Raises InputError if reading cannot continue."""
        for record in self._table.records:
            label = str(record.values.get("member", ""))
            if label in self._options.skip_member:
                self.excluded += 1
                self._unseen_members.pop(label, None)
            elif all(map(record.is_blank, self._validator.decimals)):
                self.skipped += 1
            else:
                yield self._reading(record, source, label)

    def warnings(self) -> list[str]:
        """What was left out, once all records are read. Raises InputError for unknown groupings."""
        records = self._table.records
        warnings = [*self._places.warnings()]
        if not self._options.no_groups and self._options.columns != "members":
            warnings += unread_groups(records, self._validator.definition)
        if self._data_ignored:
            cause = "it is not JSON" if self._keeps_data else "this board does not store data"
            rows = plural(self._data_ignored, "row")
            warnings.append(f"the `data` of {rows} is left out: {cause}")
        for member in self._unseen_members:
            warnings.append(f"{records.name} has no member {member!r:.60} to skip")
        return warnings

    def _reading(self, record: Record, source: int, label: str) -> Reading:
        rounded_before = self._validator.rounded
        try:
            row, numbers = self._row(record, source)
        except InputError as error:
            problem = error
        except Refused as error:
            field, _, cause = describe(error).partition(": ")
            suggested = {"--round": True} if isinstance(error, NeedsRounding) else None
            problem = self._table.error(record, field.removeprefix("score."), cause, suggested)
        else:
            self._places.add(record, row)
            return Reading(row, label, numbers, self._validator.rounded - rounded_before)
        row = Row(record.line, "", 0, source=source, time_text=_storable(_time_text(record)))
        return Reading(row, _storable(label), self._readable_numbers(record), problem=problem)

    def _row(self, record: Record, source: int) -> tuple[Row, list[float]]:
        table, validator = self._table, self._validator
        member = validator.renamed(table.text(record, "member"))
        numbers = {name: self._number(record, name) for name in validator.decimals}
        stored = validator.stored_score(
            member, numbers if validator.format.columns else numbers["score"]
        )
        at_ms = calendar_ms = read_ms = None
        if self._is_dated or "at" in record.values:
            at_ms, calendar_ms, read_ms = self._times.read(record)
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
            if self._options.columns != "members" or error.suggested:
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
        """Read `data`. A column that no option named may mean something else, such as a date."""
        table = self._table
        if "data" not in record.values or table.records.shares_column("data"):
            return None
        is_named = table.records.fields["data"].required
        try:
            if is_named or self._keeps_data:
                return json.dumps(table.document(record, "data"), sort_keys=True, allow_nan=False)
        except InputError:
            if is_named:
                raise
        except ValueError as error:
            raise table.error(record, "data", str(error)) from None
        self._data_ignored += 1
        return None


def _time_text(record: Record) -> str:
    return str(record.values.get("at", "")).strip()[:TIME_CHARS_MAX]


def _storable(text: str) -> str:
    """JSON can spell half of a surrogate pair, which SQLite rejects."""
    return text.encode(errors="replace").decode()
