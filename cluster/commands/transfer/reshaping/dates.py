"""Places a file's times in the board's windows: local times, dates, and periods such as months."""

from __future__ import annotations

from datetime import date, datetime, time, timedelta, tzinfo
from functools import lru_cache
from typing import NamedTuple
from zoneinfo import ZoneInfo

from agent.boards.windows.repeating import RepeatingSeason
from agent.boards.windows.series import Calendar, Season, Series
from agent.boards.windows.spec import WindowSpec, all_series
from agent.boards.windows.zones import DAY_MS, HOUR_MS, zone_of
from agent.entry import rfc3339
from agent.limits import TIME_MS_MAX, TIME_MS_MIN
from cluster.tables.errors import UndecidedError
from cluster.tables.periods import Period
from cluster.tables.times import instants_ms

CLOCK_CHANGES = ("--clock-change earlier", "--clock-change later")
_EPOCH = date(1970, 1, 1)
_ANY_TIME = TIME_MS_MIN, TIME_MS_MAX


class Placed(NamedTuple):
    """When a date counts. `calendar_ms` disregards seasons, as version 0.3.0 did."""

    at_ms: int
    calendar_ms: int


class DatePlacer(NamedTuple):
    """A board's windows, the zone of the file, and the time that the user chose for dates.

    clock_change: the `earlier` or the `later` reading of a local time that has two.

    Every ValueError has a message that continues a sentence about the cell.
    """

    windows: tuple[WindowSpec, ...]
    zone: tzinfo | None
    time_of_day: time | None = None
    clock_change: str | None = None

    @property
    def local_zone(self) -> tzinfo:
        """The file's zone, or else the board's."""
        zones = (spec.zone for spec in self.windows if spec.zone != "UTC")
        return self.zone or ZoneInfo(next(zones, "UTC"))

    def instant_ms(self, moment: date) -> int:
        """Convert a time. Raises ValueError if its windows depend on an option that is missing."""
        try:
            readings = instants_ms(moment, self.zone)
        except ValueError as error:
            raise UndecidedError(str(error), ["--timezone ZONE"]) from None
        if len(readings) == 1 or self.clock_change:
            return readings[-1 if self.clock_change == "later" else 0]
        if names := self._separating(*readings):
            raise UndecidedError(
                f"is skipped or repeated by a clock change in {self.zone}, and its two readings"
                f" are in different windows of {names}; pass --clock-change earlier or later",
                CLOCK_CHANGES,
            )
        return readings[0]

    @lru_cache(4_096)  # noqa: B019 -- the cache is bounded, and keyed by value
    def place(self, day: date) -> Placed:
        """Find the time nearest to midnight that is in every window of the date.

        Raises ValueError if there is none, or if the date does not tell which season is meant.
        """
        midnight_ms, series = self.instant_ms(day), _series_of(self.windows)
        if not _is_ordinary(midnight_ms):
            return Placed(midnight_ms, midnight_ms)
        ranges = [_calendar_range(each, day) for each in series if isinstance(each, Calendar)]
        calendar_ms = _nearest(midnight_ms, ranges) or midnight_ms
        if self.time_of_day is not None:
            return Placed(self.instant_ms(datetime.combine(day, self.time_of_day)), calendar_ms)
        next_midnight_ms = self.instant_ms(day + timedelta(days=1))
        for each in series:
            if isinstance(each, RepeatingSeason):
                ranges.append(_occurrence_range(each, day, calendar_ms))
            elif isinstance(each, Season):
                ranges.append(_season_range(each, calendar_ms, next_midnight_ms))
        at_ms = _nearest(midnight_ms, ranges)
        if at_ms is None:
            raise _needs_time_of_day("has windows that do not overlap on this board")
        return Placed(at_ms, calendar_ms)

    @lru_cache(4_096)  # noqa: B019
    def windows_splitting(self, period: Period) -> str:
        """The names of the windows that contain only a part of a period; empty if none does."""
        dates = self._replace(time_of_day=self.time_of_day or time(12), clock_change="earlier")
        bounds = []
        for day in period.first, period.last:
            try:
                bounds.append(self.place(day).at_ms)
            except UndecidedError:
                bounds.append(dates.place(day).at_ms)
        return self._separating(*bounds)

    @lru_cache(4_096)  # noqa: B019
    def is_in_windows_of(self, day: date, at_ms: int) -> bool:
        """Whether a time counts in the same days, weeks and so on as a date would."""
        dates = self._replace(zone=self.local_zone, time_of_day=None)
        series = [each for each in _series_of(self.windows) if each.name != "hour"]
        try:
            date_ms = dates.place(day).at_ms
        except ValueError:  # the date alone selects no season
            ranges = [_calendar_range(each, day) for each in series if isinstance(each, Calendar)]
            return _nearest(at_ms, ranges) == at_ms
        return all(_range_at(each, at_ms) == _range_at(each, date_ms) for each in series)

    def is_in_repeated_hour(self, at_ms: int) -> bool:
        """Whether the file's zone has another instant with the same local time."""
        if not _is_ordinary(at_ms):
            return False
        local = datetime.fromtimestamp(at_ms // 1_000, self.local_zone)
        return local.utcoffset() != local.replace(fold=1 - local.fold).utcoffset()

    def earliest_alike_ms(self, at_ms: int) -> int:
        """The earliest time of the same day in UTC that counts in the same windows."""
        starts = (_range_at(each, at_ms)[0] for each in _series_of(self.windows))
        return max([at_ms - at_ms % DAY_MS, *starts])

    def _separating(self, first_ms: int, last_ms: int) -> str:
        """The names of the windows in which two times do not count together."""
        return ", ".join(
            spec.name
            for spec in self.windows
            for series in _series_of((spec,))
            if _range_at(series, first_ms) != _range_at(series, last_ms)
        )


_series_of = lru_cache(64)(all_series)


def _is_ordinary(ms: int) -> bool:
    """Whether the days around a time are within the agents' limits in every zone."""
    return TIME_MS_MIN + 2 * DAY_MS < ms < TIME_MS_MAX - 2 * DAY_MS


def _range_at(series: Series, ms: int) -> tuple[int, int]:
    """The bounds of the window at a time, or else of the gap between windows."""
    if series.endless:
        return _ANY_TIME
    if window := series.at(ms):
        return window.start_ms, window.end_ms
    if isinstance(series, Season):
        _, start_ms, end_ms = series.shape_parts
        return (TIME_MS_MIN, start_ms) if ms < start_ms else (end_ms, TIME_MS_MAX)
    return series.gap(ms)


def _needs_time_of_day(cause: str) -> UndecidedError:
    remedy = "add a time of day, or pass --time-of-day"
    return UndecidedError(f"{cause}; {remedy}", ["--time-of-day HH:MM"])


def _nearest(ms: int, ranges: list[tuple[int, int]]) -> int | None:
    starts, ends = zip(_ANY_TIME, *ranges, strict=True)
    return min(max(ms, *starts), min(ends) - 1) if max(starts) < min(ends) else None


def _instant(zone: str, day: date, hour: int) -> int:
    return zone_of(zone).first_at((day - _EPOCH).days * DAY_MS + hour * HOUR_MS)


def _calendar_range(series: Series, day: date) -> tuple[int, int]:
    zone, _, reset_hour = series.shape_parts
    window = None if series.name == "hour" else series.at(_instant(zone, day, reset_hour))
    return _ANY_TIME if window is None else (window.start_ms, window.end_ms)


def _occurrence_range(series: RepeatingSeason, day: date, calendar_ms: int) -> tuple[int, int]:
    """The occurrence that starts on the date, or else the one that continues, or else the gap."""
    start_ms, end_ms = (_instant(series.schedule.zone, day, hour) for hour in (0, 24))
    window = series.upcoming(start_ms)
    if window and window.start_ms < start_ms and window.end_ms <= calendar_ms:
        start_ms, window = window.end_ms, series.after(window)  # it ended before the reset hour
    if window is None or window.start_ms >= end_ms:
        return series.gap(start_ms)
    while (following := series.after(window)) and following.start_ms < end_ms:
        if series.schedule.every_ms < DAY_MS:
            raise _needs_time_of_day(f"has several occurrences of {series.name}")
        window = following
    return window.start_ms, window.end_ms


def _season_range(series: Season, start_ms: int, end_ms: int) -> tuple[int, int]:
    """A season has no zone, so a start within the day may be midnight of another date."""
    season = series.upcoming(start_ms)
    if season is None:
        return series.shape_parts[2], TIME_MS_MAX
    if season.start_ms >= end_ms:
        return TIME_MS_MIN, season.start_ms
    if season.start_ms > start_ms:
        start = rfc3339(season.start_ms)
        raise _needs_time_of_day(f"is the date on which {series.name} starts, at {start}")
    return season.start_ms, season.end_ms
