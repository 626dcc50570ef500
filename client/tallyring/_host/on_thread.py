"""The waits of `Client`, which block the caller's thread.

A signal's handler may raise any exception inside a wait, including TimeoutError. So no wait reports
its own timeout by an exception that could be confused with it.
"""

from __future__ import annotations

import os
import select
import socket
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from contextlib import suppress
from contextvars import Context, ContextVar
from threading import TIMEOUT_MAX
from time import monotonic
from typing import Any, Protocol, TypeVar

from tallyring._host import process
from tallyring._host.scheduler import RECEIVE_BYTES, Scheduler
from tallyring._host.timer import Timer

T = TypeVar("T")
LOST_S = 1.0  # after its deadline, a call that has not provided its outcome counts as lost

blocking_scheduler: ContextVar[ThreadScheduler | None] = ContextVar("scheduler", default=None)
"""Set while a blocking call runs. Each thread and each greenlet has its own value."""


class Gate(Protocol):
    """A lock or semaphore that starts closed."""

    def acquire(self, *, timeout: float) -> bool:
        """Block until it is released. False after the timeout."""

    def release(self) -> object:
        """Let one `acquire` pass."""


class _Outcome:
    __slots__ = ("gate", "is_cancelled", "is_done", "value")

    def __init__(self, gate: Gate) -> None:
        self.gate = gate
        self.value: Any = None
        self.is_done = self.is_cancelled = False

    def done(self) -> bool:
        return self.is_done

    def cancelled(self) -> bool:
        return self.is_cancelled

    def set_result(self, value: Any) -> None:
        self.value, self.is_done = value, True
        self.gate.release()


class ThreadScheduler(Scheduler):
    """The threads of a process."""

    is_closed = False

    def run(self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Run a call to its end. Its waits block, so it is never suspended."""
        previous = blocking_scheduler.get()
        try:
            blocking_scheduler.set(self)
            coroutine.send(None)
        except StopIteration as end:
            result: T = end.value
            return result
        finally:
            blocking_scheduler.set(previous)
            coroutine.close()
        raise RuntimeError("a blocking call awaited something other than its scheduler")

    def outcome(self) -> _Outcome:
        return _Outcome(self._gate())

    async def wait(self, outcome: Any, timeout_s: float) -> Any:
        try:
            outcome.gate.acquire(timeout=min(max(timeout_s, 0), TIMEOUT_MAX))
        except BaseException:  # such as Ctrl-C
            outcome.is_cancelled = True
            raise
        finally:
            with self.lock:
                outcome.is_done = True
        return outcome.value

    async def follow(self, outcome: Any, deadline: float) -> Any:
        """A signal's handler can raise anywhere in the other call, even in its clean-up."""
        return await self.wait(outcome, deadline + LOST_S - monotonic())

    async def result_of(self, job: Future[T], timer: Timer | None = None) -> T:
        finished, timer = _closed_lock(), timer or Timer()
        job.add_done_callback(lambda _job: finished.release())
        while not self._wait_for_thread(finished, timer.wait_s):
            timer.step()
        try:
            return job.result()
        finally:
            del job  # its error's traceback would otherwise refer back to it

    def start(self, work: Coroutine[Any, Any, None], on_end: Callable[[], None]) -> None:
        """Use the caller's thread, which would otherwise only wait for the work."""
        try:
            Context().run(self.run, work)
        finally:
            on_end()

    async def connect(self, sock: socket.socket, address: Any, timer: Timer) -> None:
        with suppress(BlockingIOError):
            sock.connect(address)
        self._await_socket(sock, timer, is_writing=True)
        if code := sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
            raise OSError(code, os.strerror(code))

    async def send(self, sock: socket.socket, data: memoryview, timer: Timer) -> None:
        while data:
            self._await_socket(sock, timer, is_writing=True)
            with suppress(BlockingIOError):
                data = data[sock.send(data) :]

    async def receive(self, sock: socket.socket, timer: Timer) -> bytes:
        while True:
            self._await_socket(sock, timer, is_writing=False)
            try:
                return sock.recv(RECEIVE_BYTES)
            except BlockingIOError:
                continue

    def _await_socket(self, sock: socket.socket, timer: Timer, *, is_writing: bool) -> None:
        while not self._is_ready(sock, timer.wait_s, is_writing=is_writing):
            timer.step()

    # Greenlets replace the remaining methods.

    def _gate(self) -> Gate:
        return _closed_lock()

    def _wait_for_thread(self, lock: Gate, timeout_s: float) -> bool:
        return lock.acquire(timeout=timeout_s)

    def _is_ready(self, sock: socket.socket, timeout_s: float, *, is_writing: bool) -> bool:
        if not hasattr(select, "poll"):  # Windows, where `select` accepts any descriptor
            readers, writers = ([], [sock]) if is_writing else ([sock], [])
            return any(select.select(readers, writers, writers, timeout_s))
        poller = select.poll()
        poller.register(sock, select.POLLOUT if is_writing else select.POLLIN)
        return bool(poller.poll(timeout_s * 1000))


def _closed_lock() -> Gate:
    lock = process.new_lock()
    lock.acquire()
    return lock
