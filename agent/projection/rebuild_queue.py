"""Rebuild queue: orders the windows to fill, and swaps each in when complete.

From the start of a window's scan, its changes also go to the new key, so that key ends up complete
up to the watermark. If the current set is merely stale, it is served meanwhile and receives all
changes too. Its meta hash has a different tenure (the ID of a rebuild or takeover), so the next
agent refills it if this one dies. While any such window exists, the watermark's `vv` and `as_of` do
not advance.
"""

from __future__ import annotations

import secrets
from bisect import bisect_left, insort
from collections import deque
from collections.abc import Iterator
from itertools import count, islice, takewhile
from math import inf
from operator import attrgetter

from agent.projection.memory import Memory
from agent.projection.outlook import Throughput
from agent.projection.status import Counts
from agent.projection.window import Clock, Filling, MaterialisedWindow
from agent.ranks.keys import AS_OF, TAKEN, as_of_text, meta_of
from agent.ranks.scripts import Change

SMALL_MEMBERS_MAX = 100  # smaller windows share a read and a script call
REQUESTED, OPEN, PAST, STALE = range(4)
_ORDER = attrgetter("order")


def _priority(filling: Filling) -> tuple[float, ...]:
    """Windows are filled one at a time in this order, so that each is served as early as possible.

    A window of unknown size counts as small until one slice has failed to complete it. Large stale
    windows never overtake each other, so that only one of them has two sets in memory.
    """
    size = filling.total if filling.total is not None else inf if filling.after else 0
    if filling.served:
        return STALE, size > SMALL_MEMBERS_MAX
    if filling.is_requested:
        return REQUESTED, size - filling.members
    if filling.is_past:
        return PAST, -filling.board_window.window.end_ms, size
    return OPEN, size - filling.members


