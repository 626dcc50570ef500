"""Tracks the Redis server's memory limit, its eviction policy, and the windows that do not fit.

A server that evicts what a rebuild has just written would be refilled forever, so a window is
filled only if it fits. After its first eviction a window is refilled immediately, and after later
ones with exponential backoff. A window that does not fit backs off in the same way.
"""

from __future__ import annotations

import time
from collections.abc import Sequence
from dataclasses import dataclass

import structlog
from redis.exceptions import OutOfMemoryError

from agent.projection.oom_kills import OomKills
from agent.projection.window import WindowId
from agent.ranks.client import RankClient

logger = structlog.get_logger()

EVERYTHING: WindowId = ("", "")  # represents a full rebuild
WAIT_MIN_S, WAIT_MAX_S = 1.0, 600.0
FORGET_S = 3_600.0  # a window's backoff resets after this long without a loss
NO_EVICTION = "noeviction"
FILLED_MAX = 0.95  # share of the limit for backfills and profiles; served windows get the rest
RANGES_FILLED_MAX = 0.8
MEMBER_BYTES = 150  # overhead per member of a sorted set, excluding its name


@dataclass(slots=True)
class _Loss:
    """A window's backoff level, the time of its last loss, and the end of its backoff."""

    times: int
    last_s: float
    until_s: float


class Memory:
    """Tracks the server's memory limit and the windows that were evicted.

    policy: the server's `maxmemory-policy`; empty if unknown.
    limit_bytes: its `maxmemory`; 0 if unlimited or unknown.
    kills: those of the embedded server; an external server never has any.
    """

    def __init__(self, client: RankClient, *, is_embedded: bool = False) -> None:
        self.is_embedded = is_embedded
        self.kills = OomKills()
        self.policy = ""
        self.limit_bytes = 0
        self._used_bytes = 0
        self._client = client
        self._losses: dict[WindowId, _Loss] = {}

    @property
    def evicts(self) -> bool:
        """Whether the server evicts keys."""
        return self.limit_bytes > 0 and self.policy not in ("", NO_EVICTION)

    @property
    def is_crowded(self) -> bool:
        """Whether ranges must leave the remaining memory to the windows."""
        return 0 < RANGES_FILLED_MAX * self.limit_bytes < self._used_bytes

    async def read_settings(self) -> None:
        """Read the server's memory settings; log a warning when eviction becomes enabled."""
        info = await self._client.optional("INFO", "memory")
        if self.is_embedded:
            self.kills.poll()
        if info is None:  # evictions are still detected, as missing keys
            return
        was_evicting, settings = self.evicts, (self.limit_bytes, self.policy)
        self.limit_bytes = int(info.get("maxmemory", 0))
        self._used_bytes = int(info.get("used_memory", 0))
        self.policy = str(info.get("maxmemory_policy", ""))
        if self.evicts and not was_evicting:
            logger.warning("redis_evicts", maxmemory_policy=self.policy, hint="set noeviction")
        if (self.limit_bytes, self.policy) != settings:
            self.end_backoffs()

    def end_backoffs(self) -> None:
        """Let the waiting windows try again, because there may be room now."""
        self._losses.clear()

    async def require_room(self, scores_and_members: Sequence[bytes]) -> None:
        """Raise OutOfMemoryError if these members would fill Redis beyond FILLED_MAX."""
        if not self.limit_bytes:
            return
        await self.read_settings()
        size = sum(map(len, scores_and_members)) + len(scores_and_members) // 2 * MEMBER_BYTES
        if self.limit_bytes and self._used_bytes + size > FILLED_MAX * self.limit_bytes:
            raise OutOfMemoryError("maxmemory leaves no room for another window")

    def lost(self, window: WindowId, *, full: bool = False) -> None:
        """Record that a window was evicted or, with `full`, that it does not fit.

        With `full`, the backoff applies from the first loss. Only the first window is logged as a
        warning: there may be thousands, and an alarm reports their number.
        """
        now_s = time.monotonic()
        self._losses = {
            name: loss for name, loss in self._losses.items() if now_s - loss.last_s < FORGET_S
        }
        previous = self._losses.get(window)
        if previous is None and window != EVERYTHING:
            log = logger.info if self._losses.keys() - {EVERYTHING} else logger.warning
            event = "projection_no_room" if full else "projection_window_lost"
            log(event, board=window[0], window=window[1])
        times = int(full) if previous is None else previous.times
        wait_s = min(WAIT_MAX_S, WAIT_MIN_S * 2 ** min(times - 1, 30)) if times else 0.0
        self._losses[window] = _Loss(times + 1, now_s, now_s + wait_s)

    def waits(self, window: WindowId) -> bool:
        """Whether a window's refill is still delayed by its backoff."""
        loss = self._losses.get(window)
        return loss is not None and time.monotonic() < loss.until_s

    def waiting(self) -> list[WindowId]:
        """The windows whose refill is delayed by a backoff."""
        return [name for name in self._losses if name != EVERYTHING and self.waits(name)]
