"""A member as Redis should have it."""

from __future__ import annotations

import msgspec


class Projected(msgspec.Struct, gc=False):
    """A member of one window.

    composite: its score in the sorted set, or None if it is not in the set.
    score, reached_ms, data: its exact standing.
    groups: the groups to write, by slot; empty bytes mean no group.
    keeps_score: only its groups changed, so ignore `composite` and the standing.
    """

    space: bytes
    member: bytes
    composite: bytes | None
    score: int
    reached_ms: int = 0
    data: bytes = b""
    groups: dict[bytes, bytes] | None = None
    keeps_score: bool = False