class RebuildQueue:
    """The pending backfills. `tenure` is copied from the watermark."""

    def __init__(self, counts: Counts, clock: Clock, memory: Memory) -> None:
        self.tenure = ""
        self.memory = memory
        self.throughput = Throughput()
        self._counts = counts
        self._clock = clock
        self._rebuilds: list[Filling] = []  # sorted by `order`
        self._refreshes: deque[Filling] = deque()
        self._arrivals = count()
        self._has_uncounted = False
        self._refreshed = False  # whether the last slice was a refresh

    def begin(self, window: MaterialisedWindow, *, served: bool) -> None:
        """Add a window; it is filled under a new key."""
        key = window.keys.filling(*window.id, secrets.token_hex(6))
        filling = window.filling = Filling(window.board_window, key, served, wide=window.needs_wide)
        if not filling.is_routine:
            self._counts.refills += 1
        if not self._rebuilds:
            self.throughput = Throughput()
        self._add(filling)

    def restart(self, window: MaterialisedWindow, change: Change) -> bool:
        """Restart the backfill of a window from its first member; returns whether it has one."""
        filling = window.filling
        if filling is None:
            return False
        self.abandon(window, change)
        window.filling = Filling(
            filling.board_window, filling.key, filling.served, filling.in_place, window.needs_wide
        )
        window.filling.is_requested = filling.is_requested
        self._add(window.filling)
        return True

    def abandon(self, window: MaterialisedWindow, change: Change) -> None:
        """Cancel a window's backfill, if any, and delete its new key."""
        if window.filling is not None:
            window.unlink(window.filling.key, change)
            self._remove(window.filling)
            window.filling = None

    def _add(self, filling: Filling) -> None:
        if filling.refreshes:
            self._refreshes.appendleft(filling)
            return
        window = filling.board_window
        filling.is_past = window.ends and window.window.end_ms <= self._clock.now_ms()
        filling.order = *_priority(filling), next(self._arrivals)
        insort(self._rebuilds, filling, key=_ORDER)
        self._has_uncounted = True

    def _remove(self, filling: Filling) -> None:
        if filling.refreshes:
            self._refreshes.remove(filling)
        else:
            removed = self._rebuilds.pop(bisect_left(self._rebuilds, filling.order, key=_ORDER))
            assert removed is filling

    def request(self, window: MaterialisedWindow) -> None:
        """Note that a client waits for a window. May be called in the middle of a slice."""
        if (filling := window.filling) is not None and not filling.is_requested:
            filling.is_requested = True
            self.reorder(filling)

    def reorder(self, filling: Filling) -> None:
        """Move a queued backfill to its place after it was counted, advanced or requested."""
        if not filling.refreshes:
            self._remove(filling)
            filling.order = *_priority(filling), filling.order[-1]
            insort(self._rebuilds, filling, key=_ORDER)

    @property
    def serves_stale(self) -> bool:
        """Whether a window that follows the log is served from an older set."""
        return bool(self._rebuilds) and self._rebuilds[-1].served

    @property
    def is_idle(self) -> bool:
        """Whether no rebuild remains, except those that wait for memory."""
        return not any(self._runnable())

    @property
    def refreshes(self) -> int:
        """How many computed windows are being refreshed."""
        return len(self._refreshes)

    def fillings(self) -> list[Filling]:
        """All backfills: the rebuilds in order, then the refreshes."""
        return [*self._rebuilds, *self._refreshes]

    def uncounted(self, limit: int) -> list[Filling]:
        """The first backfills whose members have not been counted."""
        if not self._has_uncounted:
            return []
        fillings = [*islice(filter(_is_uncounted, self._rebuilds), limit)]
        self._has_uncounted = bool(fillings)
        return fillings

    def small(self) -> Iterator[Filling]:
        """The small backfills at the front of the queue that have not started."""
        return takewhile(_is_small, self._runnable())

    def next_filling(self) -> Filling | None:
        """The backfill to advance on its own, if any.

        Refreshes alternate with rebuilds, because either kind could starve the other.
        """
        rebuild = next(self._runnable(), None)
        if rebuild is not None and _is_uncounted(rebuild):
            rebuild = None
        was_refresh, self._refreshed = self._refreshed, False
        for _ in range(0 if was_refresh and rebuild else len(self._refreshes)):
            self._refreshes.rotate(-1)
            if self._is_runnable(self._refreshes[-1]):
                self._refreshed = True
                return self._refreshes[-1]
        return rebuild

    def _runnable(self) -> Iterator[Filling]:
        return filter(self._is_runnable, self._rebuilds)

    def _is_runnable(self, filling: Filling) -> bool:
        return not self.memory.waits(filling.id)

    def swap(self, window: MaterialisedWindow, change: Change) -> None:
        """Add the steps that replace a window's set by the new one, and write its meta."""
        filling = window.filling
        assert filling is not None
        # Unlink first: renaming over a large key would free it synchronously and block Redis.
        window.unlink(window.key, change)
        if filling.filled:
            for source, target in zip(
                window.keys_of(filling.key), window.keys_of(window.key), strict=True
            ):
                change.move(source, target)
        change.unlink(window.meta)
        fields = meta_of(filling.board_window, wide=filling.wide) | window.fill_metadata(
            self.tenure
        )
        if window.outdated and filling.since is not None:
            fields[AS_OF] = as_of_text(filling.since.as_of)
        if filling.board_window.day is not None:
            fields[AS_OF] = as_of_text({TAKEN: window.taken_ms or self._clock.now_ms()})
        change.fields(window.meta, fields)
        window.expire(change, self._clock)

    def swapped(self, window: MaterialisedWindow) -> None:
        """Remove a window from the queue after its swap was written."""
        filling = window.filling
        assert filling is not None
        self._remove(filling)
        if not filling.refreshes:
            self.throughput.completed(filling)
        window.filling, window.wide, window.regrouping = None, filling.wide, False
        if window.board_window.computed:
            window.members = filling.members
            window.included = filling.since if window.outdated else None


def _is_uncounted(filling: Filling) -> bool:
    return filling.total is None and not filling.board_window.computed


def _is_small(filling: Filling) -> bool:
    is_started = filling.after or filling.scanned
    return filling.total is not None and filling.total <= SMALL_MEMBERS_MAX and not is_started
