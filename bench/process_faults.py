"""Faults in the running agents of a local ring, for benchmarks and tests."""

from __future__ import annotations

import os
import resource
import signal
from contextlib import suppress

from cluster.local_ring.ring import LocalRing


def pause(ring: LocalRing, name: str) -> None:
    """Suspend an agent with SIGSTOP; its connections stay open."""
    _signal_all(ring, name, signal.SIGSTOP)


def resume(ring: LocalRing, name: str) -> None:
    """Resume a suspended agent with SIGCONT."""
    _signal_all(ring, name, signal.SIGCONT)


def set_clock_right(ring: LocalRing, name: str) -> None:
    """Remove the clock offset (`agent.clock_shift_ms`) of a running agent."""
    os.kill(ring.pids(name)[0], signal.SIGUSR1)


def limit_files(ring: LocalRing, name: str, size: int | None) -> None:
    """Limit the size of an agent's files, like a full disk; None: no limit.

    Linux only (`prlimit`). Writes past the limit fail until it is lifted.
    """
    for pid in ring.pids(name):
        with suppress(ProcessLookupError):
            _, hard = resource.prlimit(pid, resource.RLIMIT_FSIZE)
            resource.prlimit(pid, resource.RLIMIT_FSIZE, (hard if size is None else size, hard))


def _signal_all(ring: LocalRing, name: str, number: signal.Signals) -> None:
    for pid in ring.pids(name):
        with suppress(ProcessLookupError):
            os.kill(pid, number)
