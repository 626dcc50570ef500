"""The text of opaque paging cursors: their fields as MessagePack, in URL-safe base64."""

from __future__ import annotations

from base64 import urlsafe_b64decode, urlsafe_b64encode
from typing import TypeVar

import msgspec

from agent.errors import Malformed

Fields = TypeVar("Fields")


def encode_cursor(fields: object) -> str:
    """The text of a cursor. Its padding may be removed."""
    return urlsafe_b64encode(msgspec.msgpack.encode(fields)).decode()


def decode_cursor(text: str, kind: type[Fields]) -> Fields:
    """The fields of a cursor. Raises Malformed unless they have the type `kind`."""
    try:
        return msgspec.msgpack.decode(urlsafe_b64decode(text + "=="), type=kind)
    except ValueError:
        hint = "pass `next` or `previous` from a page unchanged"
        raise Malformed(f"{text[:40]!r} is not a valid cursor", field="cursor", hint=hint) from None
