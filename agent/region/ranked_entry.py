"""A row of a page, or a neighbor in the response to a rank read or a write."""

from __future__ import annotations

from typing import Any

import msgspec
from msgspec import UNSET, UnsetType

from agent.boards.tiers import Move
from agent.crdt.profile import Profile
from agent.entry import Score


class RankedEntry(msgspec.Struct):
    """A member and its 1-based rank.

    `reached_at` is null if the time is unknown. On boards that count actors or trends, `rounded`
    abbreviates the score for display (12K). `clamped` is present if the score is at the limit of
    what Redis can store and the true score, which may lie beyond it, is unavailable.
    `band` is present if the board, or the grouping that was read, has bands. In a league, `tier`
    is present, and `move` is what would happen if the window ended now.
    `compared_rank` is its rank in the `compared` window, or null if it had none.
    """

    rank: int
    member: str
    score: Score
    reached_at: str | None
    data: Any = None
    rounded: str | UnsetType = UNSET
    clamped: bool | UnsetType = UNSET
    band: str | UnsetType | None = UNSET
    profile: Profile | UnsetType | None = UNSET
    tier: str | UnsetType = UNSET
    move: Move | UnsetType | None = UNSET
    compared_rank: int | UnsetType | None = UNSET
