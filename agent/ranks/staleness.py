"""Detects that a region's ranks are no longer updated, although Redis may still serve them.

A projector renews its watermark even while idle or partitioned, so one that stops changing means
that the shard's agent is down or cannot write to Redis. The age of the region's own `as_of` would
not do: it depends on two clocks, and also grows while a second agent of the region is down.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import NoReturn

from redis.exceptions import RedisError

from agent.config import ProjectionSection
from agent.errors import Unavailable
from agent.ranks.sorted_sets import SortedSets

POLL_S = 1.0
STALE_S = 5.0
MISSED_RENEWALS = 3  # raises the limit where renewals are configured to be rare


class Staleness:
    """`shards` lists the shards with stale ranks, while `run` is running."""

    def __init__(self, sets: SortedSets, section: ProjectionSection) -> None:
        self._sets = sets
        self._limit_s = max(STALE_S, MISSED_RENEWALS * min(section.check_s, section.lease_s))
        self.shards: list[int] = []

    async def run(self, on_change: Callable[[], None]) -> NoReturn:
        """Watch all watermarks until cancelled. One that cannot be read counts as unchanged."""
        sets, clock = self._sets, asyncio.get_running_loop().time
        others = [shard for shard in sets.shards if shard != sets.own]
        renewed_s, leases = dict.fromkeys(sets.shards, clock()), dict[int, int]()
        while True:
            polled_s = clock()
            watermarks = {sets.own: sets.watermarks.watermark} if sets.own in renewed_s else {}
            if others:
                with suppress(RedisError, OSError, Unavailable):
                    watermarks |= await sets.fetch_watermarks(others)
            for shard, watermark in watermarks.items():
                if watermark is not None and watermark.lease_until_ms != leases.get(shard):
                    leases[shard], renewed_s[shard] = watermark.lease_until_ms, clock()
            stale = [shard for shard in sets.shards if polled_s - renewed_s[shard] >= self._limit_s]
            if stale != self.shards:
                self.shards = stale
                on_change()
            await asyncio.sleep(POLL_S)
