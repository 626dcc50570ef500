"""Canonical msgpack of JSON values: equal values have equal bytes in every region."""

from __future__ import annotations

from collections.abc import Callable
from math import isfinite
from typing import Any

import msgpack
import msgspec

from agent.errors import Malformed, TooLarge
from agent.limits import DATA_RAW_BYTES_MAX

NESTING_MAX = 32  # levels of nested containers; far below Python's recursion limit


class Undecoded(msgspec.Struct, frozen=True, gc=False):
    """A value as a client sent it.

    `pack` decodes it, once its length is known to be allowed: a list takes 20 times the memory of
    its JSON.
    """

    raw: msgspec.Raw
    decode: Callable[[msgspec.Raw], Any]

    def value(self, field: str) -> Any:
        """The decoded value.

        Raises:
            TooLarge: over DATA_RAW_BYTES_MAX.
            Malformed: it can't be decoded.
        """
        size = len(memoryview(self.raw))
        if size > DATA_RAW_BYTES_MAX:
            raise TooLarge(f"{size} bytes as sent, at most {DATA_RAW_BYTES_MAX}", field=field)
        try:
            return self.decode(self.raw)
        except (msgspec.DecodeError, RecursionError, UnicodeDecodeError) as error:
            raise Malformed(f"{error}", field=field) from None


def undecoded(raw: msgspec.Raw, decode: Callable[[msgspec.Raw], Any]) -> Undecoded | None:
    """Wrap a request's value for later decoding; None if it is null."""
    if len(memoryview(raw)) <= len("null") and decode(raw) is None:
        return None
    return Undecoded(raw, decode)


def _sorted(value: Any, field: str, depth: int) -> Any:
    """The value with the keys of every object sorted."""
    if depth > NESTING_MAX:
        raise Malformed(f"nested deeper than {NESTING_MAX}", field=field)
    if isinstance(value, dict):
        if not all(isinstance(name, str) for name in value):
            raise Malformed("object keys must be strings", field=field)
        return {name: _sorted(value[name], field, depth + 1) for name in sorted(value)}
    if isinstance(value, list | tuple):
        return [_sorted(item, field, depth + 1) for item in value]
    # MessagePack has values that JSON lacks: binary data, timestamps and infinity.
    plain = value is None or isinstance(value, str | int | float)
    if not plain or (isinstance(value, float) and not isfinite(value)):
        raise Malformed("contains a value that JSON cannot represent", field=field)
    return value


def pack(value: Any, field: str, bytes_max: int) -> bytes:
    """The canonical bytes of a JSON value, decoded or `Undecoded`; `b""` for None.

    Raises:
        Malformed: not a JSON value, an integer outside 64 bits, or nesting deeper than NESTING_MAX.
        TooLarge: more than `bytes_max` bytes.
    """
    if value is None:
        return b""
    if type(value) is Undecoded:
        value = value.value(field)
    try:
        packed: bytes = msgpack.packb(_sorted(value, field, 0))
    except (OverflowError, ValueError) as error:
        raise Malformed(f"cannot be encoded: {error}", field=field) from error
    if len(packed) > bytes_max:
        raise TooLarge(f"{len(packed)} bytes packed, at most {bytes_max}", field=field)
    return packed


def unpack(body: bytes) -> Any:
    """Decode a body; None if it is empty or cannot be decoded.

    A newer agent may have written it. An unreadable body is therefore reported as absent, and its
    cell is still stored and forwarded.
    """
    if not body:
        return None
    try:
        return msgpack.unpackb(body, strict_map_key=False)
    except (ValueError, TypeError, msgpack.UnpackException, RecursionError):
        return None
