"""The bytes of HTTP/1.1 requests and responses. httptools does the parsing."""

from __future__ import annotations

import zlib
from collections.abc import Mapping
from typing import Any

from httptools import HttpParserError, HttpParserUpgrade, HttpResponseParser

ZLIB_OR_GZIP = 32 + zlib.MAX_WBITS


def encode_request(method: str, target: str, headers: Mapping[str, str], content: bytes) -> bytes:
    """Raises ValueError for text that could start another header or request."""
    lines = [f"{method} {target} HTTP/1.1"]
    lines += [f"{name}: {value}" for name, value in headers.items()]
    if content or method not in ("GET", "CONNECT"):
        lines.append(f"Content-Length: {len(content)}")
    if not "".join(lines).isprintable():
        raise ValueError("the token or another header has a line break or a control character")
    return "\r\n".join([*lines, "", ""]).encode() + content


class ResponseReader:
    """Collects the responses of one connection, one at a time.

    status: 0 until all headers have arrived.
    headers: by their names in title case.
    chunks: the parts of the body that have arrived, decompressed.
    """

    def __init__(self) -> None:
        self._parser = HttpResponseParser(self)
        # Some gateways need these. No response is forwarded, so they cannot smuggle one.
        self._parser.set_dangerous_leniencies(
            lenient_headers=True,
            lenient_optional_cr_before_lf=True,
            lenient_spaces_after_chunk_size=True,
        )
        self.reset()

    def reset(self) -> None:
        """Prepare for the next response."""
        self.status = 0
        self.headers: dict[str, str] = {}
        self.cookies: list[str] = []
        self.chunks: list[bytes] = []
        self.is_complete = self.keeps_alive = False
        self._decompressor: Any = None

    def feed(self, data: bytes) -> None:
        """Add received bytes, or none at the end of the connection.

        Raises:
            ConnectionError: the response is invalid or truncated.
        """
        if not data:
            has_length = "Content-Length" in self.headers or "Transfer-Encoding" in self.headers
            if has_length or not self.status:
                raise ConnectionError("the connection was closed")
            self.is_complete, self.keeps_alive = True, False
            return
        try:
            self._parser.feed_data(data)
        except (HttpParserError, HttpParserUpgrade) as error:
            cause = error.__context__  # httptools wraps the exceptions of callbacks
            if cause is not None and not isinstance(cause, zlib.error | _Surplus):
                raise cause from None  # from a signal's handler
            if not self.is_complete:
                raise ConnectionError(f"invalid HTTP response: {cause or error}") from None
            self.keeps_alive = False

    # httptools calls the remaining methods.

    def on_message_begin(self) -> None:
        """A second response would be taken for that of the next request."""
        if self.is_complete:
            raise _Surplus

    def on_header(self, name: bytes, value: bytes) -> None:
        """Store a header."""
        title, text = name.decode("latin-1").title(), value.decode("latin-1").strip()
        self.headers[title] = text
        if title == "Set-Cookie":
            self.cookies.append(text)

    def on_headers_complete(self) -> None:
        """Skip an interim response, such as 103 Early Hints."""
        status = self._parser.get_status_code()
        if status < 200:
            self.reset()
            return
        self.status = status
        if self.headers.get("Content-Encoding", "").lower() in ("gzip", "deflate"):
            self._decompressor = zlib.decompressobj(ZLIB_OR_GZIP)

    def on_body(self, chunk: bytes) -> None:
        """Store a part of the body."""
        if self._decompressor is not None:
            chunk = self._decompressor.decompress(chunk)
        if chunk:
            self.chunks.append(chunk)

    def on_message_complete(self) -> None:
        """End the response, unless it was an interim one."""
        if self.status:
            self.is_complete, self.keeps_alive = True, self._parser.should_keep_alive()


class _Surplus(Exception):
    """The server sent more than its response."""
