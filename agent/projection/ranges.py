"""Keeps the ranges that clients read in Redis, within bounds.

A kept range is a computed window like a sliding one, so bans, erasures and refreshes need nothing
further. Ranges are a cache: a new `Follower` starts without any, and the next read requests them.
"""

from __future__ import annotations

import time

from cachetools import TTLCache

from agent.errors import RateLimited, Refused
from agent.projection.parts import Parts
from agent.projection.window import WindowId
from agent.projection.windows import MaterialisedWindows
from agent.ranks.scripts import Change

RANGES_MAX = 32  # per shard, including those that wait to be computed
MEMBERS_MAX = 2_000_000  # no range is started while the others have this many, about 200 MB
COMPUTING_MAX = 2
KEEP_S = 120.0  # after the last read
IDLE_S = 10.0  # a range that was not read for this long may be replaced
NO_MEMORY = "Redis has no memory for ranges; raise its maxmemory"


class KeptRanges:
    """Adds requested ranges to `MaterialisedWindows`, and removes them again."""

    def __init__(self, parts: Parts, windows: MaterialisedWindows) -> None:
        self._parts = parts
        self._windows = windows
        self._read_s: dict[WindowId, float] = {}  # the least recently read first
        self._refusals: TTLCache[WindowId, str] = TTLCache(RANGES_MAX, IDLE_S)

    def request(self, id_: WindowId) -> bool:
        """Note that a client reads a range, and return whether it is served.

        Raises:
            RateLimited: there is no room for it.
        """
        if reason := self._refusals.get(id_):
            raise _refusal(reason)
        is_new = self._read_s.pop(id_, None) is None
        if is_new and len(self._read_s) >= RANGES_MAX and not self._forget_oldest(IDLE_S):
            raise _refusal(f"{RANGES_MAX} other ranges are in use, which is the limit")
        self._read_s[id_] = time.monotonic()
        window = self._windows.ranges.get(id_)
        return window is not None and window.served

    def refuse(self, id_: WindowId, reason: str) -> None:
        """Drop a range in the next update, and reject its readers for a while."""
        self._read_s.pop(id_, None)
        self._refusals[id_] = reason

    async def update(self) -> None:
        """Remove the ranges that are no longer read, and start to compute requested ones."""
        if not (self._read_s or self._windows.ranges):
            return
        windows, change = self._windows, Change()
        while self._forget_oldest(KEEP_S):
            pass
        if self._parts.memory.is_crowded:
            for id_ in [*self._read_s]:
                self.refuse(id_, NO_MEMORY)
        self._remove_forgotten(change)
        for id_ in [each for each in self._read_s if each not in windows.ranges]:
            if windows.computing_ranges >= COMPUTING_MAX:
                break
            while self._members() >= MEMBERS_MAX and self._forget_oldest(IDLE_S):
                self._remove_forgotten(change)
            if self._members() >= MEMBERS_MAX:
                self.refuse(id_, f"the ranges in use have reached {MEMBERS_MAX:,} members")
            elif id_ in self._read_s:
                self._add(id_, change)
        if change:
            await self._parts.writer.write(change)

    def _add(self, id_: WindowId, change: Change) -> None:
        board, text = id_
        try:
            catalog_board = self._windows.policy.catalog.board(board)
            board_window = catalog_board.window_or_range(text, self._parts.clock.now_ms())
        except Refused:  # the board has changed, or the projector has not seen its definition yet
            return
        self._windows.add_range(board_window, change)

    def _members(self) -> int:
        return sum(window.members or 0 for window in self._windows.ranges.values())

    def _forget_oldest(self, unread_s: float) -> bool:
        """Forget the least recently read range, if it was unread for so long."""
        oldest = next(iter(self._read_s), None)
        if oldest is None or time.monotonic() - self._read_s[oldest] < unread_s:
            return False
        del self._read_s[oldest]
        return True

    def _remove_forgotten(self, change: Change) -> None:
        for id_ in self._windows.ranges.keys() - self._read_s.keys():
            self._windows.remove(self._windows.ranges[id_], change)


def _refusal(reason: str) -> RateLimited:
    error = RateLimited(reason, field="window", retry_after_s=int(IDLE_S))
    error.hint = "retry later; for a period that is read all the time, define a window or a season"
    return error
