"""Connection limits: how many there may be, and how much unread data they may hold.

Any machine that reaches the port can open connections without a token. So their number is limited:
a new one replaces the one that has been idle for the longest time.
"""

from __future__ import annotations

import asyncio
import resource
import socket
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import cast

import structlog
from aiohttp import web

from agent.api.http.problem import problem_response
from agent.api.http.response import AddHeaders, AnyResponse
from agent.errors import Malformed

# Each holds about 20 KB; half of the descriptors that the system grants is left for everything
# else.
CONNECTIONS_MAX = 16_384
# What clients have not taken of their answers yet, beyond what each connection may have.
UNREAD_BYTES_MAX = 64 * 2**20
UNREAD_FREE_BYTES = 16 * 2**10
TAKE_S = 30.0  # within which a client takes some of its answer
# How much of an answer the kernel buffers before the client has room for it: by default megabytes a
# connection, which `Unread` does not see. Bytes in flight are not limited, nor is the throughput.
UNSENT_BYTES = 128 * 2**10
# Linux has it; a Python that was built for older systems (conda's) does not name it.
_UNSENT_OPTION = getattr(socket, "TCP_NOTSENT_LOWAT", 25)
LINGER_S = 2.0
"""After a refusal the rest of a body is still read for so long, so that the client sees it."""

_log = structlog.get_logger(__name__)


class BoundedServer(web.Server):
    """A server with at most `connections_max` connections; by default what the system allows.

    add_headers: adds to the head of every answer, those that aiohttp makes among them.
    """

    def __init__(
        self,
        handler: Callable[[web.BaseRequest], Awaitable[AnyResponse]],
        add_headers: AddHeaders,
        connections_max: int | None = None,
    ) -> None:
        super().__init__(handler)  # type: ignore[arg-type]  # see Response
        self._add_headers = add_headers
        self.connections_max = connections_max or min(CONNECTIONS_MAX, _raise_descriptors() // 2)
        self._silent: dict[web.RequestHandler, None] = {}  # the longest first
        self.unread = Unread()

    def __call__(self) -> web.RequestHandler:
        """The protocol of a new connection."""
        loop = asyncio.get_running_loop()
        connection = _Connection(
            self,
            loop=loop,
            access_log=None,  # type: ignore[arg-type]  # None is how it is turned off
            lingering_time=LINGER_S,
            auto_decompress=False,  # http/bodies.py does, and sees where a body ends early
        )
        connection.add_headers = self._add_headers
        connection.unread = self.unread
        return connection

    def connection_made(self, handler: web.RequestHandler, transport: asyncio.Transport) -> None:
        """Register a new connection; close the longest idle one if there are too many."""
        super().connection_made(handler, transport)
        transport.set_write_buffer_limits(UNREAD_FREE_BYTES)
        connected: socket.socket = transport.get_extra_info("socket")
        with suppress(OSError):  # another system may lack the option, which only saves memory
            connected.setsockopt(socket.IPPROTO_TCP, _UNSENT_OPTION, UNSENT_BYTES)
        self._silent[handler] = None
        if len(self._silent) > self.connections_max:
            oldest = next(iter(self._silent))
            del self._silent[oldest]
            oldest.force_close()

    def connection_lost(
        self, handler: web.RequestHandler, exc: BaseException | None = None
    ) -> None:
        """Forget a connection."""
        super().connection_lost(handler, exc)
        self._silent.pop(handler, None)
        self.unread.forget(handler)

    def spoke(self, handler: web.RequestHandler) -> None:
        """Note that a connection is in use, so that it is not closed as idle."""
        if handler in self._silent:
            del self._silent[handler]
            self._silent[handler] = None


class Unread:
    """Responses that clients have not read yet: their size, and for how long they wait.

    Where they hold too much together, the connection that has waited longest is closed.
    """

    def __init__(self) -> None:
        self._waiting: dict[web.RequestHandler, tuple[int, asyncio.TimerHandle]] = {}
        self.held_bytes = 0

    def wait(self, handler: web.RequestHandler) -> None:
        """Count a response that is larger than the client reads at once."""
        if handler.transport is None:
            return
        size = handler.transport.get_write_buffer_size()
        timer = asyncio.get_running_loop().call_later(TAKE_S, self._check, handler)
        self._waiting[handler] = size, timer
        self.held_bytes += size
        while self.held_bytes > UNREAD_BYTES_MAX:
            self._close(next(iter(self._waiting)))

    def forget(self, handler: web.RequestHandler) -> None:
        """Stop counting a response: the client has read it, or has gone."""
        if handler in self._waiting:
            size, timer = self._waiting.pop(handler)
            timer.cancel()
            self.held_bytes -= size

    def _check(self, handler: web.RequestHandler) -> None:
        """Close a connection whose client has read nothing since the last check."""
        before, _ = self._waiting[handler]
        if handler.transport is None or handler.transport.get_write_buffer_size() >= before:
            self._close(handler)
        else:
            self.forget(handler)
            self.wait(handler)

    def _close(self, handler: web.RequestHandler) -> None:
        self.forget(handler)
        if handler.transport is not None:
            handler.transport.abort()


class _Connection(web.RequestHandler):
    """A connection. Bytes that are not HTTP are answered with a problem, and logged."""

    __slots__ = ("add_headers", "unread")
    add_headers: AddHeaders
    unread: Unread

    def pause_writing(self) -> None:
        """Called when the client reads more slowly than the agent sends."""
        super().pause_writing()
        self.unread.wait(self)

    def resume_writing(self) -> None:
        """Called when the client has caught up."""
        super().resume_writing()
        self.unread.forget(self)

    def handle_error(
        self,
        request: web.BaseRequest,
        status: int = 500,
        exc: BaseException | None = None,
        message: str | None = None,
    ) -> web.StreamResponse:
        """The answer to bytes that are not an HTTP request; the connection ends with it."""
        if status != 400 or request.writer.output_size > 0:
            failure = super().handle_error(request, status, exc, message)
            self.add_headers(request, failure)
            return failure
        what = " ".join((message or "").split())[:200]
        _log.debug("not_http", remote=request.remote, error=type(exc).__name__)  # not what was sent
        response = problem_response(Malformed(f"invalid HTTP request: {what}"))
        response.force_close()
        return cast("web.StreamResponse", response)


async def send(response: web.StreamResponse, data: bytes, take_s: float) -> None:
    """Send a part of a stream; TimeoutError if the client takes nothing, OSError if it has gone."""
    async with asyncio.timeout(take_s):
        await response.write(data)


def _raise_descriptors() -> int:
    """Raise how many files and connections this process may have open; returns the number.

    The usual limit of 1,024 is a soft one.
    """
    wanted = 2 * CONNECTIONS_MAX
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft == resource.RLIM_INFINITY or soft >= wanted:
        return wanted
    soft = wanted if hard == resource.RLIM_INFINITY else min(wanted, hard)
    with suppress(ValueError, OSError):  # macOS has a lower limit than it names
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
    return resource.getrlimit(resource.RLIMIT_NOFILE)[0]
