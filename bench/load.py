"""A fast client for HTTP: N connections with one open request each.

It runs in a process of its own and does as little as possible per answer (find its end, send the
next prepared request), so that what is measured is the server.
A status other than 200 ends the run.
"""

from __future__ import annotations

import asyncio
import multiprocessing
import time
from array import array
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass, replace
from functools import partial
from itertools import cycle
from math import inf
from typing import TypeVar, cast

import uvloop

CONNECT_S = 10.0
BUSY_PAUSE_S = 0.02
_BUSY = b"HTTP/1.1 503"
Argument = TypeVar("Argument")
Result = TypeVar("Result")


class LoadError(Exception):
    """A server answered with an error; the text is the start of its answer."""


@dataclass(frozen=True, slots=True)
class Load:
    """The requests of a load, and how to send them.

    build: makes the requests, in the client's process (so it must be importable there).
    arguments: of `build`.
    again: start over when all requests were sent; else that ends the run.
    per_s: requests per second at most. Latency then counts from when a request was due.
    tolerates_busy: after a 503, pause and send another request; its latency includes the wait.
    is_resp: the requests are Redis commands that return an integer.
    """

    build: Callable[..., Iterable[bytes]]
    arguments: tuple[object, ...]
    connections: int = 64
    again: bool = True
    per_s: float = inf
    tolerates_busy: bool = False
    is_resp: bool = False
    port: int = 0
    seconds: float = 0.0

    def at(self, port: int, seconds: float) -> Load:
        """The same load for a server and a duration."""
        return replace(self, port=port, seconds=seconds)


@dataclass(frozen=True, slots=True)
class Driven:
    """The result of a load: its duration, and all latencies in order of size."""

    seconds: float
    latencies_s: array[float]

    @property
    def requests(self) -> int:
        """The number of answers."""
        return len(self.latencies_s)

    @property
    def per_s(self) -> float:
        """Answers a second."""
        return self.requests / self.seconds

    @property
    def p99_ms(self) -> float:
        """The 99th percentile of the latencies."""
        return percentile_ms(self.latencies_s, 0.99)


def percentile_ms(ordered_s: Sequence[float], share: float) -> float:
    """A percentile, in ms, of latencies in s that are in order."""
    return ordered_s[int(len(ordered_s) * share)] * 1000


