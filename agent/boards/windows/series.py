"""Series of windows: the bounds and ids of all windows of one name.

A *series* is all windows of one name in one zone. Its windows never overlap, and only repeating
seasons (repeating.py) leave gaps. Each has an id, and the ids sort as text in the order of time,
so that marks and keys can compare them without a definition.

A window begins when its local time is *first reached or passed* (zones.py): a day whose midnight
does not exist begins with the first instant of it, a day that does not exist has no window, and
what the clock goes through again belongs to the window that had begun. Only hours are also cut
where the offset from UTC changes inside one: the second of two equal hours is a window of its own,
with its offset in its id.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import date
from functools import lru_cache
from typing import ClassVar, Literal, NamedTuple, get_args

from agent.boards.windows.zones import DAY_MS, HOUR_MS, Zone, offset_text, zone_of
from agent.entry import rfc3339
from agent.limits import TIME_MS_MAX, TIME_MS_MIN

# The window `all` spans 2000-01-01 to 2063-01-01, so that history can be imported: with the
# default score range, 25 bits of minutes hold it. Times outside of it count in it all the same.
ALL_START_MS = 946_684_800_000
ALL_END_MS = 2_934_835_200_000
NEVER_MS = 2**63
"""When a window closes that never does."""
PREVIOUS = "previous:"
"""Before the name of a series that repeats, selects its latest window that has ended."""

Weekday = Literal["monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday"]
WEEKDAYS: tuple[Weekday, ...] = get_args(Weekday)
CalendarKind = Literal["hour", "day", "week", "month", "year"]
# No clock has gone back by more than three hours since 1995. A longer window of older times (47
# hours on Kwajalein in 1969) only has its last times of a tie clamped (score_encoding.py).
SPAN_MS: dict[CalendarKind, int] = {
    "hour": 4 * HOUR_MS,
    "day": DAY_MS + 3 * HOUR_MS,
    "week": 7 * DAY_MS + 3 * HOUR_MS,
    "month": 31 * DAY_MS + 3 * HOUR_MS,
    "year": 366 * DAY_MS + 3 * HOUR_MS,
}
RECORD_BUCKET_MS = 15 * 60_000  # the width of a bucket of records
_UNIX_DAY = date(1970, 1, 1).toordinal()


class Window(NamedTuple):
    """One window: from `start_ms`, up to and without `end_ms`. `name` is that of its series."""

    id: str
    name: str
    start_ms: int
    end_ms: int


_NO_WINDOW = Window("", "", 0, 0)
_ALL = Window("all", "all", ALL_START_MS, ALL_END_MS)


@dataclass(slots=True, unsafe_hash=True)
class Series:
    """All windows of one name in one zone, with what holds for each of them.

    grace_ms: a window is closed once `end_ms + grace_ms` is over.
    keep_ms: it stays that long after it closed; None where it is not this that ends it.
    span_ms: no window is longer (of times since 1995).
    shape_parts: what the numbers in a window depend on: ("", start_ms, end_ms) for a season, and
        (zone, first weekday with Monday as 0, reset hour) for a calendar. A repeating season has
        its zone, interval and duration in place of the empty text.
    certify: whether it gets a certified final.
    certify_after_ms: how long after it closed a majority may certify it; None for never.
    endless: whether its only window never closes: it takes entries of all times.
    repeats: whether it has more than one window.

    Equal by value. Shared by threads: all it changes is the memory of the last windows found.
    """

    name: str
    grace_ms: int
    keep_ms: int | None
    span_ms: int
    shape_parts: tuple[str, int, int]
    certify: bool = True
    certify_after_ms: int | None = None
    _last: Window = field(default=_NO_WINDOW, init=False, repr=False, compare=False)
    _other: Window = field(default=_NO_WINDOW, init=False, repr=False, compare=False)
    endless: ClassVar[bool] = False
    repeats: ClassVar[bool] = True

    def closes_ms(self, window: Window) -> int:
        """When a window takes no more entries."""
        return window.end_ms + self.grace_ms

    def fixed_options(self) -> dict[str, object]:
        """The `shape_parts` as a definition names and spells them."""
        return {}

    def counts_as(self, other: Series) -> bool:
        """Whether the numbers in the windows of both are the same: they share their spaces."""
        return (self.name, self.shape_parts) == (other.name, other.shape_parts)

    def at(self, ms: int) -> Window | None:
        """The window at a time; None outside of a season or of all years."""
        last = self._last
        if last.start_ms <= ms < last.end_ms:
            return last
        window: Window | None = self._other
        if window is None or not window.start_ms <= ms < window.end_ms:
            window = self._find(ms) if TIME_MS_MIN <= ms <= TIME_MS_MAX else None
        if window is not None:
            self._other, self._last = last, window
        return window

    def window(self, id: str) -> Window | None:  # noqa: A002 - it is what everyone calls it
        """The window of an id; None where this series has none of it."""
        raise NotImplementedError

    def named(self, text: str, now_ms: int) -> Window | None:
        """Resolve a window's ID, the series' name, or that name after `previous:`."""
        if text == PREVIOUS + self.name:
            return self.latest_ended(now_ms) if self.repeats else None
        # A season has its name as its id: it is found when it is over, too.
        return (self.current(now_ms) if text == self.name else None) or self.window(text)

    def current(self, now_ms: int) -> Window | None:
        """The window that the series' name selects."""
        return self.at(now_ms)

    def upcoming(self, ms: int) -> Window | None:
        """The window at a time, or else the next one."""
        return self.at(ms)

    def gap(self, ms: int) -> tuple[int, int]:
        """For a time without a window, a half-open range around it that has none either."""
        return ms, ms + 1

    def _find(self, ms: int) -> Window | None:
        """The window at a time in the years 1 to 4199."""
        raise NotImplementedError

    def after(self, window: Window) -> Window | None:
        """The window that follows; None after the last one."""
        return self._find(window.end_ms) if window.end_ms <= TIME_MS_MAX else None

    def before(self, window: Window) -> Window | None:
        """The preceding window; None before the first one."""
        return self._find(window.start_ms - 1) if window.start_ms > TIME_MS_MIN else None

    def latest_closed(self, now_ms: int) -> Window | None:
        """The newest window that takes no more entries at `now_ms`; None where none has closed."""
        return self.latest_ended(now_ms - self.grace_ms)

    def latest_ended(self, ms: int) -> Window | None:
        """The newest window that has ended by a time, even if it is in its grace period."""
        window = self.at(ms)
        return None if window is None else self.before(window)

    def recent(self, now_ms: int, count: int) -> list[Window]:
        """The newest `count` windows up to the one at `now_ms`, oldest first."""
        windows: list[Window] = []
        window = self.at(now_ms)
        while window is not None and len(windows) < count:
            windows.append(window)
            window = self.before(window)
        return windows[::-1]


