"""Detects overload, and decides which reads to shed in favor of writes.

Requests queue in the event loop, which a late timer reveals, and rank reads also queue for their
turn at Redis. The delay is the longer of those waits. Its minimum over the last second is used, so
a burst is ignored and a standing queue is not (as in CoDel, Nichols and Jacobson 2012).
"""

from __future__ import annotations

import asyncio
import time
from collections import deque
from collections.abc import Callable
from enum import Enum
from typing import NoReturn

import structlog

from agent.errors import Unavailable

logger = structlog.get_logger()

SAMPLE_S, SAMPLES = 0.1, 10
BATCH_WAIT_FACTOR = 10  # of `api.late_ms_max`; the wait of batches delays no other read


class Reads(float, Enum):
    """The reads to shed, in order; each value is a fraction of `api.late_ms_max`."""

    FAR_RANKS = 1 / 8
    """Exact ranks far down a sharded board are estimated instead."""
    FRIENDS = 1 / 4
    """Friends lists are rejected."""
    TOPS = 1 / 2
    """Top pages are served from the cache, even if stale."""
    RANKS = 1.0
    """All other rank reads are rejected."""


class Overload:
    """The queueing delay, and the load shedding that follows from it.

    Args:
        backlog_s: returns how long rank reads wait for their turn.

    late_s: the minimum delay over the last second.
    """

    def __init__(self, late_ms_max: int, backlog_s: Callable[[], float] = lambda: 0.0) -> None:
        self._backlog_s = backlog_s
        self._late_s_max = late_ms_max / 1_000
        self._samples: deque[float] = deque([0.0] * SAMPLES, SAMPLES)
        self.late_s = 0.0

    def add(self, late_s: float) -> None:
        """Record a sample of the delay."""
        was_shedding = self.gives_way(Reads.FRIENDS)
        self._samples.append(late_s)
        self.late_s = min(self._samples)
        if self.gives_way(Reads.FRIENDS) and not was_shedding:
            logger.warning("overloaded", late_ms=round(self.late_s * 1_000))

    def gives_way(self, reads: Reads) -> bool:
        """Whether these reads are being shed."""
        return self.late_s > reads * self._late_s_max

    def check(self, reads: Reads) -> None:
        """Reject a read that is being shed.

        Raises:
            Unavailable: (`busy`)
        """
        if self.gives_way(reads):
            raise _busy(self.late_s)

    def check_batch(self, backlog_s: float) -> None:
        """Reject a large batch if the reads of earlier ones have been waiting for too long.

        Raises:
            Unavailable: (`busy`)
        """
        if backlog_s > BATCH_WAIT_FACTOR * self._late_s_max:
            raise _busy(backlog_s)

    async def run(self) -> NoReturn:
        """Take samples until cancelled."""
        while True:
            due_s = time.monotonic() + SAMPLE_S
            await asyncio.sleep(SAMPLE_S)
            self.add(max(time.monotonic() - due_s, self._backlog_s()))


def _busy(delay_s: float) -> Unavailable:
    return Unavailable(
        "busy",
        f"agent is overloaded (queueing delay {delay_s * 1_000:.0f} ms)",
        hint="retry in a few seconds or use another agent; writes are still accepted",
    )
