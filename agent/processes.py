"""Keeps child processes running. They end with their parent, however it ends."""

from __future__ import annotations

import os
import signal
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from threading import Thread
from types import FrameType

import structlog

from agent.errors import ConfigError, StoreError

logger = structlog.get_logger("tallyring.supervisor")

ENDS = (signal.SIGTERM, signal.SIGINT)
OTHERS_ENDED = signal.SIGUSR2  # unlike ENDS, never sent to a whole process group
PAUSE_MIN_S, PAUSE_MAX_S = 0.1, 5.0  # before a process that died begins again
SETTLED_S = 30.0  # a process that lived so long begins again at once
CANNOT_START = 2
STOPPED = 3  # by a signal to it alone: another one begins


@dataclass(slots=True)
class Child:
    """A process to keep running: what it is, and when it began last.

    run: returns True if the process is no longer needed.
    serves_others: it receives OTHERS_ENDED when only such processes are left.
    """

    name: str
    run: Callable[[], object]
    serves_others: bool = False
    began_s: float = 0.0
    pause_s: float = 0.0


class Processes:
    """The processes that run, by id. Each holds the end of a pipe that closes with this one.

    Args:
        lock: the descriptor that holds the data folder, for this process alone: the next start must
            not wait for the others to end.
    """

    def __init__(self, lock: int | None = None) -> None:
        self._lock = lock
        self._running: dict[int, Child] = {}
        self._stopping = False
        self._alive, self._held = os.pipe()
        # Python runs a handler only once the current system call returns, so a signal just before
        # os.wait would be ignored. Every signal writes to this pipe instead, and `watch` reads it.
        self._signals, self._wakeup = os.pipe()
        os.set_blocking(self._wakeup, False)
        signal.set_wakeup_fd(self._wakeup, warn_on_full_buffer=False)
        signal.signal(signal.SIGCHLD, lambda *_: None)
        for number in ENDS:
            signal.signal(number, self._stop)

    def _stop(self, _number: int = 0, _frame: FrameType | None = None) -> None:
        self._stopping = True
        others = [pid for pid, child in self._running.items() if not child.serves_others]
        for pid in others or self._running:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGTERM if others else OTHERS_ENDED)

    def start(self, child: Child) -> None:
        """Start a process, which begins its work after its pause; none once this one is stopped."""
        signal.pthread_sigmask(signal.SIG_BLOCK, ENDS)
        if self._stopping:
            signal.pthread_sigmask(signal.SIG_UNBLOCK, ENDS)
            return
        pid = os.fork()
        if not pid:
            os._exit(self._begin(child))
        child.began_s = time.monotonic()
        self._running[pid] = child
        signal.pthread_sigmask(signal.SIG_UNBLOCK, ENDS)

    def _begin(self, child: Child) -> int:
        """Do the work of a process; returns its exit code."""
        signal.set_wakeup_fd(-1)
        for number in (*ENDS, signal.SIGCHLD):
            signal.signal(number, signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, ENDS)
        for descriptor in (self._held, self._signals, self._wakeup):
            os.close(descriptor)
        if self._lock is not None:
            os.close(self._lock)
        Thread(target=_end_with_parent, args=(self._alive,), daemon=True).start()
        time.sleep(child.pause_s)
        try:
            has_left = child.run()
        except (ConfigError, StoreError) as error:
            sys.stderr.write(f"tallyring: {child.name}: {error}\n")
            return CANNOT_START
        except Exception:  # the process ends with it, and another one begins
            logger.exception("process_failed", process=child.name)
            return 1
        return 0 if has_left else STOPPED

    def watch(self) -> int:
        """Start whatever dies again, until all have ended by themselves or this one is stopped."""
        while self._running:
            pid, status = os.waitpid(-1, os.WNOHANG)
            if not pid:
                os.read(self._signals, 1)
                continue
            child, code = self._running.pop(pid, None), os.waitstatus_to_exitcode(status)
            if child is None:  # PID 1 of a container also inherits orphans
                continue
            if self._stopping or not code:
                if not self._stopping:
                    logger.info("process_ended", process=child.name)
                if all(left.serves_others for left in self._running.values()):
                    self._stop()
                continue
            lived_s = time.monotonic() - child.began_s
            longer_s = min(max(2 * child.pause_s, PAUSE_MIN_S), PAUSE_MAX_S)
            child.pause_s = 0.0 if lived_s > SETTLED_S else longer_s
            logger.error("process_died", process=child.name, exit_code=code)
            self.start(child)
        return 0


def _end_with_parent(alive: int) -> None:
    os.read(alive, 1)  # returns when no process holds the other end
    os._exit(1)
