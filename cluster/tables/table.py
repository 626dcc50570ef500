"""Reads a file's cells as text, numbers and times, without guessing.

`1,234` and `01/02/2026` have several readings. An option selects one, or else the other values
of the column do. If they don't, the value is rejected.
"""

from __future__ import annotations

import json
import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, date, datetime, tzinfo
from functools import partial
from pathlib import Path
from typing import Any

from cluster.tables.fields import Field
from cluster.tables.numbers import number_readings
from cluster.tables.records import InputError, Layout, Record, Records
from cluster.tables.text import is_enclosed, unescape
from cluster.tables.times import time_readings, unix_ms


@dataclass(frozen=True, slots=True)
class Conventions:
    """How to read ambiguous values; None leaves a choice open."""

    decimal_mark: str | None = None
    date_order: str | None = None
    zone: tzinfo | None = UTC
    spaces: str | None = None
    durations: bool = False
    quotes: str | None = None
    apostrophes: str | None = None
    uneven_rows: bool = False
    json_key: str | None = None
    header: str | None = None
    keys: str | None = None


class Table:
    """Typed access to `records`. Every failure is an InputError with line, column and cause.

    `path` may be read more than once; see `rereadable`. `warnings` has one message per field.
    """

    def __init__(
        self, path: Path, fields: Mapping[str, Field], conventions: Conventions, name: str = ""
    ) -> None:
        layout = Layout(*(getattr(conventions, option) for option in Layout._fields))
        self.records = Records(path, fields, layout, name)
        self.warnings = self.records.warnings
        self._read_number = partial(number_readings, durations=conventions.durations)
        self._conventions = conventions
        self._evidence: dict[str, set[frozenset[str]]] = {}

    def error(self, record: Record, field: str, cause: str) -> InputError:
        """Build the error for one cell."""
        header = self.records.headers.get(field, field)
        if not self.records.delimiter and field != "member" and "member" in record.values:
            cause += f" (in the row of {record.values['member']!r:.60})"  # JSON may be one line
        return InputError(f"{self.records.name}:{record.line}: {header}: {cause}")

    def text(self, record: Record, field: str) -> str:
        """Read a name or ID. A JSON integer keeps all its digits."""
        value = self._value(record, field)
        if type(value) not in (str, int):
            raise self._invalid(record, field, "is not text")
        if not self.records.delimiter:
            return str(value)
        chosen = self._conventions.apostrophes
        default = "remove" if self.records.is_export else None
        try:
            text = unescape(value, self._conventions.spaces, chosen or default)
        except ValueError as error:
            raise self._invalid(record, field, error) from None
        if text != value and not chosen and is_enclosed(value):
            cause = f"is read as {text!r:.60} because the file has the header of an export"
            warning = self._invalid(record, field, f"{cause}; --apostrophes keep prevents that")
            self.warnings.setdefault(field, str(warning))
        return text

    def choice(self, record: Record, field: str, names: Sequence[str]) -> str:
        """Read one of `names`. Case matters only between names that differ in nothing else."""
        if (text := self.text(record, field)) in names:
            return names[names.index(text)]  # one object for all rows
        matches = [name for name in names if name.casefold() == text.casefold()]
        if len(matches) != 1:
            raise self._invalid(record, field, f"is not one of {', '.join(names)}")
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
            raise self._invalid(record, field, error) from None
        if mark is None and len(set(readings.values())) > 1:
            marks = self._conventions_in(field, self._read_number, readings)
            if len(marks) > 1 and decimals >= 3:
                is_standard = "." in text and self.records.delimiter == ","  # as in `board export`
                if is_standard or self._conventions.durations:
                    marks = {"." if "." in text else ","}
            if len(marks) != 1:
                cause = f"is ambiguous ({readings['.']} or {readings[',']}); pass --decimal-mark"
                raise self._invalid(record, field, cause)
            (mark,) = marks
        if mark is not None and mark not in readings:
            raise self._invalid(record, field, f"does not match --decimal-mark {mark!r}")
        return readings[mark or min(readings)]

    def time_ms(self, record: Record, field: str) -> int:
        """Read a time as Unix milliseconds. A date alone means midnight."""
        return self.time_and_date(record, field)[0]

    def time_and_date(self, record: Record, field: str) -> tuple[int, date | None]:
        """As `time_ms`; also return the date if the cell has no time of day."""
        try:
            readings = time_readings(str(self._value(record, field)))
            order, orders = self._conventions.date_order, set(readings)
            if order is not None:
                if order not in readings:
                    raise self._invalid(record, field, f"does not match --date-order {order}")
                orders = {order}
            elif len(set(readings.values())) > 1:
                orders = self._conventions_in(field, time_readings, readings) or orders
            moment, *others = {readings[order] for order in orders}
            if others:
                choices = " or ".join(sorted(orders))
                raise self._invalid(record, field, f"is ambiguous; pass --date-order {choices}")
            day = None if isinstance(moment, datetime) else moment
            return unix_ms(moment, self._conventions.zone), day
        except ValueError as error:
            raise self._invalid(record, field, error) from None

    def document(self, record: Record, field: str) -> Any:
        """Read an optional JSON value."""
        value = record.values.get(field)
        try:
            return json.loads(value) if value and self.records.delimiter else value
        except (ValueError, RecursionError):
            raise self._invalid(record, field, "is not JSON") from None

    def _value(self, record: Record, field: str) -> Any:
        if field not in record.values:
            raise self.error(record, field, "missing value")
        return record.values[field]

    def _invalid(self, record: Record, field: str, cause: object) -> InputError:
        return self.error(record, field, f"{record.values[field]!r:.60} {cause}")

    def _conventions_in(
        self, field: str, read: Callable[[str], Mapping[str, object]], candidates: Iterable[str]
    ) -> set[str]:
        """Return the `candidates` that fit every value of a column, which is scanned once."""
        if field not in self._evidence:
            evidence = self._evidence[field] = set()
            for record in self.records.reopened():
                with suppress(ValueError):
                    if isinstance(value := record.values.get(field), str):
                        evidence.add(frozenset(read(value)))
        return set(candidates).intersection(*self._evidence[field])
