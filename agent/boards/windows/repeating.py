"""Repeating seasons: occurrences at a fixed interval of wall-clock time, possibly with gaps.

Occurrence N starts when the zone's clock first reaches the local time of `start` plus N x `every`,
and ends when it first reaches that time plus `duration`. A clock change therefore lengthens or
shortens whatever contains it, and an occurrence that the clock skips entirely does not exist.

An occurrence's ID is the season's name and its scheduled local start, as precise as `every`
requires: `season:cup:2027-03-06`, followed by `T18:00` or `T18:00:30` unless `every` is a whole
number of days. IDs are a stored format.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import datetime, timedelta
from functools import lru_cache
from typing import NamedTuple

from agent.boards.windows.series import Series, Window
from agent.boards.windows.zones import DAY_MS, zone_of
from agent.limits import TIME_MS_MAX, TIME_MS_MIN

_LOCAL_EPOCH = datetime(1970, 1, 1)  # noqa: DTZ001 -- local times have no offset
_MILLISECOND = timedelta(milliseconds=1)


class Schedule(NamedTuple):
    """When a season repeats.

    origin_ms: the local time of the first start, in ms since 1970-01-01 local.
    end_ms: the instant at which the last occurrence is cut off.
    """

    zone: str
    origin_ms: int
    every_ms: int
    duration_ms: int
    end_ms: int

    def number_at(self, ms: int) -> int:
        """The number of the latest occurrence that is scheduled to start by a time."""
        return (zone_of(self.zone).latest_local_ms(ms) - self.origin_ms) // self.every_ms


@lru_cache(4096)
def _occurrence(name: str, schedule: Schedule, number: int) -> Window:
    """An occurrence; its end is not after its start if it is skipped or follows the last one."""
    zone, local_ms = zone_of(schedule.zone), schedule.origin_ms + number * schedule.every_ms
    start = (_LOCAL_EPOCH + local_ms * _MILLISECOND).isoformat(timespec="seconds")
    length = 19 if schedule.every_ms % 60_000 else 16 if schedule.every_ms % DAY_MS else 10
    end_ms = min(zone.first_at(local_ms + schedule.duration_ms), schedule.end_ms)
    return Window(f"{name}:{start[:length]}", name, zone.first_at(local_ms), end_ms)


@dataclass(slots=True, unsafe_hash=True)
class RepeatingSeason(Series):
    """A season with `every`. `options` is its schedule as the definition spells it."""

    schedule: Schedule = field(kw_only=True)
    options: dict[str, object] = field(kw_only=True, compare=False)

    def fixed_options(self) -> dict[str, object]:
        """The options that place the occurrences."""
        return self.options

    def current(self, now_ms: int) -> Window | None:
        """The latest occurrence that has started, so a gap shows its result; or else the first."""
        return self._latest_started(now_ms) or self.upcoming(now_ms)

    def upcoming(self, ms: int) -> Window | None:
        """The occurrence at a time, or else the next one."""
        schedule = self.schedule
        number = max(0, schedule.number_at(ms))
        while (window := _occurrence(self.name, schedule, number)).start_ms < schedule.end_ms:
            if max(ms, window.start_ms) < window.end_ms:
                return window
            number = max(number + 1, schedule.number_at(window.start_ms))
        return None

    def latest_ended(self, ms: int) -> Window | None:
        """The newest occurrence that has ended by a time."""
        window = self._latest_started(ms)
        return window if window is None or window.end_ms <= ms else self.before(window)

    def gap(self, ms: int) -> tuple[int, int]:
        """The time between the adjacent occurrences."""
        if not TIME_MS_MIN <= ms <= TIME_MS_MAX:
            return ms, ms + 1
        earlier, later = self._latest_started(ms), self.upcoming(ms)
        return (
            TIME_MS_MIN if earlier is None else earlier.end_ms,
            TIME_MS_MAX + 1 if later is None else later.start_ms,
        )

    def after(self, window: Window) -> Window | None:
        """The next occurrence."""
        return self.upcoming(window.end_ms)

    def before(self, window: Window) -> Window | None:
        """The preceding occurrence."""
        return self._latest_started(window.start_ms - 1)

    def window(self, id: str) -> Window | None:  # noqa: A002
        """The occurrence with an ID."""
        try:
            start = datetime.fromisoformat(id.removeprefix(f"{self.name}:"))
        except ValueError:
            return None
        local_ms = (start.replace(tzinfo=None) - _LOCAL_EPOCH) // _MILLISECOND
        # Rounded up, because the ID truncates the time.
        number = -((self.schedule.origin_ms - local_ms) // self.schedule.every_ms)
        if number < 0 or local_ms > TIME_MS_MAX + DAY_MS:
            return None
        window = _occurrence(self.name, self.schedule, number)
        return window if window.id == id and window.start_ms < window.end_ms else None

    def _find(self, ms: int) -> Window | None:
        window = self._latest_started(ms)
        return window if window is not None and ms < window.end_ms else None

    def _latest_started(self, ms: int) -> Window | None:
        schedule = self.schedule
        ms = min(ms, schedule.end_ms - 1)
        while (number := schedule.number_at(ms)) >= 0:
            window = _occurrence(self.name, schedule, number)
            if window.start_ms < window.end_ms:
                return window
            ms = window.start_ms - 1
        return None
