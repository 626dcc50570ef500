"""Rebuild queue: orders the windows to fill, and swaps each in when complete.

From the start of a window's scan, its changes also go to the new key, so that key ends up complete
up to the watermark. If the current set is merely stale, it is served meanwhile and receives all
changes too. Its meta hash has a different tenure (the ID of a rebuild or takeover), so the next
agent refills it if this one dies. While any such window exists, the watermark's `vv` and `as_of` do
not advance.
"""

from __future__ import annotations

import secrets
from collections import deque
from collections.abc import Iterator
from itertools import islice

from agent.projection.memory import Memory
from agent.projection.status import Counts
from agent.projection.window import Clock, Filling, MaterialisedWindow
from agent.ranks.keys import AS_OF, TAKEN, as_of_text, meta_of
from agent.ranks.scripts import Change


class RebuildQueue:
    """The pending backfills. `tenure` is copied from the watermark."""

    def __init__(self, counts: Counts, clock: Clock, memory: Memory) -> None:
        self.tenure = ""
        self.memory = memory
        self._counts = counts
        self._clock = clock
        self._fillings: deque[Filling] = deque()
        self._uncounted: deque[Filling] = deque()
        self._refreshed = False  # whether the last slice refreshed a served computed window

    def begin(self, window: MaterialisedWindow, *, served: bool) -> None:
        """Add a window; it is filled under a new key."""
        key = window.keys.filling(*window.id, secrets.token_hex(6))
        filling = Filling(window.board_window, key, served, wide=window.needs_wide)
        window.filling = filling
        if not filling.is_routine:
            self._counts.refills += 1
        # A new board is small and should not wait for large ones.
        self._fillings.appendleft(filling)
        self._queue_for_counting(filling)

    def restart(self, window: MaterialisedWindow, change: Change) -> bool:
        """Restart the backfill of a window from its first member; returns whether it has one."""
        filling = window.filling
        if filling is None:
            return False
        window.unlink(filling.key, change)
        restarted = Filling(
            filling.board_window, filling.key, filling.served, filling.in_place, window.needs_wide
        )
        self._fillings[self._fillings.index(filling)] = window.filling = restarted
        self._queue_for_counting(restarted)
        return True

    def _queue_for_counting(self, filling: Filling) -> None:
        if not filling.board_window.computed:
            self._uncounted.append(filling)

    def abandon(self, window: MaterialisedWindow, change: Change) -> None:
        """Cancel a window's backfill, if any, and delete its new key."""
        if window.filling is not None:
            window.unlink(window.filling.key, change)
            self._fillings.remove(window.filling)
            window.filling = None

    @property
    def serves_stale(self) -> bool:
        """Whether a window that follows the log is served from an older set."""
        return any(filling.served and not filling.refreshes for filling in self._fillings)

    def fillings(self) -> list[Filling]:
        """All backfills."""
        return list(self._fillings)

    def uncounted(self, limit: int) -> list[Filling]:
        """The next backfills whose members have not been counted."""
        while self._uncounted and self._uncounted[0].total is not None:
            self._uncounted.popleft()
        return list(islice(self._uncounted, limit))

    def small(self, members_max: int) -> Iterator[Filling]:
        """The backfills that can start and whose windows have at most `members_max` members."""
        for each in self._fillings:
            is_small = each.total is not None and each.total <= members_max
            if is_small and not each.after and not each.scanned and self._is_runnable(each):
                yield each

    def next_filling(self) -> Filling | None:
        """The backfill to advance next; None if all are ready or waiting for memory.

        Unserved and computed windows go first, round-robin. Stale windows are filled one at a time,
        so that at most one of them holds two sets in memory. They also get one slice after each
        slice of a refresh, because continual refreshes would otherwise starve them.
        """
        prefer_stale, self._refreshed = self._refreshed, False
        if prefer_stale and (stale := self._next_stale()) is not None:
            return stale
        for _ in range(len(self._fillings)):
            filling = self._fillings[0]
            self._fillings.rotate(-1)
            if self._is_runnable(filling) and (not filling.served or filling.refreshes):
                self._refreshed = filling.refreshes
                return filling
        return self._next_stale()

    def _next_stale(self) -> Filling | None:
        """The next backfill of a window served from a stale set, preferring one in progress."""
        stale = [each for each in self._fillings if each.served and not each.refreshes]
        runnable = filter(self._is_runnable, stale)
        return min(runnable, key=lambda filling: not filling.after, default=None)

    def _is_runnable(self, filling: Filling) -> bool:
        return not filling.ready and not self.memory.waits(filling.id)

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
        self._fillings.remove(filling)
        window.filling, window.wide, window.regrouping = None, filling.wide, False
        if window.board_window.computed:
            window.members = filling.members
            window.included = filling.since if window.outdated else None
