"""Parses the names of periods that are longer than a day, such as `2026-10` and `Q4 2026`."""

from __future__ import annotations

import re
from calendar import monthrange
from contextlib import suppress
from datetime import UTC, date, datetime, timedelta
from functools import lru_cache
from typing import NamedTuple

_YEAR = r"(?P<year>(19|20)\d\d)"
_PERIODS = [
    (kind, re.compile(pattern))
    for kind, pattern in (
        ("year", _YEAR),
        ("quarter", rf"{_YEAR}[- ]?Q(?P<part>[1-4])"),
        ("quarter", rf"Q(?P<part>[1-4])[-/ ]?{_YEAR}"),
        ("week", rf"{_YEAR}-?W(?P<part>\d\d)"),
        ("month", rf"{_YEAR}M(?P<part>\d\d)"),
        ("month", rf"{_YEAR}[-/ ](?P<part>\d\d?|[A-Z]{{3,9}})"),
        ("month", rf"(?P<part>\d\d?|[A-Z]{{3,9}})[-/., ]+{_YEAR}"),
    )
]
COMPACT_PERIOD = re.compile(r"(19|20)\d\d(0[1-9]|[1-4]\d|5[0-3])")  # a year and its month or week
_SPREADSHEET_MONTH = re.compile(r"^([A-Z]{3})-(\d\d)$")  # Excel saves 2026-10 as Oct-26
_MONTHS_IN = {"month": 1, "quarter": 3, "year": 12}


class Period(NamedTuple):
    """A `week`, `month`, `quarter` or `year`, with its first and last date."""

    kind: str
    first: date
    last: date


@lru_cache(4_096)
def period_of(text: str) -> Period | None:
    """The period that a text names, or None."""
    text = _SPREADSHEET_MONTH.sub(r"\1 20\2", text.strip().upper())
    for kind, pattern in _PERIODS:
        if match := pattern.fullmatch(text):
            with suppress(ValueError):
                return _period(kind, int(match["year"]), match.groupdict().get("part", "1"))
    return None


def periods_starting(day: date) -> dict[str, Period]:
    """The periods that may start on a date, by kind and longest first. Any day can start a week."""
    periods = {
        kind: _period(kind, day.year, str((day.month - 1) // months + 1))
        for kind, months in reversed(_MONTHS_IN.items())
        if day.day == 1 and (day.month - 1) % months == 0
    }
    last = date.fromordinal(min(day.toordinal() + 6, date.max.toordinal()))
    return periods | {"week": Period("week", day, last)}


def _period(kind: str, year: int, part: str) -> Period:
    number = int(part) if part.isdecimal() else _month_number(part)
    if kind == "week":
        monday = date.fromisocalendar(year, number, 1)
        return Period(kind, monday, monday + timedelta(days=6))
    last_month = number * _MONTHS_IN[kind]
    first = date(year, last_month - _MONTHS_IN[kind] + 1, 1)
    return Period(kind, first, date(year, last_month, monthrange(year, last_month)[1]))


def _month_number(name: str) -> int:
    name = "SEP" if name == "SEPT" else name
    layout = "%b" if len(name) == len("SEP") else "%B"
    return datetime.strptime(name, layout).replace(tzinfo=UTC).month