class _Connection(asyncio.Protocol):
    """Sends a request, waits for the end of its answer, then sends the next."""

    def __init__(self, run: _Run) -> None:
        self._run = run
        self._transport: asyncio.Transport | None = None
        self._buffer = b""
        self._sent = 0.0

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Keep the transport; `go` sends the first request."""
        self._transport = cast("asyncio.Transport", transport)

    def connection_lost(self, exc: Exception | None) -> None:
        """Report the end to the run."""
        self._run.ended(exc)

    def go(self) -> None:
        """Send the next request when it is due."""
        now = time.perf_counter()
        self._sent = self._run.due(now)
        if self._sent > now:
            asyncio.get_running_loop().call_later(self._sent - now, self._send)
        else:
            self._send()

    def _send(self) -> None:
        request = self._run.next()
        assert self._transport is not None
        if request is None:
            self._transport.close()
            return
        self._transport.write(request)

    def data_received(self, data: bytes) -> None:
        """Send the next request if the answer is complete."""
        if self._buffer:
            data = self._buffer + data
        try:
            is_complete = self._run.complete(data)
        except LoadError as error:
            self._run.fail(error)
            return
        if is_complete and data.startswith(_BUSY):
            self._buffer = b""
            asyncio.get_running_loop().call_later(BUSY_PAUSE_S, self._send)
        elif is_complete:
            self._buffer = b""
            self._run.latencies.append(time.perf_counter() - self._sent)
            self.go()
        else:
            self._buffer = data


class _Run:
    """One run of a load."""

    def __init__(self, load: Load, requests: Iterable[bytes], ended: asyncio.Future[None]) -> None:
        self._is_exhausted = False
        self._requests: Iterator[bytes] = cycle(requests) if load.again else iter(requests)
        self._deadline = 0.0
        self._seconds = load.seconds
        self._open = load.connections
        self._interval_s, self._due = 1 / load.per_s, 0.0
        self.complete: Callable[[bytes], bool] = (
            integer_complete if load.is_resp else partial(http_complete, load.tolerates_busy)
        )
        self.latencies: list[float] = []
        self._ended = ended

    def begin(self) -> None:
        """Start the clock."""
        self._due = time.perf_counter()
        self._deadline = self._due + self._seconds

    def due(self, now: float) -> float:
        """Return when the next request is to be sent."""
        self._due += self._interval_s
        return self._due if self._interval_s else now

    def next(self) -> bytes | None:
        """The next request; None when time is up or all were sent."""
        if time.perf_counter() >= self._deadline:
            return None
        request = next(self._requests, None)
        self._is_exhausted = request is None
        return request

    def ended(self, error: Exception | None) -> None:
        """Count a connection that has ended; one that ends early is an error."""
        self._open -= 1
        is_early = time.perf_counter() < self._deadline and not self._is_exhausted
        if error is not None or is_early:
            self.fail(error or LoadError("the server closed a connection"))
        elif not self._open and not self._ended.done():
            self._ended.set_result(None)

    def fail(self, error: Exception) -> None:
        """End the run with an error."""
        if not self._ended.done():
            self._ended.set_exception(error)


def http_complete(tolerates_busy: bool, data: bytes) -> bool:
    """Return whether `data` holds a whole response.

    Raises:
        LoadError: its status is neither 200 nor a tolerated 503.
    """
    head = data.find(b"\r\n\r\n")
    if head < 0:
        return False
    if not data.startswith(b"HTTP/1.1 200") and not (tolerates_busy and data.startswith(_BUSY)):
        raise LoadError(data[:600].decode(errors="replace"))
    at = data.find(b"Content-Length: ", 0, head)
    length = int(data[at + 16 : data.find(b"\r\n", at)])
    return len(data) >= head + 4 + length


def integer_complete(data: bytes) -> bool:
    """Return whether `data` holds a whole Redis integer. Raises LoadError for any other reply."""
    if not data.startswith(b":"):
        raise LoadError(data[:600].decode(errors="replace"))
    return data.endswith(b"\r\n")


async def _drive(load: Load) -> Driven:
    loop = asyncio.get_running_loop()
    ended: asyncio.Future[None] = loop.create_future()
    run = _Run(load, load.build(*load.arguments), ended)
    connections = []
    async with asyncio.timeout(CONNECT_S):
        for _ in range(load.connections):
            _, connection = await loop.create_connection(
                lambda: _Connection(run), "127.0.0.1", load.port
            )
            connections.append(connection)
    started = time.perf_counter()
    run.begin()
    for connection in connections:
        connection.go()
    await ended
    seconds = time.perf_counter() - started
    return Driven(seconds, array("d", sorted(run.latencies)))


def _in_child(load: Load) -> Driven:
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        return runner.run(_drive(load))


class Clients:
    """The client's process, kept for all loads; use it with `with`."""

    def __init__(self, concurrent_loads: int = 1) -> None:
        self._pool = ProcessPoolExecutor(
            concurrent_loads, mp_context=multiprocessing.get_context("spawn")
        )

    def __enter__(self) -> Clients:
        return self

    def __exit__(self, *_: object) -> None:
        self._pool.shutdown()

    async def drive(self, load: Load) -> Driven:
        """Run a load to its end.

        Raises:
            LoadError: the server refused a request or closed a connection.
        """
        return await self.run(_in_child, load)

    async def run(self, client: Callable[[Argument], Result], argument: Argument) -> Result:
        """Run a blocking client in the client's process."""
        return await asyncio.get_running_loop().run_in_executor(self._pool, client, argument)
