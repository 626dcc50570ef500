"""Detects a process that serves every request, but slowly because they queue.

`Overload` must not shed reads without need, so it counts only long queues of reads and takes their
minimum. A process can therefore be saturated without shedding anything, as when writes wait for the
writer thread. This module takes the median wait of reads and writes, and only raises the alarm.
"""

from __future__ import annotations

import asyncio
import time
from collections import deque
from collections.abc import Callable
from statistics import median_low
from typing import NoReturn

SAMPLE_S, SAMPLES = 0.25, 24
REQUEST_TURNS = 3  # of the event loop: to read a request, to get its result and to respond
LIMIT_SHARE = 1 / 4  # of `api.late_ms_max`


class Saturation:
    """The typical wait of requests during the last six seconds."""

    def __init__(self, late_ms_max: int) -> None:
        self._limit_s = LIMIT_SHARE * late_ms_max / 1_000
        self._samples: deque[float] = deque([0.0] * SAMPLES, SAMPLES)

    def excessive_wait_s(self) -> float:
        """The median wait if it is above the limit, otherwise 0."""
        wait_s = median_low(self._samples)
        return wait_s if wait_s > self._limit_s else 0.0

    async def run(self, *waits: Callable[[], float]) -> NoReturn:
        """Take samples until cancelled. Each of `waits` returns a present wait in seconds."""
        while True:
            due_s = time.monotonic() + SAMPLE_S
            await asyncio.sleep(SAMPLE_S)
            for _ in range(REQUEST_TURNS):
                await asyncio.sleep(0)
            self._samples.append(max(time.monotonic() - due_s, *(wait() for wait in waits)))
