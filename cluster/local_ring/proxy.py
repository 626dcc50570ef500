"""A TCP proxy between two agents that can cut their link.

A fault test must prove that its fault happened. So during a partition (`cut`), the proxy still
accepts each connection, counts its bytes and then resets it. A test can then assert that
`traffic.refused_bytes` is not zero. One proxy is one link. It listens on its own address, relays
every connection to `upstream`, and can be cut and healed while it runs.
"""

from __future__ import annotations

import asyncio
import fcntl
import socket
import struct
import sys
import termios
from collections.abc import Callable, Collection, Coroutine
from contextlib import suppress
from dataclasses import dataclass
from enum import Enum
from types import TracebackType
from typing import Any, Self, TypeAlias

CHUNK_BYTES = 64 * 1024  # maximum size of one read or write
ACCEPT_ITERATIONS = 5  # of the event loop, in which a new connection reaches its handler

End: TypeAlias = tuple[asyncio.StreamReader, asyncio.StreamWriter]
"""One side of a connection, as asyncio hands it out."""


class Direction(Enum):
    """The direction of bytes through a proxy."""

    UP = "from the client to the upstream"
    DOWN = "from the upstream to the client"


@dataclass(slots=True)
class Traffic:
    """A proxy's cumulative counters."""

    connections: int = 0  # relayed
    failed_connections: int = 0  # the upstream did not accept
    refused_connections: int = 0  # attempts while the link was cut
    reset_connections: int = 0  # relayed ones that a cut ended
    refused_bytes: int = 0  # read, or waiting to be read, and not forwarded because of a cut
    forwarded_up: int = 0
    forwarded_down: int = 0

    def forward(self, direction: Direction, size: int) -> None:
        """Count `size` forwarded bytes."""
        if direction is Direction.UP:
            self.forwarded_up += size
        else:
            self.forwarded_down += size


class Connection:
    """One relayed connection with its two directions."""

    def __init__(self, traffic: Traffic, client: End, upstream: End, source: str) -> None:
        self.source = source
        self._traffic = traffic
        self._writers = (client[1], upstream[1])
        self._lanes = (
            Lane(traffic, Direction.UP, client, upstream[1]),
            Lane(traffic, Direction.DOWN, upstream, client[1]),
        )
        self._tasks: list[asyncio.Task[None]] = []
        self._severed = False

    async def run(self, carry: Callable[[Connection, Lane], Coroutine[None, None, None]]) -> None:
        """Relay until both sides have ended, one side fails, or the connection is severed."""
        ended = False
        try:
            async with asyncio.TaskGroup() as group:
                self._tasks = [group.create_task(carry(self, lane)) for lane in self._lanes]
            ended = not self._severed
        except* OSError:
            pass  # one side was reset or disconnected; the other is reset below
        finally:
            for writer in self._writers:
                if ended:
                    writer.close()
                else:
                    reset(writer)
            for writer in self._writers:
                with suppress(OSError):
                    await writer.wait_closed()
        if self._severed:
            for lane in self._lanes:
                await lane.refuse_rest()

    def sever(self) -> None:
        """Reset both ends now; unsent bytes count as refused.

        A cancelled child does not fail its TaskGroup, so `run` goes on to clean up.
        """
        if self._severed:
            return
        self._severed = True
        self._traffic.reset_connections += 1
        for lane in self._lanes:
            lane.refuse_held()
        for writer in self._writers:
            reset(writer)
        for task in self._tasks:
            task.cancel()


class Lane:
    """One direction of one connection."""

    def __init__(
        self, traffic: Traffic, direction: Direction, source: End, sink: asyncio.StreamWriter
    ) -> None:
        self.direction = direction
        self.held_bytes = 0  # received and not known to be forwarded
        self._traffic = traffic
        self._source, self._source_writer = source
        self._sink = sink
        self._writing = 0  # of the held bytes, those that the transport may not have sent
        # drain() then waits until the kernel has every byte, which counts as forwarded.
        sink.transport.set_write_buffer_limits(high=0)

    async def read(self) -> bytes:
        """Receive the next chunk; empty at the end of the stream."""
        data = await self._source.read(CHUNK_BYTES)
        self.held_bytes += len(data)
        return data

    async def write(self, data: bytes) -> None:
        """Forward bytes that were read."""
        self._writing = len(data)
        if self._sink.is_closing():  # uvloop's write would raise RuntimeError
            raise ConnectionResetError
        self._sink.write(data)
        await self._sink.drain()
        self._forwarded(len(data))

    def end(self) -> None:
        """Forward the end of the stream."""
        if not self._sink.is_closing():
            self._sink.write_eof()

    def refuse_held(self) -> None:
        """Count queued and unread bytes as refused, before the connection is reset."""
        self._forwarded(self._writing - self._sink.transport.get_write_buffer_size())
        self._traffic.refused_bytes += self.held_bytes + unread_bytes(self._source_writer)

    async def refuse_rest(self) -> None:
        """Count the bytes that the stream had read ahead as refused."""
        with suppress(OSError):
            while data := await self._source.read(CHUNK_BYTES):
                self._traffic.refused_bytes += len(data)

    def _forwarded(self, size: int) -> None:
        self._traffic.forward(self.direction, size)
        self.held_bytes -= size
        self._writing = 0


def reset(writer: asyncio.StreamWriter) -> None:
    """Close a connection with a TCP reset."""
    if not writer.is_closing():
        linger = struct.pack("ii", 1, 0)
        with suppress(OSError):
            writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, linger)
    writer.transport.abort()


