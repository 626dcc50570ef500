"""A worker's CPU priority: idle while that gives it a share of a core, and otherwise low.

Requests are faster beside an idle process than beside a nice one. agent/store/flush_priority.py
says why, and where the idle class can be used.
"""

from __future__ import annotations

import os
import time
from contextlib import ExitStack, suppress
from pathlib import Path

from agent.store.flush_priority import idle_priority

NICE = 10  # relative to the agent; flushes have 5, because writes can wait for them
IDLE_S, LOW_S = 1.0, 10.0  # until the next check
IDLE_SHARE_MIN = 0.1  # of a core; about what NICE gets on a busy machine


class WorkerPriority:
    """Call `update` several times per second, and `close` before ending the process."""

    def __init__(self, pid: int) -> None:
        self._pid, self._idle = pid, ExitStack()
        self._due_s, self._expected_cpu_s = 0.0, 0.0
        with suppress(OSError):  # systemd may not allow it
            os.setpriority(os.PRIO_PROCESS, pid, os.getpriority(os.PRIO_PROCESS, 0) + NICE)

    def update(self) -> None:
        """Choose the class for the next period, if one has ended."""
        if (now_s := time.perf_counter()) < self._due_s:
            return
        self.close()
        if (cpu_s := self._cpu_s()) < self._expected_cpu_s:
            self._due_s, self._expected_cpu_s = now_s + LOW_S, 0.0
        else:
            self._due_s, self._expected_cpu_s = now_s + IDLE_S, cpu_s + IDLE_SHARE_MIN * IDLE_S
            self._idle.enter_context(idle_priority(self._pid))

    def close(self) -> None:
        """Leave the idle class."""
        self._idle.close()

    def _cpu_s(self) -> float:
        try:
            fields = Path(f"/proc/{self._pid}/stat").read_bytes().rpartition(b")")[2].split()
        except OSError:  # not Linux
            return 0.0
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")
