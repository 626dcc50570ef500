"""Decodes top pages. Their rows often repeat, because agents cache a page for a second."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple, TypeVar

import msgspec

from tallyring.answers import Page, RankedEntry, answer

RECENT_MAX = 64  # pages whose rows are remembered
RECENT_BYTES_MAX = 2**15  # of one page's rows

Key = TypeVar("Key")
Value = TypeVar("Value")

_split = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode


class EncodedPage(NamedTuple):
    """A page's rows in JSON, and its other fields. It must not be modified."""

    fields: dict[str, Any]
    rows: bytes


def split_page(content: bytes) -> EncodedPage:
    """Parse a response, except for its rows."""
    fields = _split(content)
    rows = bytes(fields.pop("entries", b"null"))
    return EncodedPage({name: msgspec.json.decode(raw) for name, raw in fields.items()}, rows)


class PageDecoder:
    """The Pages that it returns share only immutable objects."""

    def __init__(self) -> None:
        self._recent: dict[bytes, Sequence[RankedEntry]] = {}

    def decode(self, page: EncodedPage, age_s: float = 0.0) -> Page:
        """`age_s` is the time since the response, which is added to `max_lag_ms`."""
        fields = {**page.fields, "entries": []}
        if fields["max_lag_ms"] is not None:
            fields["max_lag_ms"] += int(age_s * 1000)
        result = answer(Page, fields)
        object.__setattr__(result, "entries", self._rows(page.rows))
        return result

    def _rows(self, encoded: bytes) -> list[RankedEntry]:
        if recent := self._recent.get(encoded):
            return [*recent]
        rows = [answer(RankedEntry, row) for row in msgspec.json.decode(encoded)]
        if len(encoded) <= RECENT_BYTES_MAX and _are_immutable(rows):
            store(self._recent, encoded, tuple(rows), RECENT_MAX)
        return rows


def _are_immutable(rows: Sequence[RankedEntry]) -> bool:
    types = {type(row.score) for row in rows} | {type(row.data) for row in rows}
    types |= {type(row.profile.data) for row in rows if row.profile}
    return types.isdisjoint((dict, list))


def store(cache: dict[Key, Value], key: Key, value: Value, size_max: int) -> None:
    """Add an item, and drop the oldest tenth if there are too many. This is thread-safe."""
    cache.pop(key, None)
    cache[key] = value
    if len(cache) > size_max:
        for oldest in [*cache][: size_max // 10]:
            cache.pop(oldest, None)
