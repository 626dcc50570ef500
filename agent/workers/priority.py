"""A worker's CPU priority: below the agent's, and idle while its work can wait.

Linux preempts an idle process at once, and treats its core as free when it places other threads.
But it can starve one, and lets it leave that class only with CAP_SYS_NICE or a sufficient
RLIMIT_NICE. The idle class is therefore used only where the agent can undo it.
"""

from __future__ import annotations

import math
import os
import signal
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

IDLE_S, LOW_S = 1.0, 10.0  # until the next check
IDLE_SHARE_MIN = 0.1  # of a core; about what nice 10 gets on a busy machine


def lower_priority(pid: int, nice: int) -> None:
    """Call right after starting the process, so that this also covers its imports."""
    with suppress(OSError):  # systemd may not allow it
        os.setpriority(os.PRIO_PROCESS, pid, os.getpriority(os.PRIO_PROCESS, 0) + nice)


def cpu_time_s(pid: int) -> float:
    """The CPU time of a process. On Linux, it is precise enough to show a single wake-up."""
    try:
        if sys.platform != "linux":
            text = subprocess.check_output(["/bin/ps", "-o", "time=", "-p", str(pid)])  # noqa: S603
            return sum(float(it) * 60**n for n, it in enumerate(reversed(text.split(b":"))))
        return time.clock_gettime(~pid << 3 | 2)  # the ID that clock_getcpuclockid returns
    except (OSError, ValueError, subprocess.CalledProcessError):  # it has exited
        return 0.0


class IdlePriority:
    """Keeps a process idle for `idle_s`; if that is infinite, with a break whenever it starves."""

    def __init__(self, pid: int, idle_s: float) -> None:
        self._pid, self._end_s, self._is_idle = pid, time.perf_counter() + idle_s, False
        self._due_s = self._expected_cpu_s = 0.0

    def update(self) -> None:
        """Call this several times per second."""
        if (now_s := time.perf_counter()) >= self._end_s:
            self.close()
        elif now_s >= self._due_s and sys.platform == "linux":
            cpu_s = cpu_time_s(self._pid)
            is_starved = self._is_idle and self._end_s == math.inf and cpu_s < self._expected_cpu_s
            self._set_idle(is_idle=not is_starved and _can_raise_priority(self._pid))
            self._due_s = now_s + (IDLE_S if self._is_idle else LOW_S)
            self._expected_cpu_s = cpu_s + IDLE_SHARE_MIN * IDLE_S

    def close(self) -> None:
        """Leave the idle class, in which a process cannot even be killed quickly."""
        self._set_idle(is_idle=False)

    def _set_idle(self, *, is_idle: bool) -> None:
        if is_idle != self._is_idle:
            self._is_idle, policy = is_idle, os.SCHED_IDLE if is_idle else os.SCHED_OTHER
            with suppress(OSError):  # it has exited
                os.sched_setscheduler(self._pid, policy, os.sched_param(0))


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
