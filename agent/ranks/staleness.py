"""Detects that a region's ranks are no longer updated, although Redis may still serve them.

A projector renews its watermark even while idle or partitioned, so one that stops changing means
that the shard's agent is down or cannot write to Redis. The age of the region's own `as_of` would
not do: it depends on two clocks, and also grows while a second agent of the region is down. A
projector that can renew the watermark but knows that the ranks lack writes marks it as stale.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Callable
from contextlib import suppress
from typing import NoReturn

from redis.exceptions import RedisError

from agent.config import ProjectionSection
from agent.errors import Unavailable
from agent.ranks.sorted_sets import SortedSets
from agent.scheduling.background_loop import is_set_within
from agent.scheduling.pauses import Pauses

POLL_S, STARTING_POLL_S = 1.0, 0.05
STALE_S = 5.0
MISSED_RENEWALS = 3  # raises the limit where renewals are configured to be rare


class Staleness:
    """Tracks stale shards. The caller runs `run` and `pauses.run`."""

    def __init__(self, sets: SortedSets, section: ProjectionSection) -> None:
        self._sets = sets
        self._limit_s = max(STALE_S, MISSED_RENEWALS * min(section.check_s, section.lease_s))
        self._shards: list[int] = []
        self._trusted_from_s = -math.inf
        self.pauses = Pauses(self._on_resume)

    @property
    def shards(self) -> list[int]:
        """The shards with stale ranks."""
        self.pauses.check()
        return self._shards

    def _on_resume(self) -> None:
        """Require new renewals. The first ones that appear may have been sent before the pause."""
        self._shards = [*self._sets.shards]
        self._trusted_from_s = asyncio.get_running_loop().time() + POLL_S

    async def run(self, on_change: Callable[[], None]) -> NoReturn:
        """Watch all watermarks until cancelled. One that cannot be read counts as unchanged.

        A shard is stale until its watermark has been seen, so the first polls are frequent.
        """
        sets, clock = self._sets, asyncio.get_running_loop().time
        renewed_s, leases = dict.fromkeys(sets.shards, -math.inf), dict[int, int]()
        self._shards = announced = [*sets.shards]
        starting_until_s = clock() + STALE_S
        while True:
            polled_s, moved = clock(), sets.watermarks.moved
            own = sets.watermarks.watermark if sets.own in renewed_s else None
            watermarks = {sets.own: own}
            if others := [shard for shard in sets.shards if watermarks.get(shard) is None]:
                with suppress(RedisError, OSError, Unavailable):
                    watermarks |= await sets.fetch_watermarks(others)
            for shard, watermark in watermarks.items():
                if watermark is None:
                    continue
                until_ms = watermark.lease_until_ms
                # At first sight, only the clock can show that a watermark was abandoned.
                if watermark.is_stale or (shard not in leases and until_ms < 1_000 * time.time()):
                    renewed_s[shard] = -math.inf
                elif until_ms != leases.get(shard):
                    renewed_s[shard] = clock()
                leases[shard] = until_ms
            cutoff_s = max(polled_s - self._limit_s, self._trusted_from_s)
            self._shards = stale = [shard for shard in sets.shards if renewed_s[shard] <= cutoff_s]
            if stale != announced:
                announced = stale
                on_change()
            if stale and polled_s < starting_until_s:
                await is_set_within(moved, STARTING_POLL_S)
            else:
                await asyncio.sleep(POLL_S)
