"""Measures and suspends the process trees that a benchmark has started."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import NamedTuple

import psutil

STOLEN_SHARE_MAX = 0.01  # of one core


class Usage(NamedTuple):
    """CPU time of a process and of its descendants, and the bytes that all of them wrote."""

    main_s: float
    children_s: float
    written: float

    def per(self, results: int, before: Usage) -> Usage:
        """Return the increase since `before`, per result."""
        return Usage(*((now - then) / results for now, then in zip(self, before, strict=True)))


class StolenTime:
    """Measures the CPU time that the hypervisor gives to other machines from now on."""

    def __init__(self) -> None:
        self._began_s, self._stolen_s = time.monotonic(), psutil.cpu_times().steal

    def mark(self) -> str:
        """Return a warning, or an empty string if too little was stolen to affect a p99."""
        stolen_s = psutil.cpu_times().steal - self._stolen_s
        elapsed_s = time.monotonic() - self._began_s
        if stolen_s <= STOLEN_SHARE_MAX * elapsed_s:
            return ""
        return f"STOLEN: {stolen_s:.2f} s of CPU time in {elapsed_s:.0f} s"


def cpu_s_of(pid: int) -> float:
    """Return the CPU time of a process so far, without its children's."""
    return float(sum(psutil.Process(pid).cpu_times()[:2]))


def usage_of(pid: int) -> Usage:
    """Return what a process tree has used so far, including children that have exited."""
    main, *children = _tree(pid)
    times = main.cpu_times()
    children_s, written = sum(times[2:4]), main.io_counters().write_bytes
    for child in children:
        with suppress(psutil.NoSuchProcess):
            children_s += sum(child.cpu_times()[:4])
            written += child.io_counters().write_bytes
    return Usage(times.user + times.system, children_s, written)


def tree_cpu_s(*pids: int) -> float:
    """Return the CPU time of some process trees so far."""
    return sum(usage.main_s + usage.children_s for usage in map(usage_of, pids))


def resident_bytes_of(pid: int) -> int:
    """Return the resident memory of a process tree."""
    total = 0
    for process in _tree(pid):
        with suppress(psutil.NoSuchProcess):
            total += process.memory_info().rss
    return total


@contextmanager
def suspended(*pids: int) -> Iterator[None]:
    """Suspend process trees, so that their background work waits for their own next turn."""
    processes = [process for pid in pids for process in _tree(pid)]
    try:
        for process in processes:
            with suppress(psutil.NoSuchProcess):
                process.suspend()
        yield
    finally:
        for process in processes:
            with suppress(psutil.NoSuchProcess):
                process.resume()


def listener_of(pid: int, port: int) -> int:
    """Return the ID of the process in a tree that serves a TCP port, such as one shard's."""
    for process in reversed(_tree(pid)):
        with suppress(psutil.NoSuchProcess):
            if any(socket.laddr[1:] == (port,) for socket in process.net_connections("tcp")):
                return int(process.pid)
    raise LookupError(f"no process listens on port {port}")


def _tree(pid: int) -> list[psutil.Process]:
    root = psutil.Process(pid)
    return [root, *root.children(recursive=True)]
