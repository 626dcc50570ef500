"""One HTTP exchange with an agent, or with a proxy in front of it."""

from __future__ import annotations

import re
import ssl
from codecs import BOM_UTF8
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from functools import cache, partial
from io import BytesIO
from types import MappingProxyType
from typing import Any, NamedTuple, Self, TypeAlias
from urllib.parse import quote

import aiohttp
import msgspec
from yarl import URL

from tallyring._host.timer import Timer
from tallyring._http.connector import on_connection
from tallyring._http.endpoints import endpoint_of, without_credentials
from tallyring._http.sessions import Sessions
from tallyring._http.tls import handshake_error
from tallyring.errors import Unreachable

CONNECT_S = 2.0  # for the TCP connection
HANDSHAKE_S = 1.0  # in addition, with TLS
LARGE_BYTES = 2**16  # a larger body is sent in pieces, and its upload has a time limit of its own
_NO_TIMEOUT = aiohttp.ClientTimeout()  # the Timer has the limits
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


class OutOfTime(TimeoutError):
    """The timer's deadline or share ended an exchange, before the region was overdue."""

    def __init__(self, *, is_sent: bool) -> None:
        super().__init__()
        self.is_sent = is_sent


class Connections:
    """Sends requests. A failed exchange raises Unreachable or OutOfTime."""

    def __init__(self, token: str | None, tls: ssl.SSLContext | None) -> None:
        self._sessions = Sessions(tls)
        self._endpoint_of = cache(partial(endpoint_of, token=token))

    async def send(self, url: str, request: Request, timer: Timer) -> Response:
        """Send a request, and read its whole response."""
        chunks = []
        with _Progress(url, request, timer) as progress, timer:
            async with await self._start(progress) as response:
                while not response.content.at_eof():
                    timer.expect(request.silence_s)
                    chunks.append(await response.content.readany())
        content = b"".join(chunks).removeprefix(BOM_UTF8)  # a gateway may add one
        return Response(response.status, response.headers, content)

    @asynccontextmanager
    async def open(
        self, url: str, request: Request, timer: Timer
    ) -> AsyncIterator[aiohttp.ClientResponse]:
        """Open a stream. The timer ends with the headers; the caller limits its own reads."""
        with _Progress(url, request, timer) as progress:
            with timer:
                response = await self._start(progress)
            async with response:
                yield response

    async def close(self) -> None:
        """Close the running loop's connections, and reject further requests from any loop."""
        await self._sessions.close()

    async def _start(self, progress: _Progress) -> aiohttp.ClientResponse:
        endpoint = self._endpoint_of(progress.url)
        session = self._sessions.current(endpoint.connector_proxy)
        request, content = progress.request, progress.request.content
        previous = on_connection.set(progress.note_connection)
        try:
            response = await session.http.request(
                request.method,
                URL(endpoint.url + request.target, encoded=True),
                # As a default of the session, the token would also be sent to a proxy.
                headers={**endpoint.headers, **request.headers},
                data=BytesIO(content) if content and len(content) > LARGE_BYTES else content,
                proxy=endpoint.proxy,
                # aiohttp adds to this mapping.
                proxy_headers=endpoint.tunnel_headers and dict(endpoint.tunnel_headers),
                allow_redirects=False,
                timeout=_NO_TIMEOUT,
            )
        finally:
            with suppress(ValueError):  # the garbage collector is closing an abandoned task
                on_connection.reset(previous)
        session.responses.add(response)
        return response


class _Progress:
    """Sets the timer's limit for each stage of an exchange, and converts its failures."""

    def __init__(self, url: str, request: Request, timer: Timer) -> None:
        self.url, self.request, self._timer = url, request, timer
        self._is_sent = False

    def __enter__(self) -> Self:
        self._timer.expect(CONNECT_S + HANDSHAKE_S if self.url.startswith("https") else CONNECT_S)
        return self

    def note_connection(self) -> None:
        if self._is_sent:  # aiohttp repeats a GET, PUT or DELETE, but only the call knows if it may
            raise aiohttp.ClientConnectionError("the connection was closed")
        self._is_sent = True
        is_large = len(self.request.content or b"") > LARGE_BYTES
        self._timer.expect(self.request.silence_s * (2 if is_large else 1))

    def __exit__(self, _kind: object, error: BaseException | None, _trace: object) -> None:
        if error is None:
            return
        name = without_credentials(self.url)
        if isinstance(error, aiohttp.ClientError | ValueError):  # such as an invalid host name
            failure = None if self._is_sent else handshake_error(name, error.__cause__)
            # Such an error holds the request's headers, which its `repr` would print.
            has_credentials = isinstance(error, aiohttp.ClientResponseError)
            raise failure or self._failure(name, error) from (None if has_credentials else error)
        if isinstance(error, TimeoutError):
            if not self._timer.is_overdue:
                raise OutOfTime(is_sent=self._is_sent) from error
            stage = "no response in time" if self._is_sent else "no connection in time"
            text = f"{name} did not respond: {stage}"
            raise Unreachable(text, definite=not self._is_sent, timed_out=True) from error

    def _failure(self, name: str, error: Exception) -> Unreachable:
        cause = str(error) or type(error).__name__
        if isinstance(error, aiohttp.ClientHttpProxyError):
            cause = f"the proxy refused the tunnel with status {error.status}"
        return Unreachable(
            f"{name} did not respond: {cause}",
            definite=not self._is_sent,
            timed_out=isinstance(error, TimeoutError),
        )
