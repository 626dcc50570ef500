"""The flush process's CPU priority: below the agent's, and idle while its flush can wait.

Linux preempts an idle process at once, and treats its core as free when it places other threads.
But it can starve one, and lets it leave that class only with CAP_SYS_NICE or a sufficient
RLIMIT_NICE. The idle class is therefore used only where the agent can undo it.
"""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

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


def end_idle_flush(folder: Path) -> None:
    """End the idle class of a killed agent's flush process, or kill it where that is not allowed.

    Nothing else would end it, and the next start waits for that process. Killing it loses nothing,
    because the journal is kept until its flush is confirmed.
    """
    for process in Path("/proc").glob("[0-9]*") if sys.platform == "linux" else ():
        pid = int(process.name)
        with suppress(OSError):  # it has exited, or belongs to another user
            if os.sched_getscheduler(pid) == os.SCHED_IDLE and _is_flush_of(process, folder):
                try:
                    os.sched_setscheduler(pid, os.SCHED_OTHER, os.sched_param(0))
                except PermissionError:
                    os.kill(pid, signal.SIGKILL)


def _is_flush_of(process: Path, folder: Path) -> bool:
    """A flush process holds the data directory open, as its lock."""
    if b"agent.store.flush" in (process / "cmdline").read_bytes().split(b"\0"):
        for descriptor in (process / "fd").iterdir():
            with suppress(FileNotFoundError):  # it was just closed
                if descriptor.samefile(folder):
                    return True
    return False


def _can_raise_priority(pid: int) -> bool:
    """Try it with the nice value, which needs the same permission as leaving the idle class."""
    try:
        nice = os.getpriority(os.PRIO_PROCESS, pid)
        os.setpriority(os.PRIO_PROCESS, pid, nice - 1)
        os.setpriority(os.PRIO_PROCESS, pid, nice)
    except OSError:
        return False
    return True
