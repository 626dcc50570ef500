"""Places a date without a time of day in the board's windows of that date."""

from __future__ import annotations

from datetime import date, datetime, time, timedelta, tzinfo
from functools import lru_cache
from typing import NamedTuple

from agent.boards.windows.repeating import RepeatingSeason
from agent.boards.windows.series import Calendar, Season, Series
from agent.boards.windows.spec import WindowSpec, all_series
from agent.boards.windows.zones import DAY_MS, HOUR_MS, zone_of
from agent.entry import rfc3339
from agent.limits import TIME_MS_MAX, TIME_MS_MIN
from cluster.tables.times import unix_ms

_EPOCH = date(1970, 1, 1)
_ANY_TIME = TIME_MS_MIN, TIME_MS_MAX
_REMEDY = "add a time of day, or pass --time-of-day"


class Placed(NamedTuple):
    """When a date counts. `calendar_ms` disregards seasons, as version 0.3.0 did."""

    at_ms: int
    calendar_ms: int


class DatePlacer(NamedTuple):
    """A board's windows, the zone of the file, and the time that the user chose for dates."""

    windows: tuple[WindowSpec, ...]
    zone: tzinfo | None
    time_of_day: time | None = None

    @lru_cache(4_096)  # noqa: B019 -- the cache is bounded, and keyed by value
    def place(self, day: date) -> Placed:
        """Find the time nearest to midnight that is in every window of the date.

        Raises ValueError if there is none, or if the date does not tell which season is meant.
        """
        midnight_ms, series = unix_ms(day, self.zone), all_series(self.windows)
        if not TIME_MS_MIN + 2 * DAY_MS < midnight_ms < TIME_MS_MAX - 2 * DAY_MS:
            return Placed(midnight_ms, midnight_ms)
        ranges = [_calendar_range(each, day) for each in series if isinstance(each, Calendar)]
        calendar_ms = _nearest(midnight_ms, ranges) or midnight_ms
        if self.time_of_day is not None:
            chosen_ms = unix_ms(datetime.combine(day, self.time_of_day), self.zone)
            return Placed(chosen_ms, calendar_ms)
        next_midnight_ms = unix_ms(day + timedelta(days=1), self.zone)
        for each in series:
            if isinstance(each, RepeatingSeason):
                ranges.append(_occurrence_range(each, day, calendar_ms))
            elif isinstance(each, Season):
                ranges.append(_season_range(each, calendar_ms, next_midnight_ms))
        at_ms = _nearest(midnight_ms, ranges)
        if at_ms is None:
            raise ValueError(f"the board's windows of {day} do not overlap; {_REMEDY}")
        return Placed(at_ms, calendar_ms)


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
            raise ValueError(f"{day} has several occurrences of {series.name}; {_REMEDY}")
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
        raise ValueError(
            f"{series.name} starts during this date, at {rfc3339(season.start_ms)}; {_REMEDY}"
        )
    return season.start_ms, season.end_ms
