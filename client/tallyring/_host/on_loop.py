"""The waits of `AsyncClient`, which suspend a task of an asyncio event loop."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from contextlib import nullcontext, suppress
from contextvars import Context
from socket import socket
from typing import Any, TypeVar

from tallyring._host.scheduler import RECEIVE_BYTES, Scheduler
from tallyring._host.timer import Timer

T = TypeVar("T")


class LoopScheduler(Scheduler):
    """The tasks of one event loop. Its outcomes are asyncio futures."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        super().__init__()
        self.loop = loop
        self._tasks: set[asyncio.Task[None]] = set()

    @property
    def is_closed(self) -> bool:
        return self.loop.is_closed()

    def outcome(self) -> asyncio.Future[Any]:
        return self.loop.create_future()

    async def wait(self, outcome: Any, timeout_s: float) -> Any:
        if outcome.done():
            return outcome.result()
        expiry = self.loop.call_later(timeout_s, self.settle, outcome, None)
        try:
            return await outcome
        finally:
            expiry.cancel()

    async def follow(self, outcome: Any, deadline: float) -> Any:  # noqa: ARG002
        """A task is never lost: it is cancelled only at an `await`, and then cleans up."""
        return await outcome

    async def result_of(self, job: Future[T], timer: Timer | None = None) -> T:
        finished = self.outcome()

        def wake(_job: object) -> None:
            with suppress(RuntimeError):  # the loop has closed
                self.loop.call_soon_threadsafe(self.settle, finished, None)

        job.add_done_callback(wake)
        with timer or nullcontext():
            await finished
        return job.result()

    def start(self, work: Coroutine[Any, Any, None], on_end: Callable[[], None]) -> None:
        task = self.loop.create_task(work, context=Context())
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        task.add_done_callback(lambda _task: on_end())

    async def connect(self, sock: socket, address: Any, timer: Timer) -> None:
        with timer:
            await self.loop.sock_connect(sock, address)

    async def send(self, sock: socket, data: memoryview, timer: Timer) -> None:
        with timer:
            await self.loop.sock_sendall(sock, data)

    async def receive(self, sock: socket, timer: Timer) -> bytes:
        """Always let other tasks run, or a loop of calls to a fast server could starve them."""
        try:
            data = sock.recv(RECEIVE_BYTES)
        except BlockingIOError:
            pass
        else:
            await asyncio.sleep(0)
            return data
        with timer:
            return await self.loop.sock_recv(sock, RECEIVE_BYTES)
