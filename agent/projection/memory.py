"""Memory of the Redis server: its limit, its eviction policy, and the windows without room.

A server that evicts what a rebuild has just written would be filled for ever. So a window is filled
only if there is room for it. A window that was evicted is filled again at once; the next time it
waits, and each time twice as long. So does one for which there was no room.
"""

from __future__ import annotations

import time
from collections.abc import Sequence
from dataclasses import dataclass

import structlog
from redis.exceptions import OutOfMemoryError

from agent.projection.window import WindowId
from agent.ranks.client import RankClient

logger = structlog.get_logger()

EVERYTHING: WindowId = ("", "")  # stands for a rebuild of all windows
WAIT_MIN_S, WAIT_MAX_S = 1.0, 600.0
FORGET_S = 3_600.0  # after this time an eviction no longer counts
NO_EVICTION = "noeviction"
FILLED_MAX = 0.95  # of the limit, by backfills and profiles; the rest is for served windows
MEMBER_BYTES = 150  # of one member in a sorted set, without its name


@dataclass(slots=True)
class _Loss:
    """How often a window was evicted recently, when last, and until when it waits."""

    times: int
    last_s: float
    until_s: float


class Memory:
    """Knows the server's memory limit, and which windows were evicted.

    policy: the server's `maxmemory-policy`; empty while it is not known.
    limit_bytes: its `maxmemory`; 0: there is none, or it is not known.
    """

    def __init__(self, client: RankClient) -> None:
        self.policy = ""
        self.limit_bytes = 0
        self._used_bytes = 0
        self._client = client
        self._losses: dict[WindowId, _Loss] = {}

    @property
    def evicts(self) -> bool:
        """Whether the server evicts keys."""
        return self.limit_bytes > 0 and self.policy not in ("", NO_EVICTION)

    async def read_settings(self) -> None:
        """Read the server's memory settings; log a warning when it begins to evict."""
        info = await self._client.optional("INFO", "memory")
        if info is None:  # evictions are noticed all the same
            return
        evicted, limit_bytes = self.evicts, self.limit_bytes
        self.limit_bytes = int(info.get("maxmemory", 0))
        self._used_bytes = int(info.get("used_memory", 0))
        self.policy = str(info.get("maxmemory_policy", ""))
        if self.evicts and not evicted:
            logger.warning("redis_evicts", maxmemory_policy=self.policy, hint="set noeviction")
        if self.limit_bytes != limit_bytes:  # there may be room now
            self._losses.clear()

    async def require_room(self, scores_and_members: Sequence[bytes]) -> None:
        """Raise OutOfMemoryError if members can't be written without an eviction."""
        if not self.limit_bytes:
            return
        await self.read_settings()
        size = sum(map(len, scores_and_members)) + len(scores_and_members) // 2 * MEMBER_BYTES
        if self.limit_bytes and self._used_bytes + size > FILLED_MAX * self.limit_bytes:
            raise OutOfMemoryError("maxmemory leaves no room for another window")

    def lost(self, window: WindowId, *, full: bool = False) -> None:
        """Note that a window was evicted, or (`full`) that there is no room for it.

        Without room it waits from the first time on. Only the first window is logged as a warning:
        there may be thousands, and an alarm tells their number.
        """
        now_s = time.monotonic()
        self._losses = {
            name: loss for name, loss in self._losses.items() if now_s - loss.last_s < FORGET_S
        }
        before = self._losses.get(window)
        if before is None and window != EVERYTHING:
            log = logger.info if self._losses.keys() - {EVERYTHING} else logger.warning
            what = "projection_no_room" if full else "projection_window_lost"
            log(what, board=window[0], window=window[1])
        times = int(full) if before is None else before.times
        wait_s = min(WAIT_MAX_S, WAIT_MIN_S * 2 ** (times - 1)) if times else 0.0
        self._losses[window] = _Loss(times + 1, now_s, now_s + wait_s)

    def waits(self, window: WindowId) -> bool:
        """Whether a window still waits before it is filled again."""
        loss = self._losses.get(window)
        return loss is not None and time.monotonic() < loss.until_s

    def waiting(self) -> list[WindowId]:
        """The windows that wait."""
        return [name for name in self._losses if name != EVERYTHING and self.waits(name)]
