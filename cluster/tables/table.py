"""Reads a file's cells as text, numbers and times, without guessing.

`1,234` and `01/02/2026` have two readings. An option selects one, or else the other values of the
column do. If they don't, the value is rejected.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, tzinfo
from pathlib import Path
from typing import Any

from cluster.tables.numbers import number_readings
from cluster.tables.records import Field, InputError, Record, Records
from cluster.tables.text import unescape
from cluster.tables.times import time_readings, unix_ms


@dataclass(frozen=True, slots=True)
class Conventions:
    """How to read ambiguous values; None leaves a choice open."""

    decimal_mark: str | None = None
    date_order: str | None = None
    zone: tzinfo | None = UTC
    spaces: str | None = None


class Table:
    """Typed access to `records`. Every failure is an InputError with line, column and cause."""

    def __init__(self, path: Path, fields: Mapping[str, Field], conventions: Conventions) -> None:
        self.records = Records(path, fields)
        self._conventions = conventions
        self._evidence: dict[str, set[str]] = {}

    def error(self, record: Record, field: str, cause: str) -> InputError:
        """Build the error for one cell."""
        header = self.records.headers.get(field, field)
        return InputError(f"{self.records.path}:{record.line}: {header}: {cause}")

    def text(self, record: Record, field: str) -> str:
        """Read a name or ID. A JSON integer keeps all its digits."""
        value = self._value(record, field)
        if type(value) not in (str, int):
            raise self._invalid(record, field, "is not text")
        try:
            return (
                unescape(value, self._conventions.spaces) if self.records.delimiter else str(value)
            )
        except ValueError as error:
            raise self._invalid(record, field, error) from None

    def number(self, record: Record, field: str, decimals: int = 0) -> int | float:
        """Read a number from a column that is expected to have up to `decimals` places."""
        value = self._value(record, field)
        if isinstance(value, int | float) and not isinstance(value, bool):
            return value
        text, mark = str(value), self._conventions.decimal_mark
        if text.isdecimal() and len(text) < 20:
            return int(text)
        try:
            readings = number_readings(text)
        except ValueError as error:
            raise self._invalid(record, field, error) from None
        if mark is None and len(set(readings.values())) > 1:
            marks = self._conventions_in(field, number_readings)
            if not marks and decimals >= 3 and "." in text and self.records.delimiter == ",":
                marks = {"."}  # standard CSV, as `board export` writes it
            if len(marks) != 1:
                cause = f"is ambiguous ({readings['.']} or {readings[',']}); pass --decimal-mark"
                raise self._invalid(record, field, cause)
            (mark,) = marks
        if mark is not None and mark not in readings:
            raise self._invalid(record, field, f"does not match --decimal-mark {mark!r}")
        return readings[mark or min(readings)]

    def time_ms(self, record: Record, field: str) -> int:
        """Read a time as Unix milliseconds."""
        try:
            readings = time_readings(str(self._value(record, field)))
            order = self._conventions.date_order
            if order is None and len(set(readings.values())) > 1:
                orders = self._conventions_in(field, time_readings)
                if len(orders) != 1:
                    raise self._invalid(record, field, "is ambiguous; pass --date-order dmy or mdy")
                (order,) = orders
            if order is not None and order not in readings:
                raise self._invalid(record, field, f"does not match --date-order {order}")
            return unix_ms(readings[order or min(readings)], self._conventions.zone)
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

    def _conventions_in(self, field: str, read: Callable[[str], Mapping[str, object]]) -> set[str]:
        """Scan a column once for the conventions that its unambiguous values require."""
        if field not in self._evidence:
            required = self._evidence[field] = set()
            path = self.records.path  # a pipe cannot be read twice
            for record in Records(path, self.records.fields) if path.is_file() else ():
                with suppress(ValueError):
                    value = record.values.get(field)
                    if isinstance(value, str) and len(readings := read(value)) == 1:
                        required.update(readings)
        return self._evidence[field]
