"""Reads a file's column of times, and notices if its times stand for dates or months."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, date, datetime, time
from typing import NamedTuple

from cluster.commands.transfer.file_options import FileOptions
from cluster.commands.transfer.problems import STATED_UTC
from cluster.commands.transfer.reshaping.dates import CLOCK_CHANGES, DatePlacer
from cluster.tables.errors import InputError, UndecidedError
from cluster.tables.periods import COMPACT_PERIOD, Period, period_of, periods_starting
from cluster.tables.records import Record
from cluster.tables.table import Table
from cluster.tables.times import time_readings

MOSTLY_MIDNIGHTS = 3  # times as many as other times; an hourly series has far fewer
CACHED_TIMES_MAX = 4_096
_MIDNIGHT = time()
_UTC_IN_HEADER = re.compile(r"(?<![a-z])(utc|gmt)(?! ?[-+\u2212\d]|[a-z])")
_WHOLE_PERIODS = "import into a board without those windows, and add them afterwards"


class Times(NamedTuple):
    """The times of a row; see `Row`."""

    at_ms: int
    calendar_ms: int
    read_ms: int


class TimeColumn:
    """The field `at`. Once all rows are read, `problems` judges the whole column."""

    def __init__(
        self, table: Table, dates: DatePlacer, options: FileOptions, *, is_ordered: bool
    ) -> None:
        self._table = table
        self._dates = dates
        self._options = options
        self._is_ordered = is_ordered
        self._times_by_text: dict[str, Times] = {}
        self._first_date: tuple[date, Record] | None = None
        self._has_several_dates = False
        self._midnights = self._other_times = 0
        self._moved_midnight: InputError | None = None
        self._started_kinds = ["year", "quarter", "month", "week"]  # that every date could start
        self._kind_by_month: dict[tuple[int, int], str] = {}

    def read(self, record: Record) -> Times:
        """Raises InputError if the time is invalid, or its windows are undecided."""
        text = str(record.values.get("at"))
        if text not in self._times_by_text:
            if len(self._times_by_text) == CACHED_TIMES_MAX:
                self._times_by_text.clear()
            self._times_by_text[text] = self._parse(record, text)
        return self._times_by_text[text]

    def _parse(self, record: Record, text: str) -> Times:
        try:
            period = self._period_of(text.strip()) if self._options.is_dated else None
            moment = period.first if period else self._table.moment(record, "at")
            read_ms = self._dates.instant_ms(moment)
            if self._options.is_dated and not self._options.running_totals:
                self._check_overlap(period or Period("day", moment, moment))
            if not self._options.results:
                return Times(read_ms, read_ms, read_ms)
            if period:
                self._check_period(period)
            if day := self._date_of(record, moment, read_ms):
                dates = self._dates._replace(zone=self._dates.local_zone)
                return Times(*dates.place(day), read_ms)
        except ValueError as error:
            raise self._invalid(record, error) from None
        return Times(read_ms, read_ms, read_ms)

    def cell_problems(self, record: Record) -> Iterator[InputError]:
        """Yield why a time cannot be read. An ambiguous date may also lack its zone."""
        try:
            self.read(record)
        except InputError as error:
            yield error
            if error.answers and error.answers[0].startswith("--date-order"):
                try:
                    self._dates.instant_ms(min(time_readings(str(record.values["at"])).values()))
                except ValueError as cause:
                    yield self._invalid(record, cause)

    def problems(self) -> Iterator[InputError]:
        """Reject times that may stand for a whole day, week or month.

        An export has exact times, such as the starts of seasons.
        """
        if self._table.records.is_export:
            return
        if self._moved_midnight and self._midnights >= MOSTLY_MIDNIGHTS * self._other_times:
            yield self._moved_midnight
        if self._options.period != "day":
            yield from self._period_starts()

    @property
    def _header(self) -> str:
        return self._table.records.headers.get("at", "").casefold()

    def _invalid(self, record: Record, cause: ValueError) -> InputError:
        error = self._table.invalid(record, "at", cause)
        if error.answers == ("--timezone ZONE",) and _UTC_IN_HEADER.search(self._header):
            error.answers = STATED_UTC
        return error

    def _period_of(self, text: str) -> Period | None:
        if not COMPACT_PERIOD.fullmatch(text):
            return period_of(text)
        is_monthly = "month" in self._header and "week" not in self._header
        kind = self._options.period or ("month" if is_monthly else None)
        if kind not in ("month", "week"):
            cause = "may be a month or an ISO week; pass --period month or --period week"
            raise UndecidedError(cause, ["--period month", "--period week"])
        if period := period_of(f"{text[:4]}{'M' if kind == 'month' else 'W'}{text[4:]}"):
            return period
        raise ValueError(f"is not a {kind} of that year")

    def _check_overlap(self, period: Period) -> None:
        """A report often has a year's total beside its months."""
        if period.kind == "week":
            return
        for month in range(period.first.month, period.last.month + 1):
            kind = self._kind_by_month.setdefault((period.first.year, month), period.kind)
            if kind != period.kind:
                raise ValueError(
                    f"is a {period.kind}, and overlaps a {kind} of the same file, so its scores"
                    " would count twice; remove one of them"
                )

    def _check_period(self, period: Period) -> None:
        self._started_kinds = []
        if not (names := self._dates.windows_splitting(period)):
            return
        cause = f"is a whole {period.kind}, so the windows of {names} would be wrong"
        if period.kind != "week" or self._options.period == "week":
            raise ValueError(f"{cause}; {_WHOLE_PERIODS}")
        if self._options.period != "day":
            remedy = "or pass --period day to count it on its Monday"
            raise UndecidedError(f"{cause}; {_WHOLE_PERIODS}, {remedy}", ["--period day"])

    def _date_of(self, record: Record, moment: date, read_ms: int) -> date | None:
        """The date on which a row counts; None if it counts at its time of day."""
        if not isinstance(moment, datetime):
            self._note_date(record, moment)
            return moment
        day = self._day_starting_at(moment)
        if day is None:
            self._note_other_time(moment, read_ms)
            return None
        self._note_date(record, day)
        self._midnights += 1
        is_in_doubt = self._options.midnights is None and not self._moved_midnight
        if is_in_doubt and not self._dates.is_in_windows_of(day, read_ms):
            cause = (
                "is one of a column of midnights, which count in other windows than their dates on"
                " this board; pass --midnights dates if they stand for whole days, or else"
                " --midnights times"
            )
            error = UndecidedError(cause, ["--midnights dates", "--midnights times"])
            self._moved_midnight = self._table.invalid(record, "at", error)
        return day if self._options.midnights == "dates" else None

    def _day_starting_at(self, moment: datetime) -> date | None:
        """A database may print midnights with another offset than that of their own zone."""
        readings = [moment]
        if moment.tzinfo:
            zones = [self._dates.local_zone, *[UTC] * (self._options.midnights == "dates")]
            with suppress(OverflowError):
                readings += [moment.astimezone(zone) for zone in zones]
        return next((each.date() for each in readings if each.time() == _MIDNIGHT), None)

    def _note_other_time(self, moment: datetime, read_ms: int) -> None:
        self._other_times += 1
        self._started_kinds = []
        needs_order = self._is_ordered and not (moment.tzinfo or self._options.clock_change)
        if needs_order and self._dates.is_in_repeated_hour(read_ms):
            cause = (
                "is in an hour that a clock change repeats, so the order of its rows is unknown;"
                " add offsets to those times, or pass --clock-change earlier or later"
            )
            raise UndecidedError(cause, CLOCK_CHANGES)

    def _note_date(self, record: Record, day: date) -> None:
        self._first_date = self._first_date or (day, record)
        first_day, _ = self._first_date
        if day != first_day:
            self._has_several_dates = True
        if self._started_kinds:
            kinds = set(periods_starting(day))
            if day.weekday() != first_day.weekday():
                kinds.remove("week")
            self._started_kinds = [kind for kind in self._started_kinds if kind in kinds]

    def _period_starts(self) -> list[InputError]:
        """Databases write a month as its first day. Weekly dates may also be single events."""
        if not (self._first_date and self._has_several_dates and self._started_kinds):
            return []
        day, record = self._first_date
        kind = self._started_kinds[0]
        if kind == "week" and kind not in self._header and self._options.period != kind:
            return []
        if not (names := self._dates.windows_splitting(periods_starting(day)[kind])):
            return []
        cause = (
            f"and all other dates each start a {kind}. If the rows are totals per {kind}, the"
            f" windows of {names} would be wrong; {_WHOLE_PERIODS}. If they are single days, pass"
            " --period day"
        )
        return [self._table.invalid(record, "at", UndecidedError(cause, ["--period day"]))]