class Endless(Series):
    """The window `all`: it takes entries of all times, and never closes."""

    __slots__ = ()
    endless = True
    repeats = False

    def closes_ms(self, window: Window) -> int:  # noqa: ARG002 - for every series
        """After all times."""
        return NEVER_MS

    def at(self, ms: int) -> Window | None:
        """The one window, whatever its bounds."""
        return _ALL if TIME_MS_MIN <= ms <= TIME_MS_MAX else None

    def window(self, id: str) -> Window | None:  # noqa: A002
        """The one window, by its id."""
        return _ALL if id == _ALL.id else None

    def _find(self, ms: int) -> None:
        """None: no other window comes before or after it."""


class Season(Series):
    """A season: one window whose bounds the board's owner sets."""

    __slots__ = ()
    repeats = False

    def fixed_options(self) -> dict[str, object]:
        """The season's start. `every` comes first: a repeating season has other options."""
        return {"every": None, "start": rfc3339(self._only.start_ms)}

    @property
    def _only(self) -> Window:
        _, start_ms, end_ms = self.shape_parts
        return Window(self.name, self.name, start_ms, end_ms)

    def window(self, id: str) -> Window | None:  # noqa: A002
        """The one window, by its id."""
        return self._only if id == self.name else None

    def upcoming(self, ms: int) -> Window | None:
        """The season until it has ended."""
        return self._only if ms < self._only.end_ms else None

    def latest_ended(self, ms: int) -> Window | None:
        """The season once it has ended."""
        return self._only if self._only.end_ms <= ms else None

    def _find(self, ms: int) -> Window | None:
        return self._only if self._only.start_ms <= ms < self._only.end_ms else None


class RecordBuckets(Series):
    """Buckets of idempotency records: quarters of an hour, numbered from 1970."""

    __slots__ = ()

    def _find(self, ms: int) -> Window | None:
        number = ms // RECORD_BUCKET_MS
        if number < 0:
            return None
        start_ms = number * RECORD_BUCKET_MS
        return Window(
            f"{self.name}:{number:010d}", self.name, start_ms, start_ms + RECORD_BUCKET_MS
        )

    def window(self, id: str) -> Window | None:  # noqa: A002
        """The bucket of an id."""
        digits = id.removeprefix(f"{self.name}:")
        ms = int(digits) * RECORD_BUCKET_MS if len(digits) == 10 and digits.isdecimal() else -1
        bucket = self._find(ms) if ms <= TIME_MS_MAX else None
        return bucket if bucket is not None and bucket.id == id else None


