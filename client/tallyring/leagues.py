"""Response types for the tiers of leagues. Field names match the HTTP API."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime
from typing import Literal

from tallyring.answers import Written


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberTier:
    """A member's tier in a league.

    since: the end of the window that decided it, or the start of the one in which it was set.
    pending: an earlier window is not certified or applied yet, and may still change it.
    inherited: it comes from a guest that was merged into the member.
    """

    member: str
    tier: str
    source: Literal["result", "administrator", "default"]
    since: datetime | None
    pending: bool
    inherited: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class TierWritten(Written):
    """The result of setting a tier. Pass it as `after` like any other write."""

    tier: str
    changed: bool
