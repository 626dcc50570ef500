"""A member as Redis should have it."""

from __future__ import annotations

import msgspec


class Projected(msgspec.Struct, gc=False):
    """A member of one window.

    composite: its score in the sorted set; None: it is not in the set.
    score, reached_ms, data: its exact standing.
    groups: its groups by slot, as far as they are to be written; empty bytes mean no group.
    keeps_score: only its groups changed, so `composite` and the standing mean nothing.
    """

    space: bytes
    member: bytes
    composite: bytes | None
    score: int
    reached_ms: int = 0
    data: bytes = b""
    groups: dict[bytes, bytes] | None = None
    keeps_score: bool = False
