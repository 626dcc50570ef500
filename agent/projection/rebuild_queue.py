"""Rebuild queue: orders the windows to fill, and swaps each in when complete.

From the beginning of a window's scan its changes go to the new key too, so at the end that key is
complete up to the watermark. Where the present set is only old, it is served meanwhile and gets all
changes as well; its meta has another tenure, so the next agent fills it if this one dies. While
there is such a window, the watermark claims no more than it did at the take-over.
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
    """Holds the backfills. `tenure` is the watermark's, `memory` that of the Redis server."""

    def __init__(self, counts: Counts, clock: Clock, memory: Memory) -> None:
        self.tenure = ""
        self.memory = memory
        self._counts = counts
        self._clock = clock
        self._fillings: deque[Filling] = deque()
        self._uncounted: deque[Filling] = deque()
        self._refreshed = False  # whether the last slice was of a computed window that is served

    def begin(self, window: MaterialisedWindow, *, served: bool) -> None:
        """Add a window; it is filled under a new key."""
        key = window.keys.filling(*window.id, secrets.token_hex(6))
        filling = Filling(window.board_window, key, served, wide=window.needs_wide)
        window.filling = filling
        if not filling.is_routine:
            self._counts.refills += 1
        self._fillings.appendleft(filling)  # a new board is small: it does not wait for large ones
        self._to_count(filling)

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
        self._to_count(restarted)
        return True

    def _to_count(self, filling: Filling) -> None:
        if not filling.board_window.computed:
            self._uncounted.append(filling)

    def abandon(self, window: MaterialisedWindow, change: Change) -> None:
        """Remove a window and its new key, if it is being filled."""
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
        """The backfills that have not begun, of windows with at most so many members."""
        for each in self._fillings:
            is_small = each.total is not None and each.total <= members_max
            if is_small and not each.after and not each.scanned and self._can_go_on(each):
                yield each

    def next_filling(self) -> Filling | None:
        """The backfill that goes on next; None where all are ready or wait for memory.

        Windows that are not served and computed windows go first, in turns. The others go one after
        the other, so that at most one of them uses memory twice; and one slice after each of a
        refresh, as computed windows may be refreshed without end.
        """
        turn_of_others, self._refreshed = self._refreshed, False
        if turn_of_others and (stale := self._next_stale()) is not None:
            return stale
        for _ in range(len(self._fillings)):
            filling = self._fillings[0]
            self._fillings.rotate(-1)
            if self._can_go_on(filling) and (not filling.served or filling.refreshes):
                self._refreshed = filling.refreshes
                return filling
        return self._next_stale()

    def _next_stale(self) -> Filling | None:
        """Of the windows that are served from an older set, one that was begun, or the first."""
        stale = [each for each in self._fillings if each.served and not each.refreshes]
        can_go_on = filter(self._can_go_on, stale)
        return min(can_go_on, key=lambda filling: not filling.after, default=None)

    def _can_go_on(self, filling: Filling) -> bool:
        return not filling.ready and not self.memory.waits(filling.id)

    def swap(self, window: MaterialisedWindow, change: Change) -> None:
        """Add the steps that replace a window's set by the new one, and write its meta."""
        filling = window.filling
        assert filling is not None
        # Unlinked first: a rename over a big key would free it within the script.
        window.unlink(window.key, change)
        if filling.filled:
            for source, target in zip(
                window.keys_of(filling.key), window.keys_of(window.key), strict=True
            ):
                change.move(source, target)
        change.unlink(window.meta)
        fields = meta_of(filling.board_window, wide=filling.wide) | window.filled_in(self.tenure)
        if window.outdated and filling.since is not None:
            fields[AS_OF] = as_of_text(filling.since.as_of)
        if filling.board_window.day is not None:
            fields[AS_OF] = as_of_text({TAKEN: window.taken_ms or self._clock.now_ms()})
        change.fields(window.meta, fields)
        window.expire(change, self._clock)

    def swapped(self, window: MaterialisedWindow) -> None:
        """Remove a window after its swap."""
        filling = window.filling
        assert filling is not None
        self._fillings.remove(filling)
        window.filling, window.wide, window.regrouping = None, filling.wide, False
        if window.board_window.computed:
            window.members = filling.members
            window.included = filling.since if window.outdated else None