def unread_bytes(writer: asyncio.StreamWriter) -> int:
    """The bytes that the kernel has received and the proxy has not read."""
    if writer.is_closing():
        return 0
    with suppress(OSError):
        count = fcntl.ioctl(writer.get_extra_info("socket").fileno(), termios.FIONREAD, bytes(4))
        return int.from_bytes(count, sys.byteorder)
    return 0


REFUSAL_READ_S = 0.05  # how long to read from a blocked client before resetting it
CONNECT_S = 5.0  # timeout for connecting to the upstream

Address: TypeAlias = tuple[str, int]
"""Host and port."""


class Proxy:
    """One link to `upstream` that can be cut and healed.

    The controls take effect at once and never block; they must be called in the loop that runs
    the proxy. The counters of a cut are complete when `open_connections` is 0. `upstream` may be
    replaced at any time (an agent that restarts on another port); new connections use it.
    """

    def __init__(self, upstream: Address, *, host: str = "127.0.0.1", port: int = 0) -> None:
        self.upstream = upstream
        self.traffic = Traffic()
        self._listen: Address = (host, port)
        self._server: asyncio.Server | None = None
        self._handlers: set[asyncio.Task[Any]] = set()
        self._connections: set[Connection] = set()
        self._is_cut = False
        self._cut_sources: frozenset[str] = frozenset()

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        await self.stop()

    async def start(self) -> None:
        """Listen; the port stays the same over `stop` and `start`."""
        if self._server is not None:
            return
        host, port = self._listen
        server = await asyncio.start_server(self._accept, host, port, limit=CHUNK_BYTES)
        self._listen = (host, server.sockets[0].getsockname()[1])
        self._server = server

    async def stop(self) -> None:
        """Stop listening, reset all connections, and wait until they are closed."""
        server, self._server = self._server, None
        if server is None:
            return
        # asyncio leaks a connection that is half set up when its server closes.
        for listener in server.sockets:
            asyncio.get_running_loop().remove_reader(listener.fileno())
        for _ in range(ACCEPT_ITERATIONS):
            await asyncio.sleep(0)
        server.close()
        for handler in self._handlers:
            handler.cancel()
        if self._handlers:
            await asyncio.wait(self._handlers)
        await server.wait_closed()

    @property
    def address(self) -> Address:
        """The address for clients, once the proxy has started."""
        if not self._listen[1]:
            raise RuntimeError("the proxy has no address before start()")
        return self._listen

    @property
    def open_connections(self) -> int:
        """The number of connections currently being relayed, rejected or closed."""
        return len(self._handlers)

    @property
    def is_cut(self) -> bool:
        """Whether new connections are refused, from all sources or some."""
        return self._is_cut or bool(self._cut_sources)

    def cut(self, sources: Collection[str] | None = None) -> None:
        """Reset connections and refuse new ones until `heal`, and count the refused bytes.

        `sources` are the IP addresses of the clients that are cut off, added to those of earlier
        calls; None cuts off all clients.
        """
        if sources is None:
            self._is_cut = True
        else:
            self._cut_sources |= frozenset(sources)
        for connection in list(self._connections):
            if self._refuses(connection.source):
                connection.sever()

    def heal(self, sources: Collection[str] | None = None) -> None:
        """Relay new connections again, from these sources or (None) from all."""
        if sources is not None:
            self._cut_sources -= frozenset(sources)
            return
        self._is_cut = False
        self._cut_sources = frozenset()

    def _refuses(self, source: str) -> bool:
        return self._is_cut or source in self._cut_sources

    async def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.current_task()
        if task is None or self._server is None:  # stopped before this handler started
            reset(writer)
            return
        self._handlers.add(task)
        try:
            peer = writer.get_extra_info("peername")
            source = str(peer[0]) if peer else ""
            if self._refuses(source):
                await self._refuse(reader, writer)
            else:
                await self._relay(reader, writer, source)
        except asyncio.CancelledError:
            pass  # by `stop`; Python 3.11 would leave the connection of a cancelled task open
        finally:
            reset(writer)
            # `stop` can also cancel this wait, or an earlier one for the same future.
            # Python 3.11 logs an error for a handler that ends as cancelled.
            with suppress(OSError, asyncio.CancelledError):
                await writer.wait_closed()
            self._handlers.discard(task)

    async def _refuse(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.traffic.refused_connections += 1
        with suppress(OSError):  # includes TimeoutError
            async with asyncio.timeout(REFUSAL_READ_S):
                while data := await reader.read(CHUNK_BYTES):
                    self.traffic.refused_bytes += len(data)
        self.traffic.refused_bytes += unread_bytes(writer)

    async def _relay(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, source: str
    ) -> None:
        try:
            async with asyncio.timeout(CONNECT_S):
                upstream = await asyncio.open_connection(*self.upstream, limit=CHUNK_BYTES)
        except OSError:
            self.traffic.failed_connections += 1
            return
        if self._refuses(source):  # the partition began while connecting
            reset(upstream[1])
            await self._refuse(reader, writer)
            return
        self.traffic.connections += 1
        connection = Connection(self.traffic, (reader, writer), upstream, source)
        self._connections.add(connection)
        try:
            await connection.run(self._carry)
        finally:
            self._connections.discard(connection)

    async def _carry(self, _connection: Connection, lane: Lane) -> None:
        """Relay one direction of a connection until its stream ends."""
        while data := await lane.read():
            await lane.write(data)
        lane.end()