class Calendar(Series):
    """Hours, days, weeks, months or years of a zone.

    A window is named after the local date on which it starts. Only weeks that start on Monday have
    ISO week numbers; the ID of any other week is its first day.

    A local time is in ms since 1970-01-01 local.
    """

    __slots__ = ()

    def fixed_options(self) -> dict[str, object]:
        """The options that place the boundaries."""
        zone, weekday, hour = self.shape_parts
        return {"zone": zone, "week_start": WEEKDAYS[weekday], "reset_hour": hour}

    @property
    def _first_weekday(self) -> int:
        return self.shape_parts[1]

    @property
    def _reset_ms(self) -> int:
        return self.shape_parts[2] * HOUR_MS

    @property
    def _zone(self) -> Zone:
        return zone_of(self.shape_parts[0])

    @lru_cache(4096)  # noqa: B019 -- series are values, so boards with equal ones share this
    def _find(self, ms: int) -> Window | None:
        zone = self._zone
        local_ms = zone.latest_local_ms(ms) - self._reset_ms
        if local_ms < TIME_MS_MIN:
            return None  # still the year 0 there
        begin, end = self._bounds(local_ms)
        if begin < TIME_MS_MIN:
            return None  # a week that starts in the year 0
        start_ms = zone.first_at(begin + self._reset_ms)
        end_ms = zone.first_at(end + self._reset_ms)
        id = self._id(begin)  # noqa: A001
        if self.name == "hour":
            for change in zone.changes(start_ms, end_ms - 1):
                if change.at_ms > ms:
                    end_ms = change.at_ms
                    break
                start_ms, id = change.at_ms, self._id(begin) + offset_text(change.after_ms)  # noqa: A001
        return Window(id, self.name, start_ms, end_ms)

    def _bounds(self, local_ms: int) -> tuple[int, int]:
        """The local times at which what holds a local time begins and ends."""
        if self.name == "hour":
            begin = local_ms - local_ms % HOUR_MS
            return begin, begin + HOUR_MS
        day = local_ms // DAY_MS
        if self.name == "day":
            return day * DAY_MS, (day + 1) * DAY_MS
        if self.name == "week":
            first = day - (day + _UNIX_DAY - 1 - self._first_weekday) % 7
            return first * DAY_MS, (first + 7) * DAY_MS
        if self.name == "year":
            year = _date(day).year
            return _midnight_ms(date(year, 1, 1)), _midnight_ms(date(year + 1, 1, 1))
        first = day - _date(day).day + 1
        return first * DAY_MS, (first + 32 - _date(first + 31).day) * DAY_MS

    def _id(self, begin: int) -> str:
        day = _date(begin // DAY_MS)
        if self.name == "hour":
            return f"hour:{day.isoformat()}T{begin % DAY_MS // HOUR_MS:02d}"
        if self.name == "week" and not self._first_weekday:
            year, week, _ = day.isocalendar()
            return f"week:{year:04d}-W{week:02d}"
        length = {"year": 4, "month": 7}.get(self.name)
        return f"{self.name}:{day.isoformat()[:length]}"

    def window(self, id: str) -> Window | None:  # noqa: A002
        """The window of an id; None where the zone has no such hour or day."""
        last = self._last
        if id and last.id == id:  # before the first one it is one without an id
            return last
        begin = self._begin(id)
        if begin is None or not TIME_MS_MIN <= begin < TIME_MS_MAX:
            return None
        # Whatever was made of a text that is no id: the window found there has another one.
        window = self._find(max(self._zone.first_at(begin + self._reset_ms), TIME_MS_MIN))
        while window is not None and window.id < id and id.startswith(self._id(begin)):
            window = self.after(window)
        return window if window is not None and window.id == id else None

    def _begin(self, id: str) -> int | None:  # noqa: A002
        """The local time at which the window of an id begins, if it is one."""
        text = id.removeprefix(f"{self.name}:")
        hours = 0
        try:
            if self.name == "week" and not self._first_weekday:
                day = date.fromisocalendar(int(text[:4]), int(text[6:8]), 1)
            elif self.name == "year":
                day = date(int(text[:4]), 1, 1)
            elif self.name == "month":
                day = date(int(text[:4]), int(text[5:7]), 1)
            else:
                day = date.fromisoformat(text[:10])
                hours = int(text[11:13]) if self.name == "hour" else 0
        except ValueError:
            return None
        return _midnight_ms(day) + hours * HOUR_MS


def _midnight_ms(day: date) -> int:
    return (day.toordinal() - _UNIX_DAY) * DAY_MS


def _date(day: int) -> date:
    return date.fromordinal(day + _UNIX_DAY)


ENDLESS = Endless("all", 0, None, ALL_END_MS - ALL_START_MS, ("", 0, 0))
KEYS: Series = RecordBuckets("keys", 0, None, RECORD_BUCKET_MS, ("", 0, 0))
"""The buckets of records. What closes and ends them is the board's `key_retention`."""
