"""Every way in which a call can wait. This is all that differs between the two clients."""

from __future__ import annotations

import os
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from socket import socket
from typing import Any, Protocol, TypeVar

from tallyring._host import process
from tallyring._host.timer import Timer

T = TypeVar("T")
RECEIVE_BYTES = 2**16


class Outcome(Protocol):
    """A value that one call waits for, and another provides through `Scheduler.settle`."""

    def done(self) -> bool:
        """Whether it has a value, or its call has stopped waiting."""

    def cancelled(self) -> bool:
        """Whether its call was cancelled or interrupted."""

    def set_result(self, value: Any, /) -> None:
        """Wake its call."""


class Scheduler(ABC):
    """The waits of calls that can wake each other, and that therefore share queues and connections.

    Sockets are non-blocking. A method with a `timer` raises Expired when that reaches a limit.

    lock: guards whatever these calls share. Its holder must not wait.
    """

    def __init__(self) -> None:
        self.lock = process.new_reentrant_lock()  # the garbage collector may end an abandoned call
        self.pid = os.getpid()

    @property
    @abstractmethod
    def is_closed(self) -> bool:
        """Whether none of its calls will ever continue."""

    @abstractmethod
    def outcome(self) -> Outcome:
        """Create a value for `wait` or `follow`."""

    def settle(self, outcome: Outcome, value: object) -> bool:
        """Provide a value, unless it is too late for that. Returns whether it was in time."""
        with self.lock:
            if outcome.done() or self.is_closed:
                return False
            outcome.set_result(value)
            return True

    @abstractmethod
    async def wait(self, outcome: Outcome, timeout_s: float) -> Any:
        """Return its value, or None after `timeout_s`."""

    @abstractmethod
    async def follow(self, outcome: Outcome, deadline: float) -> Any:
        """Return a value that another call provides by `deadline`, or None if that call is lost."""

    async def sleep(self, seconds: float) -> None:
        """Pause the call."""
        await self.wait(self.outcome(), seconds)

    @abstractmethod
    async def result_of(self, job: Future[T], timer: Timer | None = None) -> T:
        """Wait for work on another thread, which continues if the call is cancelled."""

    @abstractmethod
    def start(self, work: Coroutine[Any, Any, None], on_end: Callable[[], None]) -> None:
        """Run work that serves several calls, in the context of none of them.

        It may finish before this returns. `on_end` follows it, even if it is cancelled.
        """

    @abstractmethod
    async def connect(self, sock: socket, address: Any, timer: Timer) -> None:
        """Connect to a resolved address."""

    @abstractmethod
    async def send(self, sock: socket, data: memoryview, timer: Timer) -> None:
        """Send all of `data`."""

    @abstractmethod
    async def receive(self, sock: socket, timer: Timer) -> bytes:
        """Return the next bytes, which are empty at the end of the connection."""
