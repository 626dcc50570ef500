"""The interface of an import's sources, and the source that reads a file."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import suppress
from itertools import chain, pairwise
from typing import Protocol

from agent.boards.groupings import value_bytes
from agent.entry import key_bytes
from agent.errors import Refused
from cluster.commands.terminal import plural
from cluster.commands.transfer.dates import DatePlacer
from cluster.commands.transfer.places import Places
from cluster.commands.transfer.spool import Row
from cluster.commands.transfer.totals import ColumnSums, is_total_label
from cluster.commands.transfer.unread_groups import unread_groups
from cluster.commands.transfer.validation import Validator
from cluster.tables.records import InputError, Record, Records
from cluster.tables.table import Table

RESULT_TIMES = ("timestamp", "date")  # headers that are read only with --results


class Source(Protocol):
    """Rows to import. `name` identifies the source in messages and contains no password.

    `warnings` says what was left out, and `skipped` counts the rows without a score, once all rows
    are read. `file` is None for Redis. `is_renamed` is whether a prefix changes the members.
    """

    name: str
    warnings: list[str]
    skipped: int
    file: Records | None
    is_renamed: bool

    def is_dated(self, row: Row) -> bool:
        """Whether --results would find a time for a row that was just read."""

    def rows(self) -> Iterator[Row | InputError]:
        """Yield each row or its error. Raises InputError if reading cannot continue."""

    def progress(self) -> tuple[int, int]:
        """Return the amount read and the total, in the same unit."""


class FileSource:
    """A file with the fields `member`, `score` or the board's columns, `at`, `key` and `data`.

    `total_row` is `skip`, `keep`, or None to reject a last row that holds the columns' sums.
    """

    def __init__(
        self,
        table: Table,
        validator: Validator,
        dates: DatePlacer,
        places: Places,
        total_row: str | None,
        *,
        no_groups: bool,
    ) -> None:
        self.name = table.records.name
        self.warnings: list[str] = []
        self.skipped = 0
        self.file: Records | None = table.records
        self.is_renamed = any(validator.prefixes)
        self._table = table
        self._validator = validator
        self._total_row = total_row
        self._dates = dates
        self._places = places
        self._tiers = {
            f"groups.{grouping.name}": [tier.name for tier in grouping.tiers]
            for grouping in validator.definition.groups or ()
            if grouping.tiers
        }
        self._no_groups = no_groups
        keeps_results = validator.results and not validator.adds_results
        self._keeps_data = keeps_results or validator.definition.rule in ("best", "latest")
        self._sums = ColumnSums(len(validator.decimals))
        self._data_ignored = 0

    def is_dated(self, row: Row) -> bool:
        """Whether the row has a time, or the file has a column of times that is not read."""
        return row.at_ms is not None or any(map(self._table.records.unread_column, RESULT_TIMES))

    def progress(self) -> tuple[int, int]:
        """Return bytes read and the file size."""
        return self._table.records.bytes_read, self._table.records.path.stat().st_size

    def rows(self) -> Iterator[Row | InputError]:
        """Yield each row or its error."""
        for record, following in pairwise(chain(self._scored_records(), [None])):
            assert record is not None
            try:
                if following is not None or not self._skips_total(record):
                    row = self._row(record)
                    self._places.add(record, row)
                    yield row
            except InputError as error:
                yield error
            except Refused as error:
                field, _, cause = describe(error).partition(": ")
                yield self._table.error(record, field.removeprefix("score."), cause)
        self.warnings += [*self._table.warnings.values(), *self._places.warnings()]
        if self._total_row != "keep" and (total := self._sums.included_total()):
            self.warnings.append(
                f"{self.name}:{total.line}: {total.member!r:.60} has the sum of the other rows, but"
                " is read as a member; remove it if it is a total, or else pass --total-row keep"
            )
        if not self._no_groups:
            self.warnings += unread_groups(self._table.records, self._validator.definition)
        if self._data_ignored:
            cause = "it is not JSON" if self._keeps_data else "this board does not store data"
            rows = plural(self._data_ignored, "row")
            self.warnings.append(f"the `data` of {rows} is left out: {cause}")

    def _scored_records(self) -> Iterator[Record]:
        for record in self._table.records:
            if all(map(record.is_blank, self._validator.decimals)):
                self.skipped += 1
            else:
                yield record

    def _skips_total(self, last: Record) -> bool:
        """Whether to skip the last row. Raises InputError if the user must decide."""
        member = str(last.values.get("member", ""))
        numbers: dict[str, float | None] = dict.fromkeys(self._validator.decimals)
        for name, decimals in self._validator.decimals.items():
            with suppress(InputError, OverflowError):
                numbers[name] = float(self._table.number(last, name, decimals))
        is_total = self._sums.match(member, [*numbers.values()])
        if is_total and self._total_row is None:
            raise InputError(
                f"{self.name}:{last.line}: {member!r:.60} has the sum of the other rows;"
                " pass --total-row skip, or --total-row keep if it is a member"
            )
        if self._total_row == "skip" and (is_total or not member or is_total_label(member)):
            self.warnings.append(f"the total row {member!r:.60} in line {last.line} is left out")
            return True
        return False

    def _row(self, record: Record) -> Row:
        table, validator = self._table, self._validator
        label = table.text(record, "member")
        member = validator.renamed(label)
        numbers = {name: table.number(record, name, n) for name, n in validator.decimals.items()}
        score = numbers if validator.format.columns else numbers["score"]
        stored = validator.stored_score(member, score)
        self._sums.add([*numbers.values()], label, record.line)
        at_ms = calendar_ms = read_ms = None
        if validator.results or "at" in record.values:
            at_ms, calendar_ms, read_ms = self._times(record)
        key, data = "", self._data(record)
        if "key" in table.records.fields:
            key = key_bytes(table.text(record, "key")).decode()
        elif validator.adds_results:
            key = str(at_ms)  # a member's rows of one time are added up
        named_data = data if data and table.records.fields["data"].required else None
        groups = self._groups(record)
        return Row(
            record.line, member, stored, at_ms, key, data, read_ms, named_data, groups, calendar_ms
        )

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

    def _times(self, record: Record) -> tuple[int, int, int]:
        """Return `at_ms`, `calendar_ms` and `read_ms`; see `Row`."""
        read_ms, day = self._table.time_and_date(record, "at")
        if day is None or not self._validator.results:
            return read_ms, read_ms, read_ms
        try:
            return *self._dates.place(day), read_ms
        except ValueError as error:
            raise self._table.error(record, "at", str(error)) from None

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


def describe(error: Refused) -> str:
    """The error with its hint."""
    return f"{error.detail}; {error.hint}" if error.hint else error.detail
