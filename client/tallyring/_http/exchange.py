"""One HTTP exchange with an agent, or with a proxy in front of it."""

from __future__ import annotations

import re
import sys
from codecs import BOM_UTF8
from collections.abc import Callable, Mapping
from functools import cache, partial
from types import MappingProxyType
from typing import Any, NamedTuple, Self, TypeAlias
from urllib.parse import quote

import msgspec

from tallyring._host.scheduling import PerScheduler
from tallyring._host.timer import Expired, Timer
from tallyring._http.endpoints import Endpoint, endpoint_of, without_credentials
from tallyring._http.messages import encode_request
from tallyring._http.pool import Connection, Pool
from tallyring._http.sockets import InThread
from tallyring._http.tls import Trust, handshake_error
from tallyring.errors import TallyringError, Unreachable

CONNECT_S = 2.0  # for the TCP connection
HANDSHAKE_S = 1.0  # in addition, with TLS
LARGE_BYTES = 2**16  # a larger body gets more time, for its upload
_needs_no_escape = re.compile(r"[\w-]*", re.ASCII).fullmatch

Decode: TypeAlias = Callable[[bytes], Any]


class Request(NamedTuple):
    """A request that any region can serve.

    path: already escaped.
    silence_s: how long the region may take to respond, or to continue its response.
    """

    method: str
    path: str
    silence_s: float
    query: Mapping[str, object] = MappingProxyType({})
    headers: Mapping[str, str] = MappingProxyType({})
    content: bytes | None = None
    decode: Decode = msgspec.json.decode

    @property
    def target(self) -> str:
        """The encoded path and query."""
        if not self.query:
            return self.path
        query = "&".join([_parameter(name, value) for name, value in self.query.items()])
        return f"{self.path}{'&' if '?' in self.path else '?'}{query}"


def _parameter(name: str, value: object) -> str:
    if isinstance(value, list | tuple):
        return "&".join(_parameter(name, each) for each in value)
    text = str(value).lower() if isinstance(value, bool) else str(value)
    return f"{escaped(name)}={escaped(text)}"


def escaped(text: str) -> str:
    """Percent-encode a segment of a path, or a name or value in a query."""
    if _needs_no_escape(text):
        return text
    if text in (".", ".."):  # a member with such a name would address its board
        return "%2E" * len(text)
    return quote(text, safe="", errors="surrogatepass")


class Response(NamedTuple):
    """A complete response."""

    status: int
    headers: Mapping[str, str]
    content: bytes


class OutOfTime(Exception):
    """The timer's deadline or share ended an exchange, before the region was overdue."""

    def __init__(self, *, is_sent: bool) -> None:
        super().__init__()
        self.is_sent = is_sent


class Connections:
    """Sends requests. A failed exchange raises Unreachable or OutOfTime."""

    def __init__(self, token: str | None, trust: Trust, in_thread: InThread) -> None:
        self.pools = PerScheduler(partial(Pool, trust=trust, in_thread=in_thread))
        self.endpoint_of = cache(partial(endpoint_of, token=token))
        self.is_closed = False

    async def send(self, url: str, request: Request, timer: Timer) -> Response:
        """Send a request, and read its whole response."""
        with Exchange(self, url, request, timer) as exchange:
            await exchange.start()
            return await exchange.finish()

    def close(self) -> None:
        """End the requests in flight, and reject further ones."""
        self.is_closed = True
        for pool in self.pools.values():
            pool.close()


