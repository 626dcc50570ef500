"""Keeps child processes running. They end with their parent, however it ends."""

from __future__ import annotations

import os
import select
import signal
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass
from enum import IntEnum
from threading import Thread
from types import FrameType

import structlog

from agent.errors import ConfigError, Rejoining, StoreError
from agent.host import systemd

logger = structlog.get_logger("tallyring.supervisor")

ENDS = (signal.SIGTERM, signal.SIGINT)
OTHERS_ENDED = signal.SIGVTALRM  # no terminal, service manager or reload hook sends it
PAUSE_MIN_S, PAUSE_MAX_S = 0.1, 5.0  # before a process that died begins again
SETTLED_S = 30.0  # a process that lived so long begins again at once
FRONT_STOP_S = 7.0  # a little longer than a server waits for its open requests
CANNOT_START = 2
PID_BYTES = 4
STOPPED = 3  # by a signal to it alone: another one begins
REJOINING = 4  # all processes stop, and the parent exits with CANNOT_START


class Role(IntEnum):
    """What a process is for. The roles stop in this order, each after the previous has exited."""

    FRONT = 0
    """It forwards requests to the main processes. It is killed if it exceeds FRONT_STOP_S."""
    MAIN = 1
    """The others stop when none of these is left."""
    BACK = 2
    """It serves the others, and is stopped with OTHERS_ENDED."""


@dataclass(slots=True)
class Child:
    """A process to keep running, and when it last started.

    run: returns True if the process is no longer needed.
    is_sole: it is the only main process. It keeps the parent's lock, and if it exits with
        CANNOT_START, so does the parent.
    has_started: it has called `report_started`. Role.BACK never does.
    """

    name: str
    run: Callable[[], object]
    role: Role = Role.MAIN
    is_sole: bool = False
    has_started: bool = False
    began_s: float = 0.0
    pause_s: float = 0.0
    sent: signal.Signals | None = None


class Processes:
    """The processes that run, by id. Each holds the end of a pipe that closes with this one.

    Under systemd, the service has started when all of them have, and fails if one dies before that.

    Args:
        lock: the descriptor that holds the data folder, for this process alone: the next start must
            not wait for the others to end.

    Attributes:
        was_signalled: whether this process has received SIGTERM or SIGINT.
    """

    def __init__(self, lock: int | None = None) -> None:
        self._lock = lock
        self.was_signalled = False
        self._running: dict[int, Child] = {}
        self._stop_began_s: float | None = None
        self._alive, self._held = os.pipe()
        self._started_pids, self._report = os.pipe()
        # Python runs a handler only once the current system call returns, so a signal just before
        # os.wait would be ignored. Every signal writes to this pipe instead, and `watch` reads it.
        self._signals, self._wakeup = os.pipe()
        os.set_blocking(self._wakeup, False)
        signal.set_wakeup_fd(self._wakeup, warn_on_full_buffer=False)
        signal.signal(signal.SIGCHLD, lambda *_: None)
        for number in ENDS:
            signal.signal(number, self._on_signal)

    def _on_signal(self, _number: int, _frame: FrameType | None) -> None:
        self.was_signalled = True
        self._stop()

    def _stop(self) -> None:
        self._stop_began_s = self._stop_began_s or time.monotonic()

    def _signal_next_role(self, front_left_s: float) -> None:
        role = min(child.role for child in self._running.values())
        number = OTHERS_ENDED if role is Role.BACK else signal.SIGTERM
        if role is Role.FRONT and front_left_s <= 0:
            number = signal.SIGKILL
        for pid, child in self._running.items():
            if child.role is role and child.sent != number:
                child.sent = number
                os.kill(pid, number)

    def start(self, child: Child) -> None:
        """Start a process, which begins its work after its pause; none once this one is stopped."""
        signal.pthread_sigmask(signal.SIG_BLOCK, ENDS)
        if self._stop_began_s:
            signal.pthread_sigmask(signal.SIG_UNBLOCK, ENDS)
            return
        pid = os.fork()
        if not pid:
            os._exit(self._begin(child))
        child.began_s = time.monotonic()
        self._running[pid] = child
        signal.pthread_sigmask(signal.SIG_UNBLOCK, ENDS)

    def report_started(self) -> None:
        """Call it in a child, once that responds to requests."""
        os.write(self._report, os.getpid().to_bytes(PID_BYTES))

    def _begin(self, child: Child) -> int:
        """Do the work of a process; returns its exit code."""
        signal.set_wakeup_fd(-1)
        for number in (*ENDS, signal.SIGCHLD):
            signal.signal(number, signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, ENDS)
        for descriptor in (self._held, self._signals, self._wakeup, self._started_pids):
            os.close(descriptor)
        if self._lock is not None and not child.is_sole:
            os.close(self._lock)
        Thread(target=_end_with_parent, args=(self._alive,), daemon=True).start()
        time.sleep(child.pause_s)
        try:
            has_left = child.run()
        except (ConfigError, StoreError) as error:
            sys.stderr.write(f"tallyring: {child.name}: {error}\n")
            return REJOINING if isinstance(error, Rejoining) else CANNOT_START
        except Exception:  # the process ends with it, and another one begins
            logger.exception("process_failed", process=child.name)
            return 1
        return 0 if has_left else STOPPED

    def watch(self) -> int:
        """Restart processes that die, until all have finished or stopped; returns the exit code."""
        result = 0
        while self._running:
            pid, status = os.waitpid(-1, os.WNOHANG)
            if not pid:
                self._report_if_all_started()
                self._wait_for_event()
                continue
            child, code = self._running.pop(pid, None), os.waitstatus_to_exitcode(status)
            if child is None or self._stop_began_s:  # PID 1 of a container also inherits orphans
                continue
            if code == REJOINING:
                result = CANNOT_START
                self._stop()
                continue
            if not code or (child.is_sole and code == CANNOT_START):
                result = code
                logger.info("process_ended", process=child.name)
                if all(left.role is not Role.MAIN for left in self._running.values()):
                    self._stop()
                continue
            lived_s = time.monotonic() - child.began_s
            longer_s = min(max(2 * child.pause_s, PAUSE_MIN_S), PAUSE_MAX_S)
            child.pause_s = 0.0 if lived_s > SETTLED_S else longer_s
            logger.error("process_died", process=child.name, exit_code=code)
            if systemd.awaits_start():
                result = CANNOT_START
                self._stop()
            else:
                self.start(child)
        return result

    def _report_if_all_started(self) -> None:
        serving = (child for child in self._running.values() if child.role is not Role.BACK)
        if not self._stop_began_s and all(child.has_started for child in serving):
            systemd.report_started()

    def _wait_for_event(self) -> None:
        left_s = 0.0
        if self._stop_began_s:
            left_s = self._stop_began_s + FRONT_STOP_S - time.monotonic()
            self._signal_next_role(left_s)
        pipes = [self._signals, self._started_pids]
        readable, _, _ = select.select(pipes, [], [], left_s if left_s > 0 else None)
        if self._signals in readable:
            os.read(self._signals, 1)
        if self._started_pids in readable:
            pid = int.from_bytes(os.read(self._started_pids, PID_BYTES))
            if child := self._running.get(pid):
                child.has_started = True


def _end_with_parent(alive: int) -> None:
    os.read(alive, 1)  # returns when no process holds the other end
    os._exit(1)
