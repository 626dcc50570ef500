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
from typing import Any, cast

import structlog
from aiohttp import web

from agent.api.http.problem import problem_response
from agent.api.http.response import AddHeaders, AnyResponse
from agent.errors import Malformed

# Each connection uses about 20 KB. Half of the file descriptor limit is reserved for other uses.
CONNECTIONS_MAX = 16_384
# Limit on unread response bytes, over all connections that buffer more than UNREAD_FREE_BYTES.
UNREAD_BYTES_MAX = 64 * 2**20
UNREAD_FREE_BYTES = 16 * 2**10
TAKE_S = 30.0  # a client that reads nothing of its response for this long is disconnected
# Limits the unsent bytes in the kernel, which `Unread` cannot see and which default to megabytes
# per connection. It does not limit bytes in flight or throughput.
UNSENT_BYTES = 128 * 2**10
# Linux supports this option, but Python builds for older systems (conda's) lack the constant.
_UNSENT_OPTION = getattr(socket, "TCP_NOTSENT_LOWAT", 25)
LINGER_S = 2.0
"""How long to keep reading a rejected body, so that the client receives the error response."""

_log = structlog.get_logger(__name__)


class BoundedServer(web.Server):
    """A server with at most `connections_max` connections; by default what the system allows.

    add_headers: called for every response, including those that aiohttp generates.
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
        self._silent: dict[web.RequestHandler, None] = {}  # longest idle first
        self.unread = Unread()

    def __call__(self) -> web.RequestHandler:
        """The protocol of a new connection."""
        loop = asyncio.get_running_loop()
        connection = _Connection(
            self,
            loop=loop,
            access_log=None,  # type: ignore[arg-type]  # None is how it is turned off
            lingering_time=LINGER_S,
            auto_decompress=False,  # bodies.py decompresses, and detects truncation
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
    """Tracks the size and age of responses that clients have not read yet.

    Above UNREAD_BYTES_MAX in total, the connection that has waited longest is closed.
    """

    def __init__(self) -> None:
        self._waiting: dict[web.RequestHandler, tuple[int, asyncio.TimerHandle]] = {}
        self.held_bytes = 0

    def wait(self, handler: web.RequestHandler) -> None:
        """Start tracking a response that has filled the connection's write buffer."""
        if handler.transport is None:
            return
        size = handler.transport.get_write_buffer_size()
        timer = asyncio.get_running_loop().call_later(TAKE_S, self._check, handler)
        self._waiting[handler] = size, timer
        self.held_bytes += size
        while self.held_bytes > UNREAD_BYTES_MAX:
            self._close(next(iter(self._waiting)))

    def forget(self, handler: web.RequestHandler) -> None:
        """Stop tracking a response: the client has read it or disconnected."""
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
    """A connection that logs invalid HTTP and responds to it with a problem document."""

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

    def log_exception(self, *args: Any, **kw: Any) -> None:
        """Log an error, unless it is the one that aiohttp causes itself while it stops.

        If a request ends just as the stop's time limit passes, aiohttp sends the response and then
        resolves a future that the limit has cancelled. The client is not affected.
        """
        is_own = args == ("Unhandled exception",)  # a handler's error has another message
        if not (is_own and isinstance(kw.get("exc_info"), asyncio.InvalidStateError)):
            super().log_exception(*args, **kw)

    def handle_error(
        self,
        request: web.BaseRequest,
        status: int = 500,
        exc: BaseException | None = None,
        message: str | None = None,
    ) -> web.StreamResponse:
        """Build the response to invalid HTTP, which also closes the connection."""
        if status != 400 or request.writer.output_size > 0:
            failure = super().handle_error(request, status, exc, message)
            self.add_headers(request, failure)
            return failure
        what = " ".join((message or "").split())[:200]
        _log.debug("not_http", remote=request.remote, error=type(exc).__name__)  # omit the content
        response = problem_response(Malformed(f"invalid HTTP request: {what}"))
        response.force_close()
        return cast("web.StreamResponse", response)


async def send(response: web.StreamResponse, data: bytes, take_s: float) -> None:
    """Write to a stream. Raises TimeoutError if the client stalls, OSError if it disconnects."""
    async with asyncio.timeout(take_s):
        await response.write(data)


def _raise_descriptors() -> int:
    """Raise the soft limit on file descriptors, often 1,024, and return how many to use."""
    wanted = 2 * CONNECTIONS_MAX
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft == resource.RLIM_INFINITY or soft >= wanted:
        return wanted
    soft = wanted if hard == resource.RLIM_INFINITY else min(wanted, hard)
    with suppress(ValueError, OSError):  # macOS enforces a lower limit than it reports
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
    return resource.getrlimit(resource.RLIMIT_NOFILE)[0]
