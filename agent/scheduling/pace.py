"""Paces background work by the rate of client requests.

A thread that computes holds the interpreter lock, and the event loop then waits for it several
times per request. Background work therefore proceeds in steps of a few milliseconds, and rests
between them for longer the more requests arrive. Scans that repeat also rest between their runs.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterator
from contextlib import contextmanager

BUSY_REQUESTS_PER_S = 100  # each multiple of this rate adds one step's duration to a rest
SERVING_REQUESTS_PER_S = 20  # low, because a read may wait for a step in each of several shards
REST_TIMES_MIN = 0.5  # for the writer, which a few large requests can keep busy
REST_TIMES_MAX = 4.0  # so that background work keeps a fifth of the time under any load
REST_S_MAX = 0.05  # a longer step was mostly waiting
SLOWDOWN_MAX = 4.0
SCAN_REST_TIMES = 10
SCAN_REST_S_MAX = 5.0  # a longer scan was mostly waiting
SAMPLE_S = 0.25


class RequestRate:
    """Counts requests on the event loop. Any thread may read the rate, which is approximate."""

    def __init__(self) -> None:
        self.count = 0
        self._sample = (time.monotonic(), 0, 0.0)  # its time, count and rate

    def per_s(self, now_s: float) -> float:
        """Return the rate between the last two samples, which are at least SAMPLE_S apart."""
        sampled_s, sampled_count, rate = self._sample
        if now_s - sampled_s >= SAMPLE_S:
            count = self.count
            rate = (count - sampled_count) / (now_s - sampled_s)
            self._sample = now_s, count, rate
        return rate


requests = RequestRate()  # one per process, like the interpreter lock
reads = RequestRate()  # the requests that change nothing


def is_serving() -> bool:
    """Return whether enough requests arrive for one long step to show in their p99."""
    return requests.per_s(time.monotonic()) >= SERVING_REQUESTS_PER_S


def is_busy() -> bool:
    """Return whether enough requests arrive for background work to delay them."""
    return requests.per_s(time.monotonic()) >= BUSY_REQUESTS_PER_S


def slowdown() -> float:
    """Return by how many times work that has no deadline should reduce its rate."""
    return min(SLOWDOWN_MAX, max(1.0, requests.per_s(time.monotonic()) / BUSY_REQUESTS_PER_S))


def rest_after(scan_s: float, at_most_s: float = SCAN_REST_S_MAX) -> float:
    """Return how long to rest after a scan, so that it takes less than a tenth of the time."""
    return min(at_most_s, SCAN_REST_TIMES * slowdown() * scan_s)


class ScanTimer:
    """Schedules a scan: at an interval, or sooner on request, but never before it has rested."""

    def __init__(self, interval_s: float) -> None:
        self._interval_s = interval_s
        self._began_s = self._rested_s = float("-inf")
        self.is_requested = False

    def due_in_s(self) -> float:
        """Return the time until the next scan; 0 if it is due."""
        timer_s = 0.0 if self.is_requested else self._began_s + self._interval_s
        return max(0.0, max(timer_s, self._rested_s) - time.monotonic())

    @contextmanager
    def scanning(self) -> Iterator[None]:
        """Time a scan. A request that arrives meanwhile leads to another one."""
        self.is_requested, self._began_s = False, time.monotonic()
        yield
        ended_s = time.monotonic()
        self._rested_s = ended_s + rest_after(ended_s - self._began_s)


class Pace:
    """The rests of one job. Its rest after a step is a multiple of that step's duration."""

    def __init__(self, times_max: float = REST_TIMES_MAX) -> None:
        self._times_max = times_max
        self._step_began_s = time.monotonic()

    def rest_s(self, step_s: float, requests_per_s: float) -> float:
        """Return how long to rest after a step."""
        times = min(self._times_max, REST_TIMES_MIN + requests_per_s / BUSY_REQUESTS_PER_S)
        return min(REST_S_MAX, times * step_s)

    def due_s(self) -> float:
        """Return how long to rest after the step that ends now."""
        now_s = time.monotonic()
        return self.rest_s(now_s - self._step_began_s, requests.per_s(now_s))

    def __call__(self) -> None:
        """Rest after a step, on a thread."""
        time.sleep(self.due_s())
        self._step_began_s = time.monotonic()

    async def rest(self, at_least_s: float = 0.0) -> None:
        """Rest after a step, on the event loop."""
        await asyncio.sleep(max(at_least_s, self.due_s()))
        self._step_began_s = time.monotonic()
