"""A response whose body is complete, sent with one write.

It replaces aiohttp's `web.Response`, whose general header and payload handling costs a third of a
cached read. aiohttp still parses requests, manages connections and sends streams.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from email.utils import formatdate
from functools import lru_cache
from http import HTTPStatus
from typing import Protocol, TypeAlias, cast

from aiohttp import web
from aiohttp.abc import AbstractStreamWriter
from aiohttp.http import SERVER_SOFTWARE, HttpVersion, HttpVersion11

_WITHOUT_BODY = (HTTPStatus.NO_CONTENT.value, HTTPStatus.NOT_MODIFIED.value)


class Response:
    """Provides what aiohttp's connection needs: `prepare`, `write_eof` and `keep_alive`.

    headers: other than Content-Length, Date, Server and Connection. Names are case-sensitive here.
    """

    __slots__ = ("body", "headers", "keep_alive", "status")

    def __init__(
        self,
        body: bytes = b"",
        media: str = "",
        status: int = 200,
        headers: Mapping[str, str] | None = None,
    ) -> None:
        self.body, self.status, self.keep_alive = body, status, True
        self.headers = {**headers} if headers else {}
        if media:
            self.headers["Content-Type"] = media

    def force_close(self) -> None:
        """Close the connection after this response."""
        self.keep_alive = False

    async def prepare(self, request: web.BaseRequest) -> None:
        """Send the response, and wait while the client is too slow to read it.

        The body is released, because aiohttp keeps a response until the next request.

        Raises:
            ConnectionError: the client has disconnected.
            ValueError: a header contains a line break.
        """
        cast("_Connection", request.protocol).add_headers(request, self)
        protocol, body, self.body = request.protocol, self.body, b""
        keep_alive = self.keep_alive = self.keep_alive and request.keep_alive
        now_s = int(time.time())
        head = _head(request.version, self.status, keep_alive, now_s, *self.headers.items())
        transport = protocol.transport
        if transport is None or transport.is_closing():
            raise ConnectionResetError("the client has disconnected")
        if self.status in _WITHOUT_BODY:
            transport.write(head + b"\r\n")
        else:
            sent = b"" if request.method == "HEAD" else body
            transport.write(b"%bContent-Length: %d\r\n\r\n%b" % (head, len(body), sent))
        if protocol.writing_paused:
            body = sent = b""  # the transport has its own copy
            await request.writer.drain()

    async def write_eof(self) -> None:
        """Do nothing, because `prepare` has sent the body."""


class Stream(web.StreamResponse):
    """A response that is sent in parts, with the headers that every response has."""

    async def prepare(self, request: web.BaseRequest) -> AbstractStreamWriter | None:
        """Send the head, unless it has been sent."""
        if not self.prepared:
            cast("_Connection", request.protocol).add_headers(request, self)
        return await super().prepare(request)


AnyResponse: TypeAlias = Response | web.StreamResponse
AddHeaders: TypeAlias = Callable[[web.BaseRequest, AnyResponse], None]


class _Connection(Protocol):
    add_headers: AddHeaders


@lru_cache(256)
def _head(
    version: HttpVersion, status: int, keep_alive: bool, now_s: int, *headers: tuple[str, str]
) -> bytes:
    """Serialize the status line and the headers that precede Content-Length."""
    lines = [
        f"HTTP/{version.major}.{version.minor} {status} {HTTPStatus(status).phrase}",
        *(f"{name}: {value}" for name, value in headers),
        f"Date: {formatdate(now_s, usegmt=True)}",
        f"Server: {SERVER_SOFTWARE}",
    ]
    if keep_alive != (version >= HttpVersion11):
        lines.append("Connection: keep-alive" if keep_alive else "Connection: close")
    if any("\r" in line or "\n" in line for line in lines):
        raise ValueError("a response header contains a line break")
    return "".join(f"{line}\r\n" for line in lines).encode()
