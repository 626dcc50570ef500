"""A member as Redis should have it."""

from __future__ import annotations

import msgspec


class Projected(msgspec.Struct, gc=False):
    """A member of one window.

    composite: its score in the sorted set; None: it is not in the set.
    groups: its groups by slot, as far as they are to be written; empty bytes mean no group.
    keeps_score: only its groups changed, so `composite` and `score` mean nothing.
    """

    space: bytes
    member: bytes
    composite: bytes | None
    score: int
    groups: dict[bytes, bytes] | None = None
    keeps_score: bool = False