class Exchange:
    """A `with` block that releases the connection, and converts the failures inside it.

    status: the response's, after `start`.
    """

    def __init__(self, connections: Connections, url: str, request: Request, timer: Timer) -> None:
        self._connections, self._url, self._request, self._timer = connections, url, request, timer
        self._pool = connections.pools.get()
        self._endpoint: Endpoint
        self._connection: Connection | None = None
        self._is_sent = self._is_interrupted = False
        self.status = 0

    def __enter__(self) -> Self:
        return self

    async def start(self) -> None:
        """Send the request, and wait for the headers of its response."""
        request, timer = self._request, self._timer
        self._require_open()
        self._endpoint = self._connections.endpoint_of(self._url)
        connection = self._connection = self._pool.take_idle(self._endpoint) or await self._open()
        self._require_open()
        is_large = len(request.content or b"") > LARGE_BYTES
        timer.expect(request.silence_s * (2 if is_large else 1))
        await self._send(connection)
        response = connection.response
        response.feed(await connection.stream.read(timer))
        while not response.status:
            timer.check()
            response.feed(await connection.stream.read(timer))
        self.status = response.status
        if response.cookies:
            self._pool.cookies.store(self._endpoint.url + request.path, response.cookies)

    async def finish(self) -> Response:
        """Read the rest of the response."""
        assert self._connection is not None
        response, stream, timer = self._connection.response, self._connection.stream, self._timer
        while not response.is_complete:
            timer.expect(self._request.silence_s)
            timer.check()
            response.feed(await stream.read(timer))
        content = b"".join(response.chunks).removeprefix(BOM_UTF8)  # a gateway may add one
        return Response(response.status, response.headers, content)

    async def read(self, timer: Timer) -> bytes:
        """Return the next part of a streamed response, which is empty at its end."""
        assert self._connection is not None
        response = self._connection.response
        while not (response.chunks or response.is_complete):
            timer.check()
            response.feed(await self._connection.stream.read(timer))
        chunks, response.chunks = response.chunks, []
        return b"".join(chunks)

    def __exit__(self, _kind: object, error: BaseException | None, _trace: object) -> None:
        if (connection := self._connection) is not None:
            is_reusable = connection.response.keeps_alive and not self._is_interrupted
            if is_reusable and error is None and not self._connections.is_closed:
                self._pool.give_back(self._endpoint, connection)
            else:
                self._pool.discard(connection)
        if error is not None and (failure := self._failure(error)):
            raise failure from error

    def _require_open(self) -> None:
        if self._connections.is_closed:
            raise TallyringError("this client is closed")

    async def _open(self) -> Connection:
        self._timer.expect(CONNECT_S + HANDSHAKE_S if self._url.startswith("https") else CONNECT_S)
        return await self._pool.open(self._endpoint, self._timer)

    async def _send(self, connection: Connection) -> None:
        request, endpoint = self._request, self._endpoint
        headers = {**endpoint.headers, **request.headers}
        if self._pool.cookies.is_used:
            headers |= self._pool.cookies.headers_for(endpoint.url + request.path)
        # If the application uses OpenTelemetry, the agent's spans join the caller's trace.
        if inject := getattr(sys.modules.get("opentelemetry.propagate"), "inject", None):
            inject(headers)
        target = endpoint.prefix + request.target
        message = encode_request(request.method.upper(), target, headers, request.content or b"")
        self._is_sent = True
        try:
            await connection.stream.write(message, self._timer)
        except (BrokenPipeError, ConnectionResetError):
            self._is_interrupted = True  # the server may have responded first, as with status 413

    def _failure(self, error: BaseException) -> Exception | None:
        """The exception that replaces one from this exchange. Others are the application's."""
        name = without_credentials(self._url)
        if isinstance(error, Expired):
            if not self._timer.is_overdue:
                return OutOfTime(is_sent=self._is_sent)
            stage = "no response in time" if self._is_sent else "no connection in time"
            text = f"{name} did not respond: {stage}"
            return Unreachable(text, definite=not self._is_sent, timed_out=True)
        if isinstance(error, TimeoutError) and error.errno is None:  # from a signal's handler
            return None
        if not isinstance(error, OSError | ValueError):  # such as an invalid host name
            return None
        if not self._is_sent and (rejection := handshake_error(name, error)):
            return rejection
        return Unreachable(
            f"{name} did not respond: {str(error) or type(error).__name__}",
            definite=not self._is_sent,
            timed_out=isinstance(error, TimeoutError),
        )
