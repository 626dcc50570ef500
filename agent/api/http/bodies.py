"""Request and response bodies in JSON or msgpack: media types, size limits and decoding.

The OpenAPI document shows the same types that decode requests. Size limits also apply *after*
decompression, which stops decompression bombs. msgspec bounds the allocation for an array or a map
by the size of the input, regardless of the length that its header declares.
"""

from __future__ import annotations

import asyncio
import zlib
from collections.abc import Callable, Mapping
from functools import cache
from typing import Any, Generic, TypeAlias, TypeVar

import msgspec
from aiohttp import StreamReader, web
from aiohttp.client_exceptions import ClientPayloadError
from aiohttp.http_exceptions import HttpProcessingError

from agent.api.http.response import Response
from agent.errors import Malformed, TooLarge, UnsupportedMedia
from agent.host.text_files import TextFileError, decode_text
from agent.limits import BODY_FREE_BYTES, BODY_TIME_S
from agent.service.validation import refuse

JSON = "application/json"
MSGPACK = "application/msgpack"
_MEDIA = {
    JSON: JSON,
    "application/merge-patch+json": JSON,
    MSGPACK: MSGPACK,
    "application/x-msgpack": MSGPACK,
}
_CHARSETS = {"utf-8", "utf8", "us-ascii"}
_ENCODINGS = {"gzip", "deflate", "identity"}
GZIP_MEMBERS_MAX = 16  # per body, because each gzip member copies the remaining input

Body = TypeVar("Body")
Encoded: TypeAlias = bytes | msgspec.Raw


class Decoder(Generic[Body]):
    """Decodes one type of body from JSON and from msgpack."""

    def __init__(self, body: type[Body]) -> None:
        self._body = body
        self._json: Callable[[Encoded], Body] = msgspec.json.Decoder(body).decode
        self._msgpack: Callable[[Encoded], Body] = msgspec.msgpack.Decoder(body).decode

    def parse(self, data: Encoded, media: str) -> Body:
        """Decode a body, raising the decoder's own errors. Pass those to `refuse`."""
        return self._json(data) if media is JSON else self._msgpack(data)

    def decode(self, data: Encoded, media: str) -> Body:
        """Decode a body, or raise an API error that names the invalid field."""
        try:
            return self._json(data) if media is JSON else self._msgpack(data)
        except (msgspec.DecodeError, RecursionError, UnicodeDecodeError) as error:
            refuse(error, self._body)


decoder_of: Callable[[Any], Decoder[Any]] = cache(Decoder)
"""The decoder of a type of body, made when it is first needed."""


def media_of(request: web.BaseRequest) -> str:
    """Whether a body is JSON or msgpack, by its Content-Type.

    Any other or missing type is rejected: a cross-site page can make a browser send forms and plain
    text to a loopback address, but not these types.

    Raises:
        UnsupportedMedia: the type, charset or Content-Encoding is not supported.
    """
    headers = request.headers
    if "Content-Encoding" in headers and headers["Content-Encoding"].lower() not in _ENCODINGS:
        raise UnsupportedMedia(
            f"Content-Encoding: {headers['Content-Encoding'][:40]!r} is not supported",
            hint="send the body uncompressed, or use gzip or deflate",
        )
    given = headers.get("Content-Type", "")
    if given == JSON:
        return JSON
    name, _, parameters = given.partition(";")
    media = _MEDIA.get(name.strip().lower())
    if media is None:
        raise UnsupportedMedia(
            f"Content-Type: expected {JSON} or {MSGPACK}, got {given[:80]!r}",
            hint=f"send the header 'Content-Type: {JSON}'",
        )
    key, _, charset = parameters.partition("=")
    if key.strip().lower() == "charset" and charset.strip(' "').lower() not in _CHARSETS:
        raise UnsupportedMedia(f"Content-Type: unsupported charset {charset[:40]!r}; use UTF-8")
    return media


async def read_body(request: web.BaseRequest, bytes_max: int, hold: Callable[[int], None]) -> bytes:
    """Read a request's whole body, and decompress it.

    Args:
        hold: reserves a quota for the bytes beyond BODY_FREE_BYTES so far, if there are any.

    Raises:
        TooLarge: over `bytes_max`, before or after decompression; the excess is not buffered.
        Malformed: the body is truncated, timed out, or cannot be decompressed.
        Unavailable: (`busy`) the quota for buffered bodies is exhausted.
    """
    if (request.content_length or 0) > bytes_max:
        raise TooLarge(f"body: {request.content_length} bytes exceed the limit of {bytes_max}")
    content = request.content
    try:
        if content.is_eof():  # the usual case: the whole body has arrived
            data = content.read_nowait()
            _admit(len(data), bytes_max, hold)
        else:
            async with asyncio.timeout(BODY_TIME_S):
                data = await _received(content, bytes_max, hold)
    except TimeoutError:
        raise Malformed(f"body: not received within {BODY_TIME_S:g} s") from None
    except (ClientPayloadError, web.RequestPayloadError, HttpProcessingError, OSError) as error:
        raise Malformed(f"body: truncated or corrupt: {error}") from error
    if "Content-Encoding" in request.headers:
        data = _unpacked(data, request.headers["Content-Encoding"].lower(), bytes_max)
        _admit(len(data), bytes_max, hold)
    return data


