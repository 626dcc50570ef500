"""Decodes what ranks.lua reports about one shard's sorted set: watermark, meta and size.

Watermark and meta arrive as packed strings. They change far less often than they are read, so each
distinct string is parsed once.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from functools import lru_cache
from typing import NamedTuple

import msgpack
import msgspec

from agent.boards.catalog import BoardWindow
from agent.boards.score_encoding import ScoreEncoding
from agent.errors import Unavailable
from agent.ranks.keys import META_FIELDS, Watermark, as_of_in, encoding_in, fits

NO_STAMP = (False,) * 4
_decode_as_of = msgspec.json.Decoder(dict[str, int | None]).decode


class Progress(NamedTuple):
    """How far a shard was projected. `log` is (agent, log ID), or None if unknown."""

    log: tuple[str, int] | None
    lsn: int

    @classmethod
    def of(cls, watermark: Watermark) -> Progress:
        """The progress that a watermark records."""
        return cls((watermark.claim.agent, watermark.claim.log), watermark.lsn)

    def is_behind(self, other: Progress | None) -> bool:
        """Whether `other` is further along the same log."""
        return other is not None and self.lsn < other.lsn and other.log in (None, self.log)


class ShardSet(msgspec.Struct):
    """One shard's sorted set: its size, what it includes, and how its scores are stored.

    populated: whether the meta says that the set has members; None if it does not say.
    is_outdated: the meta describes another definition of the window.
    stamp: the watermark's `batch` and lease, and the set's `b` and size. While the first two are
        unchanged and the keys exist, ranks.lua does not report the shard again. The lease
        distinguishes equal batches from before and after a failover.
    """

    size: int
    progress: Progress
    lease_until_ms: int
    as_of: Mapping[str, int | None]
    encoding: ScoreEncoding
    has_meta: bool = False
    populated: bool | None = None
    is_outdated: bool = False
    stamp: tuple[object, ...] = NO_STAMP


def shard_set_in(
    board_window: BoardWindow,
    owner: tuple[str, str],
    watermark: bytes,
    packed_meta: bytes,
    size: int,
) -> ShardSet:
    """Decode one shard's part of a reply. `owner` is the expected (ring, region).

    Raises:
        Unavailable: (`rebuilding`) the watermark is missing, corrupt or another owner's.
    """
    claimed, progress, lease_until_ms, as_of, batch = _parse_watermark(watermark)
    if claimed != owner:
        raise rebuilding(f"Redis belongs to ring {claimed[0]!r}, region {claimed[1]!r}")
    meta = _parse_meta(packed_meta)
    if meta is None:
        return ShardSet(size, progress, lease_until_ms, as_of, board_window.encoding)
    encoding = meta.encoding_for(board_window)
    return ShardSet(
        size,
        progress,
        lease_until_ms,
        as_of if meta.as_of is None else meta.as_of,
        encoding or board_window.encoding,
        has_meta=True,
        populated=meta.populated,
        is_outdated=encoding is None,
        stamp=(batch, str(lease_until_ms), encoding.b, size) if encoding and size else NO_STAMP,
    )


def rebuilding(detail: str) -> Unavailable:
    """The error for ranks that Redis does not have in a usable state."""
    return Unavailable(
        "rebuilding",
        detail,
        hint="writes are still accepted; retry shortly, or see GET /v1/ring for progress",
    )


@lru_cache(256)
def _parse_watermark(
    packed: bytes,
) -> tuple[tuple[str, str], Progress, int, Mapping[str, int | None], str]:
    fields = msgpack.unpackb(packed, raw=True)
    if not all(fields):
        raise rebuilding("ranks are being rebuilt")
    try:
        ring, region, agent, log, lsn, as_of, lease_until_ms, batch = map(bytes.decode, fields)
        progress = Progress((agent, int(log)), int(lsn))
        return (ring, region), progress, int(lease_until_ms), _decode_as_of(as_of), batch
    except ValueError:
        raise rebuilding("the watermark in Redis is corrupt") from None


@dataclass(slots=True)
class _Meta:
    """A window's meta. Only a computed window that lags has its own `as_of`."""

    fields: Mapping[str, str]
    as_of: Mapping[str, int | None] | None
    populated: bool | None
    _checked: BoardWindow | None = None
    _encoding: ScoreEncoding | None = None

    def encoding_for(self, board_window: BoardWindow) -> ScoreEncoding | None:
        """The set's encoding; None if the meta does not describe this window."""
        if board_window is not self._checked:
            self._encoding = encoding_in(self.fields) if fits(self.fields, board_window) else None
            self._checked = board_window
        return self._encoding


@lru_cache(1_024)
def _parse_meta(packed: bytes) -> _Meta | None:
    texts = [each and each.decode(errors="replace") for each in msgpack.unpackb(packed, raw=True)]
    if not any(texts):
        return None
    *values, as_of, populated = texts
    fields = {name: value for name, value in zip(META_FIELDS, values, strict=True) if value}
    return _Meta(
        fields, as_of_in(as_of) if as_of else None, populated == "1" if populated else None
    )
