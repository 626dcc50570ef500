"""Window routing: finds the windows of a board that take an entry, by its time.

A window takes entries until its grace is over by this agent's clock. It takes none once this agent
has closed it (peers rely on the close mark: retention_marks.py) or once it is collected. A window
that was added to a running board takes none before it opens. The routes of the last entry are
reused for all times between the nearest bounds, and by later batches until a window closes.

For an import of the past, an ended window is open only if it is in a past range: see past.py.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import NamedTuple

import msgspec

from agent.boards.windows.past import PastRange
from agent.boards.windows.retention_marks import RetentionMarks
from agent.boards.windows.series import NEVER_MS, Series, Window
from agent.limits import TIME_MS_MAX, TIME_MS_MIN


class CountedSeries(NamedTuple):
    """A series that a board's entries are counted in.

    prefix: what its spaces begin with; a window's id follows.
    opens_ms: no window that began before this takes entries: the series was added later.
    shown: whether it is a window of the board; else it is only the buckets of a sliding one.
    is_pooled: whether a sliding window reads it.
    past: its ended windows that accept imported results instead of getting final standings.
    imports_past: whether this is an import's copy of the series, which routes to those windows.
    """

    series: Series
    prefix: bytes
    opens_ms: int
    shown: bool
    is_pooled: bool = False
    past: tuple[PastRange, ...] = ()
    imports_past: bool = False

    def is_past(self, window: Window) -> bool:
        """Whether a window is in one of its past ranges."""
        return any(each.covers(window) for each in self.past)

    def has_expired(self, window: Window, now_ms: int) -> bool:
        """Whether a window's `keep` has ended by a time."""
        keep_ms = self.series.keep_ms
        return keep_ms is not None and self.series.closes_ms(window) + keep_ms <= now_ms

    def space_of(self, window: Window) -> bytes:
        """The space of a window.

        Of one that began before the series was added, it is a space without cells.
        """
        unopened = b"~" if window.start_ms < self.opens_ms else b""
        return self.prefix + unopened + window.id.encode()

    @property
    def marks(self) -> bytes:
        """The member under which the marks of the series stand."""
        return self.prefix + self.series.name.encode()


class Route(NamedTuple):
    """A window of a board: its id, its space, and the space's shape.

    shown: whether it is a window of the board; else only the bucket of a sliding one.
    """

    window: str
    space: bytes
    shape: bytes
    shown: bool


class Routes(NamedTuple):
    """The windows at an entry's time: the open ones, and the closed ones."""

    open: tuple[Route, ...]
    closed: tuple[Route, ...]
    from_ms: int
    to_ms: int


_NOWHERE = Routes((), (), 0, 0)


class _Found(NamedTuple):
    """Routes that hold for one agent and revision of the marks, during a range of its clock."""

    routes: Routes = _NOWHERE
    marks_revision: object = None
    agent: str = ""
    since_ms: int = 0
    until_ms: int = 0


@dataclass(slots=True)
class RouteCache:
    """The routes that were last found on a board. Threads may share it."""

    found: _Found = field(default_factory=_Found)


class WindowRouting(msgspec.Struct):
    """Finds the windows for the entries of one batch on one board.

    counted: the series of that board.
    agent: whose close marks count.
    now_ms: this agent's clock.
    cache: must be used with the same `counted` only.
    """

    counted: Iterable[CountedSeries]
    marks: RetentionMarks
    agent: str
    now_ms: int
    cache: RouteCache = msgspec.field(default_factory=RouteCache)
    _last: Routes = _NOWHERE

    def at(self, at_ms: int) -> Routes:
        """The windows of a time, in ms since 1970."""
        last = self._last
        if last.from_ms <= at_ms < last.to_ms:
            return last
        found = self.cache.found
        if not (
            found.routes.from_ms <= at_ms < found.routes.to_ms
            and found.since_ms <= self.now_ms < found.until_ms
            and found.marks_revision is self.marks.revision
            and found.agent == self.agent
        ):
            found = self.cache.found = self._find(at_ms)
        self._last = found.routes
        return found.routes

    def _find(self, at_ms: int) -> _Found:
        until_ms = NEVER_MS
        taking: list[Route] = []
        closed: list[Route] = []
        from_ms, to_ms = TIME_MS_MIN, TIME_MS_MAX + 1
        for counted in self.counted:
            window = counted.series.at(at_ms)
            if window is None:
                gap_from_ms, gap_to_ms = counted.series.gap(at_ms)
                from_ms, to_ms = max(from_ms, gap_from_ms), min(to_ms, gap_to_ms)
                continue
            from_ms, to_ms = max(from_ms, window.start_ms), min(to_ms, window.end_ms)
            if window.start_ms < counted.opens_ms:
                continue
            closes_ms = counted.series.closes_ms(window)
            if closes_ms > self.now_ms:
                until_ms = min(until_ms, closes_ms)
            if window.id <= self.marks.collected(counted.marks):
                over = True
            elif (
                counted.imports_past and not counted.series.endless and window.end_ms <= self.now_ms
            ):
                over = not counted.is_past(window) or counted.has_expired(window, self.now_ms)
            else:
                is_marked = self.marks.closed_by(self.agent, counted.marks, window.id)
                over = is_marked or closes_ms <= self.now_ms
            shape = counted.prefix[-8:]
            route = Route(window.id, counted.space_of(window), shape, counted.shown)
            (closed if over else taking).append(route)
        routes = Routes(tuple(taking), tuple(closed), from_ms, to_ms)
        return _Found(routes, self.marks.revision, self.agent, self.now_ms, until_ms)
