"""Names and encodes the archive's objects.

    _archive/RING/BOARD/HOUR/AGENT.SEQUENCE.K-of-N.RANDOM.jsonl.zst

No ring can be named `_archive`, so listing backups never lists these. An object is named after its
segment of the spool, so a repeated upload replaces it with the same content.

All boards of a family share one BOARD, such as `track._FAMILY`. Its `*` is replaced, because
shells and query engines would read that as a pattern.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from datetime import datetime
from typing import Any

import msgspec
import zstandard

from agent.backups.bucket import Bucket
from agent.crdt.space import DEFINED_NAME
from agent.entry import Score, rfc3339
from agent.errors import StoreError
from agent.pairs import WILDCARD
from agent.shards import shard_of

HOUR_MS = 3_600_000
_FAMILY_SUFFIX = "_FAMILY"
_HOUR = re.compile(r"\d{4}-\d\d-\d\dT\d\d")
_KEY = re.compile(r".+\.(\d+)-of-([1-9]\d*)\.[0-9a-f]{16}\.jsonl\.zst")


class Result(msgspec.Struct, gc=False):
    """One line of an object; docs/reference/files.md describes the fields."""

    accepted_at: str
    board: str
    member: str
    add: Score | None
    score: Score | None
    actor: str | None
    present: bool | None
    at: str | None
    key: str | None
    data: Any
    groups: dict[str, str | None] | None
    counted_at: str | None
    region: str
    agent: str
    token: str | None


def ring_folder(ring: str) -> str:
    """The folder with a ring's whole archive."""
    return f"_archive/{ring}"


def board_folder(ring: str, board: str) -> str:
    """The folder of a board or a family."""
    return f"{ring_folder(ring)}/{board.replace(WILDCARD, _FAMILY_SUFFIX)}"


def archived_boards(bucket: Bucket, ring: str) -> list[str]:
    """The boards and families that have a folder."""
    names = (name.replace(_FAMILY_SUFFIX, WILDCARD) for name in bucket.folders(ring_folder(ring)))
    return [*filter(DEFINED_NAME.fullmatch, names)]


def object_key(ring: str, board: str, hour_ms: int, agent: str, segment: str) -> str:
    """The key for a segment's results of one board and hour."""
    return f"{board_folder(ring, board)}/{hour_name(hour_ms)}/{agent}.{segment}.jsonl.zst"


def pack(results: Sequence[Result]) -> bytes:
    """The content of an object."""
    lines = msgspec.json.Encoder().encode_lines(results)
    return zstandard.ZstdCompressor(write_checksum=True).compress(lines)


def hour_folders(bucket: Bucket, ring: str, board: str) -> Iterator[tuple[int, str]]:
    """The start and the folder of each hour with results, oldest first."""
    folder = board_folder(ring, board)
    for name in bucket.folders(folder):
        if (hour_ms := hour_of(name)) is not None:
            yield hour_ms, f"{folder}/{name}"


def hour_name(hour_ms: int) -> str:
    """An hour as keys name it, such as 2026-11-30T14."""
    return rfc3339(hour_ms)[:13]


def hour_of(name: str) -> int | None:
    """The start of a named hour; None for any other name."""
    if _HOUR.fullmatch(name):
        with suppress(ValueError):
            return int(datetime.fromisoformat(f"{name}:00Z").timestamp()) * 1_000
    return None


def is_object(key: str) -> bool:
    """Whether an agent wrote this key. An hour's folder may contain other files too."""
    return _KEY.fullmatch(key) is not None


def may_contain(key: str, member: str) -> bool:
    """Whether an object is from the shard that had a member at the time."""
    match = _KEY.fullmatch(key)
    return match is not None and shard_of(member.encode(), int(match[2])) == int(match[1])


def read_member(bucket: Bucket, key: str, member: str) -> list[Result]:
    """A member's results in one object. Raises StoreError."""
    name = msgspec.json.encode(member)
    try:
        lines = zstandard.decompress(b"".join(bucket.read(key))).splitlines()
        results = [msgspec.json.decode(line, type=Result) for line in lines if name in line]
    except (zstandard.ZstdError, ValueError) as error:
        raise StoreError(f"{bucket.url}: {key} is corrupt: {error}") from None
    return [result for result in results if result.member == member]
