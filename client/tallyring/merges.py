"""Response types for the merge of two members. Field names match the HTTP API."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Literal, TypeAlias

from tallyring.answers import Value, Written

MergeStatus: TypeAlias = Literal["out", "in", "both", "unknown"]
"""`out`: the member was merged into another. `in`: another was merged into it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MovedScore:
    """A window in which a merged member's `amount` took the other from `previous` to `score`.

    sliding: the sliding windows that are computed from it.
    """

    board: str
    window: str
    amount: Value | None
    previous: Value | None
    score: Value | None
    sliding: Sequence[str]


@dataclass(frozen=True, slots=True, kw_only=True)
class SkippedScore:
    """A window whose score did not move. `reason` is a stable code, such as `closed`.

    sliding: the sliding windows in which that score has moved nevertheless.
    """

    board: str
    window: str
    reason: str
    detail: str
    sliding: Sequence[str] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class UnsearchedBoard:
    """A board on which a merged member's likes, visits or trend score stay, if it has any."""

    board: str
    detail: str


@dataclass(frozen=True, slots=True, kw_only=True)
class MergedTier:
    """The `tier` of the remaining member in a league that the merged one has played in.

    copied: whether this call gave it the merged member's tier.
    pending: a closed window's result may still change that tier, so repeat the merge later.
    """

    board: str
    grouping: str
    tier: str
    copied: bool
    pending: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class Merged(Written):
    """The result of a merge. Pass it as `after` like any other write.

    changed: False if nothing was left to move, as after a retry.
    """

    into: str
    dry_run: bool
    changed: bool
    moved: Sequence[MovedScore]
    skipped: Sequence[SkippedScore]
    profile_copied: bool
    tiers: Sequence[MergedTier] = ()
    unsearched: Sequence[UnsearchedBoard] = ()
