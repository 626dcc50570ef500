"""The messages between an agent and a worker. Both run the same code, so there is no version."""

from __future__ import annotations

import pickle
import sys
from collections.abc import Callable, Coroutine
from functools import cache, partial
from socket import socket
from typing import TYPE_CHECKING, Any, Generic, ParamSpec, TypeVar
from weakref import WeakValueDictionary

if TYPE_CHECKING:  # a flush process does not need asyncio
    from agent.scheduling.job import Job

Arguments = ParamSpec("Arguments")
Result = TypeVar("Result")

CALL, RETURN, RAISE = range(3)  # a worker sends one of these with a value
_LENGTH_BYTES = 8


class Closed(Exception):
    """The other process has exited."""


class Channel:
    """Sends and receives objects. `on_timeout` is called whenever the socket's timeout passes."""

    def __init__(self, connection: socket, on_timeout: Callable[[], None] = lambda: None) -> None:
        self._socket, self._on_timeout = connection, on_timeout

    def send(self, message: object) -> None:
        """Send an object, or raise Closed."""
        data = pickle.dumps(message, pickle.HIGHEST_PROTOCOL)
        self._transfer(self._socket.send, len(data).to_bytes(_LENGTH_BYTES) + data)

    def receive(self) -> Any:
        """Wait for the next object, or raise Closed."""
        self._transfer(self._socket.recv_into, length := bytearray(_LENGTH_BYTES))
        self._transfer(self._socket.recv_into, data := bytearray(int.from_bytes(length)))
        return pickle.loads(data)  # noqa: S301 -- from this program

    def _transfer(self, move: Callable[[memoryview], int], data: bytes | bytearray) -> None:
        remaining = memoryview(data)
        while remaining:
            try:
                if not (size := move(remaining)):
                    raise Closed
                remaining = remaining[size:]
            except ConnectionError:
                raise Closed from None
            except TimeoutError:
                self._on_timeout()


class Callback(Generic[Arguments, Result]):
    """A coroutine function of the agent, as a blocking function for a job's thread or a worker."""

    def __init__(
        self, job: Job, function: Callable[Arguments, Coroutine[Any, Any, Result]]
    ) -> None:
        self._job, self.function = job, function

    def __call__(self, *arguments: Arguments.args, **options: Arguments.kwargs) -> Result:
        """Run it on the event loop."""
        return self._job.wait(partial(self.function, *arguments, **options))

    def __reduce__(self) -> tuple[Any, ...]:
        _sent_callbacks[id(self)] = self
        return partial, (_call_from_worker, id(self))


_sent_callbacks = WeakValueDictionary[int, Callable[..., Any]]()


@cache
def channel_to_agent() -> Channel:
    """In a worker, whose last argument is the descriptor."""
    return Channel(socket(fileno=int(sys.argv[-1])))


def _call_from_worker(*arguments: Any, **options: Any) -> Any:
    channel_to_agent().send((CALL, partial(_call_in_agent, *arguments, **options)))
    return channel_to_agent().receive()


def _call_in_agent(callback_id: int, /, *arguments: Any, **options: Any) -> Any:
    return _sent_callbacks[callback_id](*arguments, **options)
