"""One HTTP exchange with an agent, or with a proxy in front of it."""

from __future__ import annotations

import ssl
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass, field
from functools import partial
from typing import Any

import httpx2

from tallyring.errors import Unreachable
from tallyring.pools import Pools
from tallyring.timer import Timer
from tallyring.tls import handshake_error

CONNECT_S = 2.0  # for the TCP connection, and again for the TLS handshake
IDLE_MAX = 20  # connections of each pool that are kept open for later calls


@dataclass(frozen=True, slots=True)
class Request:
    """A request that any region can serve.

    silence_s: how long the region may take to respond, or to continue its response.
    """

    method: str
    path: str
    silence_s: float
    query: Mapping[str, str | int] = field(default_factory=dict)
    headers: Mapping[str, str] = field(default_factory=dict)
    content: bytes | None = None


@dataclass(frozen=True, slots=True)
class Response:
    """A complete response."""

    status: int
    headers: Mapping[str, str]
    content: bytes


class OutOfTime(TimeoutError):
    """The timer's deadline or share ended an exchange, before the region was overdue."""

    def __init__(self, *, is_sent: bool) -> None:
        super().__init__()
        self.is_sent = is_sent


class Connections:
    """Sends requests. A failed exchange raises Unreachable or OutOfTime."""

    def __init__(self, token: str | None, tls: ssl.SSLContext | None) -> None:
        new_pool = partial(
            httpx2.AsyncClient,
            headers=httpx2.Headers({"Authorization": f"Bearer {token}"} if token else None),
            # The lanes bound the attempts. A limit here would also count open streams.
            limits=httpx2.Limits(max_connections=None, max_keepalive_connections=IDLE_MAX),
            verify=tls or httpx2.create_ssl_context(),
        )
        self._pools = Pools(new_pool)

    async def send(self, url: str, request: Request, timer: Timer) -> Response:
        """Send a request, and read its whole response."""
        progress, chunks = _Progress(url, request, timer), []
        async with self._pools.borrow(url) as pool:
            with progress.explaining(), timer:
                response = await pool.send(progress.build(pool, None), stream=True)
                try:
                    async for chunk in response.aiter_bytes():
                        chunks.append(chunk)
                        timer.expect(request.silence_s)
                finally:
                    await response.aclose()
        return Response(response.status_code, response.headers, b"".join(chunks))

    @asynccontextmanager
    async def open(
        self, url: str, request: Request, timer: Timer
    ) -> AsyncIterator[httpx2.Response]:
        """Open a stream. The timer ends with the response's headers."""
        progress = _Progress(url, request, timer)
        async with self._pools.borrow(url) as pool:
            with progress.explaining():
                with timer:
                    response = await pool.send(progress.build(pool, request.silence_s), stream=True)
                try:
                    yield response
                finally:
                    await response.aclose()

    async def close(self) -> None:
        """Close the running loop's connections, and reject further requests from any loop."""
        await self._pools.close()


class _Progress:
    """Follows one exchange through the HTTP library's trace events, and sets the timer's limit."""

    def __init__(self, url: str, request: Request, timer: Timer) -> None:
        self._url, self._request, self._timer = url, request, timer
        self._is_sent = False
        self._connection: Any = None

    def build(self, pool: httpx2.AsyncClient, read_s: float | None) -> httpx2.Request:
        self._timer.expect(CONNECT_S)
        return pool.build_request(
            self._request.method,
            self._url + self._request.path,
            params=self._request.query,
            headers=self._request.headers,
            content=self._request.content,
            timeout=httpx2.Timeout(None, read=read_s),
            extensions={"trace": self._trace},
        )

    async def _trace(self, event: str, details: Mapping[str, Any]) -> None:
        if event.endswith(".send_request_headers.started"):
            self._is_sent = details["request"].method != b"CONNECT"  # that only opens a tunnel
            self._timer.expect(self._request.silence_s)
        elif event.endswith(".receive_response_headers.started"):
            self._timer.expect(self._request.silence_s)
        elif event.endswith(".start_tls.started"):
            self._timer.expect(CONNECT_S)
        elif event == "connection.connect_tcp.complete":
            self._connection = details["return_value"]
        elif event == "connection.start_tls.failed":
            await self._connection.aclose()  # the library leaves it open after a cancellation

    @contextmanager
    def explaining(self) -> Iterator[None]:
        """Convert the region's failures to Unreachable."""
        try:
            yield
        except TimeoutError as error:
            if not self._timer.is_overdue:
                raise OutOfTime(is_sent=self._is_sent) from error
            stage = "no response in time" if self._is_sent else "no connection in time"
            text = f"{self._url} did not respond: {stage}"
            raise Unreachable(text, definite=not self._is_sent, timed_out=True) from error
        except (httpx2.RequestError, ValueError) as error:  # such as an invalid host name
            is_unsent = isinstance(error, httpx2.ConnectError)
            if is_unsent and (cause := handshake_error(self._url, error)):
                raise cause from error
            raise Unreachable(
                f"{self._url} did not respond: {str(error) or type(error).__name__}",
                definite=is_unsent,
                timed_out=isinstance(error, httpx2.TimeoutException),
            ) from error
