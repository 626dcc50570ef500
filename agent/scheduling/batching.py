"""The rule for every batch that a request can wait for.

Batch what arrives while the last batch is running, and sleep only to save CPU that is short.

Merged writes, commits, the projector's turns and exchanges with peers each have a fixed cost, so
fewer and larger ones use less CPU time. While this process has time to spare, each of them starts
as soon as the previous one has ended. Otherwise their starts are kept apart by a *gap*.

The gap widens while the process is too busy to keep a *reserve* of idle time, and narrows
otherwise. The reserve is for bursts of reads, which cannot wait for a batch. It grows with the
number of reads that arrive during one batch. Unlike a rate per second, that number means the
same on a fast machine and a slow one. It also protects workers that make one call at a time: once
they all wait for the same batch, nothing arrives during it, and the gap narrows.

Work that no request waits for is not subject to this rule, and batches for as long as it may.
"""

from __future__ import annotations

import math
import time
from pathlib import Path
from typing import NamedTuple

from agent.scheduling import pace

RESERVE_MIN, RESERVE_PER_READ, RESERVE_MAX = 0.1, 0.035, 0.45  # shares of the time
REQUESTS_MIN = 0.1  # arrivals per batch; with fewer, there is nobody to share a batch with
AVERAGED_BATCHES = 8
SAMPLE_S = 0.05
GAIN_PER_S = 10.0  # a process that lacks a tenth of the time reaches the widest gaps in a second
TIMER_RESOLUTION_S = 0.001
SCHEDULER_STATISTICS = Path("/proc/self/schedstat")


class Usage(NamedTuple):
    """The time for which this process has been busy, in two measures.

    cpu_s: the CPU time of all its threads, which share one core because of the interpreter lock.
    runnable_s: the time for which its event loop ran or waited for a core. The wait reveals that
        other processes need the machine's cores. Only Linux reports it.
    """

    cpu_s: float
    runnable_s: float

    def busy_s_since(self, earlier: Usage) -> float:
        """Return the greater growth of the two."""
        return max(self.cpu_s - earlier.cpu_s, self.runnable_s - earlier.runnable_s)


def read_usage() -> Usage:
    """Return this process's usage so far."""
    try:
        ran_ns, waited_ns, *_ = map(int, SCHEDULER_STATISTICS.read_bytes().split())
    except (OSError, ValueError):
        return Usage(time.process_time(), 0.0)
    return Usage(time.process_time(), (ran_ns + waited_ns) / 1e9)


class CpuShortage:
    """How short of CPU time this process is. It takes samples on demand, so it needs no timer."""

    def __init__(self) -> None:
        self._level = 0.0
        self._sampled_s, self._usage = time.monotonic(), read_usage()
        self._requests = self._reads = 0.0  # arrivals per batch, as moving averages

    def level(self) -> float:
        """Return the share of the widest gap that is needed, from 0 to 1."""
        now_s = time.monotonic()
        if (elapsed_s := now_s - self._sampled_s) >= SAMPLE_S:
            usage = read_usage()
            reserve = min(RESERVE_MAX, max(RESERVE_MIN, RESERVE_PER_READ * self._reads))
            excess_s = usage.busy_s_since(self._usage) - (1 - reserve) * elapsed_s
            self._level = min(1.0, max(0.0, self._level + GAIN_PER_S * excess_s))
            self._sampled_s, self._usage = now_s, usage
        return self._level

    def note_arrivals(self, requests: int, reads: int) -> None:
        """Record how many requests arrived during a batch of writes, and how many were reads."""
        self._requests += (requests - self._requests) / AVERAGED_BATCHES
        self._reads += (reads - self._reads) / AVERAGED_BATCHES

    def gap_s(self, gap_max_s: float) -> float:
        """Return the gap for batches that requests wait for.

        A lone caller has nobody to share a batch with, so it gets no gap, even if background work
        uses up the CPU.
        """
        if self._requests < REQUESTS_MIN:
            return 0.0
        return self.level() * gap_max_s


cpu = CpuShortage()  # one per process, like the interpreter lock


class Gap:
    """Keeps the starts of one kind of batch apart, for requests that wait for them.

    Args:
        gap_max_s: the gap at the greatest shortage of CPU time.
    """

    def __init__(self, gap_max_s: float) -> None:
        self.max_s = gap_max_s
        self._began_s = -math.inf
        self._requests_before = self._reads_before = 0

    def begin(self, *, needs_gap: bool = True) -> None:
        """Record that a batch starts now.

        Args:
            needs_gap: False if its input was a single batch of an earlier stage. That stage then
                keeps the gap, and a second one would add delay without saving anything.
        """
        self._began_s = time.monotonic() if needs_gap else -math.inf
        self._requests_before = pace.requests.count
        self._reads_before = pace.reads.count

    def end(self) -> None:
        """Record that a batch of writes has ended. Its callers could send nothing meanwhile."""
        requests = pace.requests.count - self._requests_before
        cpu.note_arrivals(requests, pace.reads.count - self._reads_before)

    def left_s(self) -> float:
        """Return how long the next batch must still wait; 0 if it may start now."""
        left_s = self._began_s + cpu.gap_s(self.max_s) - time.monotonic()
        return left_s if left_s >= TIMER_RESOLUTION_S else 0.0
