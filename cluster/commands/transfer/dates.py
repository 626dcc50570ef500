"""Places a date without a time of day in the board's windows of that date."""

from __future__ import annotations

from datetime import date
from functools import lru_cache

from agent.boards.windows.series import Calendar
from agent.boards.windows.spec import WindowSpec, all_series
from agent.boards.windows.zones import DAY_MS, HOUR_MS, zone_of
from agent.limits import TIME_MS_MAX, TIME_MS_MIN

_EPOCH = date(1970, 1, 1)


@lru_cache(4_096)
def within_date(windows: tuple[WindowSpec, ...], day: date, midnight_ms: int) -> int:
    """Return the time nearest to `midnight_ms` whose day, week, month and year contain `day`.

    Raises ValueError if the windows' zones and reset hours leave no such time.
    """
    start_ms, end_ms = TIME_MS_MIN, TIME_MS_MAX
    for series in all_series(windows):
        if isinstance(series, Calendar) and series.name != "hour":
            zone, _, reset_hour = series.shape_parts
            local_ms = (day - _EPOCH).days * DAY_MS + reset_hour * HOUR_MS
            if TIME_MS_MIN < local_ms < TIME_MS_MAX and (
                window := series.at(zone_of(zone).first_at(local_ms))
            ):
                start_ms, end_ms = max(start_ms, window.start_ms), min(end_ms, window.end_ms)
    if start_ms >= end_ms:
        raise ValueError(f"the board's windows of {day} do not overlap; add a time of day")
    return min(max(midnight_ms, start_ms), end_ms - 1)
