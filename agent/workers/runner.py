"""The agent's side of a worker: starts it, serves its calls, watches its progress and ends it.

Progress is measured as CPU time. A fixed limit that suits a flush would kill a large upload, and a
heartbeat thread would continue while the work hangs. CPU time does not reveal an endless loop.
"""

from __future__ import annotations

import asyncio
import math
import os
import signal
import time
from collections.abc import Callable
from contextlib import AbstractContextManager, ExitStack, aclosing, closing, suppress
from dataclasses import dataclass, field
from socket import socket, socketpair
from subprocess import DEVNULL, PIPE, Popen, TimeoutExpired
from threading import RLock
from typing import TypeVar, cast

from agent.child_process import child_command, exit_reason, import_environment
from agent.errors import StoreError
from agent.scheduling.job import run_job
from agent.workers.channel import CALL, RAISE, Channel, Closed
from agent.workers.priority import IdlePriority, cpu_time_s, lower_priority

Result = TypeVar("Result")

POLL_S = 0.1  # how soon a cancellation is noticed
POLLS_PER_SAMPLE = 5  # of the CPU time
STALL_S = 300.0
EXIT_S = 1.0  # a task's wait for a killed process
ALARM_S = 3_600.0  # after a stalled process has exited

_alarm_ends_s: dict[str, float] = {}


class CannotStart(StoreError):
    """No process was started."""


def recently_stalled() -> list[str]:
    """The names of this process's workers for the alarm `worker_stalled`."""
    return [name for name, end_s in sorted(_alarm_ends_s.items()) if time.monotonic() < end_s]


@dataclass(eq=False)
class Worker:
    """Runs one function at a time, in a process that starts on demand and lasts until `close`.

    name: for errors and the process's command line.
    nice: relative to the agent.
    raises: the errors that are raised unchanged. They must be picklable.
    outlives_agent: it finishes its function even if the agent is killed.
    lock: yields a descriptor, which the process holds until it exits.
    """

    name: str
    nice: int = 0
    raises: tuple[type[Exception], ...] = ()
    outlives_agent: bool = False
    lock: Callable[[], AbstractContextManager[int]] | None = None
    process: Popen[bytes] | None = field(default=None, init=False)
    _socket: socket = field(init=False, repr=False)
    _in_use: RLock = field(default_factory=RLock, init=False)
    _exit_deadline_s: float = field(default=math.inf, init=False)

    def run(
        self,
        function: Callable[[], Result],
        check: Callable[[], None] = lambda: None,
        idle_s: float = 0.0,
    ) -> Result:
        """Block until a function returns. Raises StoreError, `raises`, or its callbacks' errors.

        Args:
            check: called repeatedly meanwhile; it cancels the function by raising an error.
            idle_s: for how long the function should use only spare CPU time.
        """
        with self._in_use, ExitStack() as on_failure:
            if self.process is None or self.process.poll() is not None:
                self.close()
                self._exit_deadline_s = math.inf
                self.process = self._start()
            process = self.process
            on_failure.callback(self.close)
            with suppress(Closed), closing(IdlePriority(process.pid, idle_s)) as priority:
                result = self._converse(process.pid, function, check, priority)
                on_failure.pop_all()
                return result
        raise StoreError(exit_reason(self.name, process.returncode))

    async def run_async(self, function: Callable[[], Result]) -> Result:
        """Like `run`, for a task. If that is cancelled, it ends with `aclose`."""
        try:
            return await run_job(lambda job: self.run(function, job.check))
        except asyncio.CancelledError:
            await self.aclose()
            raise

    def close(self) -> None:
        """Wait until no function runs, then kill the process and its forks."""
        with self._in_use:
            process, self.process = self.process, None
            if process is None:
                return
            with self._socket, suppress(OSError):  # all have exited
                os.killpg(process.pid, signal.SIGKILL)
            if process.stdin is not None:
                process.stdin.close()
            if not self._wait_for_exit(process):
                return
            with suppress(ChildProcessError):
                while True:  # as process 1 of a container, the agent inherits the forks
                    os.waitpid(-process.pid, 0)
            if _alarm_ends_s.get(self.name) == math.inf:
                _alarm_ends_s[self.name] = time.monotonic() + ALARM_S

    async def aclose(self) -> None:
        """Like `close`, for a task, but it waits at most EXIT_S for the killed process.

        Even SIGKILL does not end a system call that a FUSE daemon has accepted and not answered.
        Such a process runs no more code, and must not delay the agent's stop.
        """
        self._exit_deadline_s = time.monotonic() + EXIT_S
        await asyncio.shield(asyncio.to_thread(self.close))

    def _wait_for_exit(self, process: Popen[bytes]) -> bool:
        """Returns False if `aclose` has ended the wait."""
        while True:
            try:
                process.wait(POLL_S)
            except TimeoutExpired:
                if time.monotonic() > self._exit_deadline_s:
                    return False
            else:
                return True

    def _start(self) -> Popen[bytes]:
        try:
            with ExitStack() as inherited, ExitStack() as on_failure:
                locks = [inherited.enter_context(self.lock())] if self.lock else []
                self._socket, other_end = socketpair()
                on_failure.enter_context(self._socket).settimeout(POLL_S)
                descriptor = inherited.enter_context(other_end).fileno()
                options = ["--outlives-agent"] if self.outlives_agent else []
                process = Popen(  # noqa: S603 -- this program's module
                    child_command("agent.workers.child", self.name, *options, str(descriptor)),
                    stdin=PIPE,
                    stdout=DEVNULL,
                    process_group=0,  # in another session, Linux would ignore its priority
                    pass_fds=[descriptor, *locks],
                    env=os.environ | import_environment(),
                )
                on_failure.pop_all()
        except OSError as error:
            raise CannotStart(f"cannot start the process {self.name}: {error}") from error
        lower_priority(process.pid, self.nice)
        return process

    def _converse(
        self,
        pid: int,
        function: Callable[[], Result],
        check: Callable[[], None],
        priority: IdlePriority,
    ) -> Result:
        cpu_s, polls = 0.0, 0  # since the last progress; a clock would count the agent's pauses

        def on_timeout() -> None:
            nonlocal cpu_s, polls
            check()
            priority.update()
            polls += 1
            if polls % POLLS_PER_SAMPLE == 0 and cpu_s != (cpu_s := cpu_time_s(pid)):
                polls = 0
            if polls * POLL_S > STALL_S:
                _alarm_ends_s[self.name] = math.inf
                raise StoreError(f"the process {self.name} made no progress for {STALL_S:g} s")

        channel, message = Channel(self._socket, on_timeout), (function, self.raises)
        while True:
            check()
            priority.update()
            channel.send(message)
            kind, value = channel.receive()
            if kind == RAISE:
                raise value
            if kind != CALL:
                return cast("Result", value)
            message, polls = value(), 0


async def run_task(name: str, function: Callable[[], Result]) -> Result:
    """Run one function in a process of its own, at the agent's priority. Raises StoreError."""
    async with aclosing(Worker(name)) as worker:
        return await worker.run_async(function)
