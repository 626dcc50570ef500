"""Reads a file's column of times, and notices if its times stand for dates or months."""

from __future__ import annotations

from contextlib import suppress
from datetime import UTC, date, datetime, time
from typing import NamedTuple

from cluster.commands.transfer.file_options import FileOptions
from cluster.commands.transfer.reshaping.dates import DatePlacer
from cluster.tables.errors import InputError, UndecidedError
from cluster.tables.periods import Period, month_of, period_of
from cluster.tables.records import Record
from cluster.tables.table import Table

MONTHS_MIN = 3  # with fewer dates, it may be chance that each is the first of a month
CACHED_TIMES_MAX = 4_096
_MIDNIGHT = time()
_WHOLE_PERIODS = "import into a board without those windows, and add them afterwards"


class Times(NamedTuple):
    """The times of a row; see `Row`."""

    at_ms: int
    calendar_ms: int
    read_ms: int


class TimeColumn:
    """The field `at`. Once all rows are read, `problems` and `doubts` judge the whole column."""

    def __init__(self, table: Table, dates: DatePlacer, options: FileOptions) -> None:
        self._table = table
        self._dates = dates
        self._options = options
        self._times_by_text: dict[str, Times] = {}
        self._has_only_midnights = options.midnights is None
        self._first_midnight: date | None = None
        self._has_several_midnights = False
        self._moved_midnight: InputError | None = None
        self._has_only_month_starts = True
        self._month_starts: dict[date, Record] = {}
        self._split_week: InputError | None = None
        self._other_time: InputError | None = None

    def read(self, record: Record) -> Times:
        """Raises InputError if the time is invalid, or its windows are undecided."""
        text = str(record.values.get("at"))
        if text not in self._times_by_text:
            if len(self._times_by_text) == CACHED_TIMES_MAX:
                self._times_by_text.clear()
            self._times_by_text[text] = self._parse(record, text)
        return self._times_by_text[text]

    def _parse(self, record: Record, text: str) -> Times:
        period = period_of(text) if self._options.is_dated else None
        moment = period.first if period else self._table.moment(record, "at")
        try:
            read_ms = self._dates.instant_ms(moment)
            if not self._options.results:
                return Times(read_ms, read_ms, read_ms)
            if period:
                self._check_period(record, period)
            if day := self._date_of(record, moment, read_ms):
                return Times(*self._dates.place(day), read_ms)
        except ValueError as error:
            raise self._table.invalid(record, "at", error) from None
        return Times(read_ms, read_ms, read_ms)

    def problems(self) -> list[InputError]:
        """Reject midnights that would count on another date than they name.

        Reading them as dates without the option would count a repeated import of version 0.9
        twice. An undo needs no option, so that the same command still undoes such an import.
        """
        is_column = self._has_several_midnights and not self._options.undo
        return self._moved_midnights() if is_column else []

    def doubts(self) -> list[InputError]:
        """Warn of times that may stand for a whole day, week or month.

        The midnights of a single date are only a doubt, because every hourly export has them once
        per day.
        """
        doubts = [] if self._has_several_midnights else self._moved_midnights()
        doubts += filter(None, (self._split_week, self._other_time))
        if self._has_only_month_starts and len(self._month_starts) == MONTHS_MIN:
            day, record = next(iter(self._month_starts.items()))
            if names := self._dates.windows_splitting(month_of(day)):
                cause = (
                    "and all other dates are the first of a month. If the rows are totals per"
                    f" month, the windows of {names} will be wrong; {_WHOLE_PERIODS}"
                )
                doubts.append(self._table.invalid(record, "at", cause))
        return doubts

    def _check_period(self, record: Record, period: Period) -> None:
        self._has_only_month_starts = False
        if not (names := self._dates.windows_splitting(period)):
            return
        cause = f"is a whole {period.kind}, so the windows of {names} would be wrong"
        if period.kind != "week":
            raise ValueError(f"{cause}; {_WHOLE_PERIODS}")
        # Version 0.9 read a week as its Monday.
        self._split_week = self._split_week or self._table.invalid(record, "at", cause)

    def _date_of(self, record: Record, moment: date, read_ms: int) -> date | None:
        """The date on which a row counts; None if it counts at its time of day."""
        if not isinstance(moment, datetime):
            self._note_date(record, moment)
            return moment
        day = self._day_starting_at(moment)
        if day is None:
            self._has_only_midnights = False
            self._has_only_month_starts = False
            if self._options.midnights == "dates" and not self._other_time:
                cause = "is not a midnight, so it counts at its time despite --midnights dates"
                self._other_time = self._table.invalid(record, "at", cause)
            return None
        self._note_date(record, day)
        self._first_midnight = self._first_midnight or day
        if day != self._first_midnight:
            self._has_several_midnights = True
        is_in_doubt = self._has_only_midnights and not self._moved_midnight
        if is_in_doubt and not self._dates.is_in_windows_of(day, read_ms):
            cause = (
                "and all other times are midnights, which count in other windows than their dates"
                " on this board; pass --midnights dates if they stand for whole days, or else"
                " --midnights times"
            )
            error = UndecidedError(cause, {"--midnights": "dates"})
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

    def _note_date(self, record: Record, day: date) -> None:
        if day.day != 1:
            self._has_only_month_starts = False
        elif len(self._month_starts) < MONTHS_MIN:
            self._month_starts.setdefault(day, record)

    def _moved_midnights(self) -> list[InputError]:
        """An export has exact times, such as the starts of seasons."""
        is_doubtful = self._has_only_midnights and not self._table.records.is_export
        return [self._moved_midnight] if self._moved_midnight and is_doubtful else []