def without_bom(data: bytes) -> bytes:
    """Return a JSON body as plain UTF-8. One posted from a file may have a BOM or be UTF-16."""
    if data[:1].isascii():
        return data
    try:
        return decode_text(data, "body").encode()
    except TextFileError as error:
        raise Malformed(str(error)) from None


def _unpacked(data: bytes, encoding: str, bytes_max: int) -> bytes:
    """Decompress a body up to a limit; gzip may have several members (RFC 1952), each complete."""
    if encoding not in ("gzip", "deflate"):
        return data
    wbits = 31  # gzip
    if encoding == "deflate":  # some clients leave out the header that RFC 9110 asks for
        wbits = -15 if data and data[0] & 15 != 8 else 15
    parts: list[bytes] = []
    left = bytes_max
    while data or not parts:
        unpacker = zlib.decompressobj(wbits)
        try:
            parts.append(unpacker.decompress(data, left + 1))
        except zlib.error as error:
            raise Malformed(f"body: invalid {encoding} data: {error}") from None
        left -= len(parts[-1])
        if left < 0:
            raise TooLarge(f"body: exceeds the limit of {bytes_max} bytes after decompression")
        if not unpacker.eof:
            raise Malformed(f"body: truncated {encoding} stream")
        data = unpacker.unused_data
        if data and (encoding == "deflate" or len(parts) == GZIP_MEMBERS_MAX):
            raise Malformed(f"body: unexpected data after the end of the {encoding} stream")
    return parts[0] if len(parts) == 1 else b"".join(parts)


async def _received(content: StreamReader, bytes_max: int, hold: Callable[[int], None]) -> bytes:
    chunks: list[bytes] = []
    size = 0
    while not content.at_eof():
        chunk = await content.readany()
        size += len(chunk)
        _admit(size, bytes_max, hold)
        chunks.append(chunk)
    return b"".join(chunks)


def _admit(size: int, bytes_max: int, hold: Callable[[int], None]) -> None:
    if size > bytes_max:
        raise TooLarge(f"body: exceeds the limit of {bytes_max} bytes")
    if size > BODY_FREE_BYTES:
        hold(size - BODY_FREE_BYTES)


def prefers(accept: str, media: str) -> bool:
    """Whether an Accept header names `media`, with no unweighted JSON before it.

    Generated clients list every media type of a route, but decode only JSON.
    """
    before, found, _ = accept.partition(media)
    return bool(found) and "application/json," not in before


def answer_media(request: web.BaseRequest) -> str:
    """The response's media type: from Accept, or else that of the request body."""
    headers = request.headers
    accept = headers.get("Accept", "*/*")
    if prefers(accept, "msgpack"):
        return MSGPACK
    if accept == "*/*" and "msgpack" in headers.get("Content-Type", ""):
        return MSGPACK
    return JSON


_to_json = msgspec.json.Encoder().encode
_to_msgpack = msgspec.msgpack.Encoder().encode


def encode(answer: Any, media: str) -> bytes:
    """Encode a response body."""
    return _to_json(answer) if media is JSON else _to_msgpack(answer)


def answer_to(
    request: web.BaseRequest,
    answer: object,
    status: int = 200,
    headers: Mapping[str, str] | None = None,
) -> Response:
    """Encode a result as a response in the negotiated media type."""
    media = answer_media(request)
    return Response(encode(answer, media), media, status, headers)


def tags_in(header: str) -> frozenset[str]:
    """The ETags of an If-Match or If-None-Match header, without quotes and `W/`."""
    return frozenset(each.strip().removeprefix("W/").strip('"') for each in header.split(","))


def header_tags(request: web.BaseRequest, name: str) -> frozenset[str] | None:
    """Return the ETags of a conditional header, or None if the request does not have it."""
    header = request.headers.get(name)
    return None if header is None else tags_in(header)


def not_modified(request: web.BaseRequest, tag: str) -> bool:
    """Whether the request's If-None-Match header matches an ETag."""
    tags = request.headers.get("If-None-Match")
    return tags is not None and not tags_in(tags).isdisjoint({"*", *tags_in(tag)})
