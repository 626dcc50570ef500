"""Decides when a large database may be rewritten. Pure.

Every shard of every agent has one turn in a repeating cycle, so they need no coordination.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable
from typing import NamedTuple

DAY_MS = 86_400_000
BYTES_PER_S = 16 * 2**20  # a turn suffices for a rewrite at this rate
REST_FACTOR = 100  # rewrites take at most 1% of the time


def turn_ms(size_bytes: int) -> int:
    """The time allowed for a rewrite: a power of two seconds, so that similar sizes agree."""
    return 1_000 << (math.ceil(size_bytes / BYTES_PER_S) - 1).bit_length()


def rest_end_ms(began_ms: int, duration_ms: int) -> int:
    """The time from which a rewrite may be followed by another."""
    return began_ms + min(DAY_MS, REST_FACTOR * duration_ms)


class Schedule(NamedTuple):
    """The slots of one shard.

    every_s: a fixed cycle, without rests; 0 makes the cycle just long enough for all turns.
    """

    every_s: float
    now_ms: Callable[[], int]
    shard: int = 0
    shards: int = 1

    def slot_ms(
        self, agent: str, ring: Iterable[str], after_ms: int, size_bytes: int, rested_ms: int = 0
    ) -> int:
        """The first time from `after_ms` on at which an agent may rewrite this shard.

        Without a fixed cycle, it waits for `rested_ms`, but for less than a day in total.
        """
        agents = sorted({agent, *ring})
        turns, position = len(agents) * self.shards, agents.index(agent) * self.shards + self.shard
        if self.every_s:
            cycle_ms, shift_ms = math.ceil(self.every_s * 1_000), 0
        else:
            cycle_ms = min(DAY_MS, turns * turn_ms(size_bytes))
            # With this shift, no turn starts with that of an agent whose turns are twice as long.
            shift_ms = cycle_ms // turns // 3
            after_ms = max(after_ms, min(rested_ms, after_ms + DAY_MS - cycle_ms))
        offset_ms = shift_ms + cycle_ms * position // turns
        return after_ms + (offset_ms - after_ms) % cycle_ms
