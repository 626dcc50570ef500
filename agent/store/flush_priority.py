"""The flush process's CPU priority: below the agent's, and idle while its flush can wait.

Linux preempts an idle process at once, and treats its core as free when it places other threads.
But it can starve one, and lets it leave that class only with CAP_SYS_NICE or a sufficient
RLIMIT_NICE. The idle class is therefore used only where the agent can undo it.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress

NICE = 5  # relative to the agent
# A flush may be idle for this share of the time that its memtable took to fill, up to a limit. Even
# if it gets no CPU time meanwhile, the next memtable then fills only a little further.
IDLE_SHARE, IDLE_S_MAX = 0.05, 12.0


def lower_priority(pid: int) -> None:
    """Call right after starting the process, so that this also covers its imports."""
    with suppress(OSError):  # systemd may not allow it
        os.setpriority(os.PRIO_PROCESS, pid, os.getpriority(os.PRIO_PROCESS, 0) + NICE)


def idle_limit_s(filled_s: float) -> float:
    """How long the flush of a memtable that filled in `filled_s` may be idle."""
    return min(IDLE_S_MAX, IDLE_SHARE * filled_s)


@contextmanager
def idle_priority(pid: int) -> Iterator[None]:
    """Let a process use only spare CPU time within this context, if that can be undone."""
    if sys.platform != "linux" or not _can_raise_priority(pid):
        yield
        return
    with suppress(OSError):
        os.sched_setscheduler(pid, os.SCHED_IDLE, os.sched_param(0))
    try:
        yield
    finally:
        with suppress(OSError):  # it has exited
            os.sched_setscheduler(pid, os.SCHED_OTHER, os.sched_param(0))


def _can_raise_priority(pid: int) -> bool:
    """Try it with the nice value, which needs the same permission as leaving the idle class."""
    try:
        nice = os.getpriority(os.PRIO_PROCESS, pid)
        os.setpriority(os.PRIO_PROCESS, pid, nice - 1)
        os.setpriority(os.PRIO_PROCESS, pid, nice)
    except OSError:
        return False
    return True
