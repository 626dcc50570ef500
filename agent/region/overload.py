"""Overload: notices when an agent has too much to do, and says which reads give way to writes.

The measure is how late the event loop runs a timer, as requests wait just as long. Of the last
second the least value counts: a burst passes by itself, a queue that stays does not (as in CoDel,
Nichols and Jacobson 2012).
"""

from __future__ import annotations

import asyncio
import time
from collections import deque
from enum import Enum
from typing import NoReturn

import structlog

from agent.errors import Unavailable

logger = structlog.get_logger()

SAMPLE_S, SAMPLES = 0.1, 10


class Reads(float, Enum):
    """What gives way, in this order; each with its share of `api.late_ms_max`."""

    FAR_RANKS = 1 / 8
    """Exact ranks far down a board with shards: they become estimates."""
    FRIENDS = 1 / 4
    """Members ranked among themselves: refused."""
    TOPS = 1 / 2
    """New top pages: older ones are shown."""
    RANKS = 1.0
    """All other reads of ranks: refused."""


class Overload:
    """How late the event loop is, and what gives way because of that.

    late_s: the least of the last second.
    """

    def __init__(self, late_ms_max: int) -> None:
        self._late_s_max = late_ms_max / 1_000
        self._samples: deque[float] = deque([0.0] * SAMPLES, SAMPLES)
        self.late_s = 0.0

    def add(self, late_s: float) -> None:
        """Take the next sample."""
        gave_way = self.gives_way(Reads.FRIENDS)
        self._samples.append(late_s)
        self.late_s = min(self._samples)
        if self.gives_way(Reads.FRIENDS) and not gave_way:
            logger.warning("overloaded", late_ms=round(self.late_s * 1_000))

    def gives_way(self, reads: Reads) -> bool:
        """Whether there is too much to do for these reads."""
        return self.late_s > reads * self._late_s_max

    def check(self, reads: Reads) -> None:
        """Refuse a read that gives way.

        Raises:
            Unavailable: (`busy`)
        """
        if self.gives_way(reads):
            raise Unavailable(
                "busy",
                f"agent is overloaded (queueing delay {self.late_s * 1_000:.0f} ms)",
                hint="retry in a few seconds or use another agent; writes are still accepted",
            )

    async def run(self) -> NoReturn:
        """Take samples until cancelled."""
        while True:
            due_s = time.monotonic() + SAMPLE_S
            await asyncio.sleep(SAMPLE_S)
            self.add(time.monotonic() - due_s)
