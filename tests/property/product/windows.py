"""The model's calendar. Times are seconds since the start of a run."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from math import inf
from typing import NamedTuple

from tests.oracles.windows import period_at

START = datetime(2040, 3, 7, tzinfo=UTC)  # a Wednesday, so that a week ends during a run
MINUTE, HOUR, DAY = 60, 3_600, 86_400
GRACE = 10 * MINUTE
SLIDING_DAYS = 3
SLIDING = f"last:{SLIDING_DAYS}d"
SEASON = "season:s1"
KEEP_DAYS, KEEP_FINALS_DAYS = 3, 4  # of the window `day`; the others outlast a run
SLIDING_KEEP_DAYS = 8  # a board with a sliding window keeps its days for at least this long


class Window(NamedTuple):
    """`name` is the series in a board's definition, and `id` one period of it."""

    name: str
    id: str
    start: float
    end: float

    def is_open(self, now):
        return now < self.end + GRACE


ALL = Window("all", "all", -inf, inf)


def moment(time):
    return START + timedelta(seconds=time)


def timestamp(time):
    return moment(time).isoformat()


def window_at(name, time):
    """The `day` or `week` that contains a time."""
    start = int(START.timestamp())
    period = period_at(name, int((start + time) * 1000))
    return Window(name, period.id, period.start_ms // 1000 - start, period.end_ms // 1000 - start)


def day_at(time):
    return window_at("day", time)


def week_at(time):
    return window_at("week", time)


def sliding_days(now):
    """The days that the sliding window covers, oldest first."""
    return [day_at(now - age * DAY) for age in reversed(range(SLIDING_DAYS))]
