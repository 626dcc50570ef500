"""Reads a file's cells as text, numbers and times, without guessing.

`1,234` and `01/02/2026` have several readings. An option selects one, or else the other values
of the column do. If they don't, the value is rejected.
"""

from __future__ import annotations

import json
import math
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, date, tzinfo
from functools import partial
from pathlib import Path
from typing import Any

from cluster.tables.errors import InputError, UndecidedError
from cluster.tables.fields import Field
from cluster.tables.layout import Layout
from cluster.tables.numbers import number_readings
from cluster.tables.records import Record, Records
from cluster.tables.text import APOSTROPHES, is_enclosed, read_backslashes, trimmed, unescape
from cluster.tables.times import COMPACT_HOUR, compact_hour, time_readings, unix_ms


@dataclass(frozen=True, kw_only=True)
class Conventions(Layout):
    """Also says how to read ambiguous values; None leaves a choice open."""

    decimal_mark: str | None = None
    date_order: str | None = None
    zone: tzinfo | None = UTC
    durations: bool = False
    apostrophes: str | None = None
    backslashes: str | None = None


class Table:
    """Typed access to `records`. Every failure is an InputError with line, column and cause.

    `path` may be read more than once; see `rereadable`.
    `reader` takes the arguments of `Records`.
    """

    def __init__(
        self,
        path: Path,
        fields: Mapping[str, Field],
        conventions: Conventions,
        name: str = "",
        reader: Callable[[Path, Mapping[str, Field], Layout, str], Records] = Records,
    ) -> None:
        self.records = reader(path, fields, conventions, name)
        self._read_number = partial(number_readings, durations=conventions.durations)
        self._conventions = conventions
        self._evidence: dict[str, set[frozenset[str]]] = {}
        self._has_hours: dict[str, bool] = {}

    def error(
        self, record: Record, field: str, cause: str, answers: Sequence[str] = ()
    ) -> InputError:
        """Build the error for one cell."""
        header = record.headers.get(field) or self.records.headers.get(field, field)
        if not self.records.has_cells and field != "member" and "member" in record.values:
            cause += f" (in the row of {record.values['member']!r:.60})"  # JSON may be one line
        return InputError(f"{self.records.name}:{record.line}: {header}: {cause}", answers)

    def invalid(self, record: Record, field: str, cause: str | ValueError) -> InputError:
        """As `error`, with the cell's value in front of the cause."""
        answers = cause.answers if isinstance(cause, UndecidedError) else ()
        return self.error(record, field, f"{record.values[field]!r:.60} {cause}", answers)

    def text(self, record: Record, field: str) -> str:
        """Read a name or ID. A JSON integer keeps all its digits."""
        value = self._value(record, field)
        if type(value) not in (str, int):
            raise self.invalid(record, field, "is not text")
        if not self.records.has_cells or isinstance(value, int):
            return str(value)
        chosen = self._conventions.apostrophes
        default = "remove" if self.records.is_export else None
        try:
            if self.records.is_workbook:
                return trimmed(value, self._conventions.spaces)
            value = self._without_escapes(value)
            text = unescape(value, self._conventions.spaces, chosen or default)
        except ValueError as error:
            raise self.invalid(record, field, error) from None
        if text != value and not chosen and is_enclosed(value) and not self.records.is_saved_export:
            cause = f"may mean {text!r:.60}; pass {' or '.join(APOSTROPHES)}"
            raise self.invalid(record, field, UndecidedError(cause, APOSTROPHES))
        return text

    def choice(self, record: Record, field: str, names: Sequence[str]) -> str:
        """Read one of `names`. Case matters only between names that differ in nothing else."""
        if (text := self.text(record, field)) in names:
            return names[names.index(text)]  # one object for all rows
        matches = [name for name in names if name.casefold() == text.casefold()]
        if len(matches) != 1:
            raise self.invalid(record, field, f"is not one of {', '.join(names)}")
        return matches[0]

    def number(self, record: Record, field: str, decimals: int = 0) -> int | float:
        """Read a number from a column that is expected to have up to `decimals` places."""
        value = self._value(record, field)
        if isinstance(value, float) and not math.isfinite(value):
            raise self.error(record, field, f"{json.dumps(value)} is not a number")
        if isinstance(value, int | float) and not isinstance(value, bool):
            return value
        text, mark = str(value), self._conventions.decimal_mark
        if text.isdecimal() and len(text) < 20:
            return int(text)
        try:
            readings = self._read_number(text)
        except ValueError as error:
            raise self.invalid(record, field, error) from None
        if mark is None and len(set(readings.values())) > 1:
            marks = self._conventions_in(field, self._read_number, readings)
            if len(marks) > 1 and decimals >= 3:
                is_standard = "." in text and self.records.delimiter == ","  # as in `board export`
                if is_standard or self._conventions.durations:
                    marks = {"." if "." in text else ","}
            if len(marks) != 1:
                cause = f"is ambiguous ({readings['.']} or {readings[',']}); pass --decimal-mark"
                answers = "--decimal-mark .", "--decimal-mark ,"
                raise self.invalid(record, field, UndecidedError(cause, answers))
            (mark,) = marks
        if mark is not None and mark not in readings:
            raise self.invalid(record, field, f"does not match --decimal-mark {mark!r}")
        return readings[mark or min(readings)]

    def time_ms(self, record: Record, field: str) -> int:
        """Read a time as Unix milliseconds. A date alone means midnight."""
        moment = self.moment(record, field)
        try:
            return unix_ms(moment, self._conventions.zone)
        except ValueError as error:
            raise self.invalid(record, field, error) from None

    def moment(self, record: Record, field: str) -> date:
        """Read a time as it is written. It is a `datetime` only if it has a time of day."""
        text = str(self._value(record, field)).strip()
        if COMPACT_HOUR.fullmatch(text) and self._is_column_of_hours(field):
            if hour := compact_hour(text):
                return hour
            raise self.invalid(record, field, "is not YYYYMMDDHH, with an hour from 00 to 23")
        try:
            readings = time_readings(text)
        except ValueError as error:
            raise self.invalid(record, field, error) from None
        order, orders = self._conventions.date_order, set(readings)
        if order is not None:
            if order not in readings:
                raise self.invalid(record, field, f"does not match --date-order {order}")
            orders = {order}
        elif len(set(readings.values())) > 1:
            orders = self._conventions_in(field, time_readings, readings) or orders
        moment, *others = {readings[order] for order in orders}
        if others:
            choices = {f"--date-order {order}": readings[order] for order in sorted(orders)}
            shown = " or ".join(f"{option} ({day:%d %b %Y})" for option, day in choices.items())
            question = UndecidedError(f"is ambiguous; pass {shown}", [*choices])
            raise self.invalid(record, field, question)
        return moment

    def document(self, record: Record, field: str) -> Any:
        """Read an optional JSON value."""
        value = record.values.get(field)
        if value and self.records.delimiter:
            try:
                value = self._without_escapes(value)
            except ValueError as error:
                raise self.invalid(record, field, error) from None
        try:
            is_text = isinstance(value, str) and self.records.has_cells
            return json.loads(value) if value and is_text else value
        except (ValueError, RecursionError):
            raise self.invalid(record, field, "is not JSON") from None

    def _without_escapes(self, cell: str) -> str:
        """Only tab-separated files are in doubt, because databases dump that format."""
        default = None if self.records.delimiter == "\t" else "literal"
        return read_backslashes(cell, self._conventions.backslashes or default)

    def _value(self, record: Record, field: str) -> Any:
        if field not in record.values:
            raise self.error(record, field, "missing value")
        return record.values[field]

    def _column(self, field: str) -> Iterator[Any]:
        """Scan a column's values."""
        return (each.values[field] for each in self.records.reopened() if field in each.values)

    def _is_column_of_hours(self, field: str) -> bool:
        """Whether most of the column's numbers fit YYYYMMDDHH, as 1% of Unix times do."""
        if field not in self._has_hours:
            texts = (str(value).strip() for value in self._column(field))
            votes = (1 if compact_hour(text) else -1 for text in texts if text.isdecimal())
            self._has_hours[field] = sum(votes) >= 0
        return self._has_hours[field]

    def _conventions_in(
        self, field: str, read: Callable[[str], Mapping[str, object]], candidates: Iterable[str]
    ) -> set[str]:
        """Return the `candidates` that fit every value of a column, which is scanned once."""
        if field not in self._evidence:
            evidence = self._evidence[field] = set()
            for value in self._column(field):
                with suppress(ValueError):
                    if isinstance(value, str):
                        evidence.add(frozenset(read(value)))
        return set(candidates).intersection(*self._evidence[field])
