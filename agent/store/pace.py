"""Paces background work by the rate of client requests.

A thread that computes holds the interpreter lock, and the event loop then waits for it several
times per request. Background work therefore proceeds in steps of a few milliseconds, and rests
between them for longer the more requests arrive.
"""

from __future__ import annotations

import asyncio
import time

BUSY_REQUESTS_PER_S = 100  # each multiple of this rate adds one step's duration to a rest
SERVING_REQUESTS_PER_S = 20  # low, because a read may wait for a step in each of several shards
REST_TIMES_MIN = 0.5  # for the writer, which a few large requests can keep busy
REST_TIMES_MAX = 4.0  # so that background work keeps a fifth of the time under any load
REST_S_MAX = 0.05  # a longer step was mostly waiting
SLOWDOWN_MAX = 4.0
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


class Pace:
    """The rests of one job. Its rest after a step is a multiple of that step's duration."""

    def __init__(self, times_max: float = REST_TIMES_MAX) -> None:
        self._times_max = times_max
        self._step_began_s = time.monotonic()

    def rest_s(self, step_s: float, requests_per_s: float) -> float:
        """Return how long to rest after a step."""
        times = min(self._times_max, REST_TIMES_MIN + requests_per_s / BUSY_REQUESTS_PER_S)
        return min(REST_S_MAX, times * step_s)

    def _due_s(self) -> float:
        now_s = time.monotonic()
        return self.rest_s(now_s - self._step_began_s, requests.per_s(now_s))

    def __call__(self) -> None:
        """Rest after a step, on a thread."""
        time.sleep(self._due_s())
        self._step_began_s = time.monotonic()

    async def rest(self, at_least_s: float = 0.0) -> None:
        """Rest after a step, on the event loop."""
        await asyncio.sleep(max(at_least_s, self._due_s()))
        self._step_began_s = time.monotonic()
