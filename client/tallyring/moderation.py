"""Response types for explanations, outliers, bans and erasures. Field names match the HTTP API."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any

from tallyring.answers import Profile, Value, Written
from tallyring.merges import MergeStatus


@dataclass(frozen=True, slots=True, kw_only=True)
class ScorePart:
    """A contribution to a score: one writer's entries, a correction or an import."""

    kind: str
    region: str | None
    agent: str | None
    amount: Value | None
    at: datetime | None
    name: str | None = None
    reason: str | None = None
    by: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class RegionShare:
    """What one region contributes to a score. `region` is None for a merge, or if unknown."""

    region: str | None
    amount: Value


@dataclass(frozen=True, slots=True, kw_only=True)
class CountedKey:
    """An accepted idempotency key. `taken_out`: another region counted it first."""

    key: str
    at: datetime
    region: str | None
    agent: str | None
    amount: Value
    taken_out: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class ActiveBan:
    """A ban that hides a member. `board` is None for a global ban."""

    board: str | None
    since: datetime
    until: datetime | None
    reason: str
    by: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Disqualification:
    """Why a member is removed from one window. `by` is "until" if its ban has expired."""

    since: datetime
    reason: str
    by: str


@dataclass(frozen=True, slots=True, kw_only=True)
class ListedDisqualification(Disqualification):
    """A disqualification, with its member and window."""

    member: str
    board: str
    window: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Explanation:
    """A breakdown of a member's score.

    why: the reason that it is not ranked, if that is known.
    sums: the total of the parts of each kind.
    by_region: shares that add up to the score; empty if the rule has none, such as `mean`.
    more: how many items were omitted from `parts` and `keys`.
    open_at: the agents that may still accept entries for the window.
    """

    board: str
    window: str
    member: str
    rule: str
    ranked: bool
    why: str | None
    score: Value | None
    reached_at: datetime | None
    parts: Sequence[ScorePart]
    sums: Mapping[str, Value]
    keys: Sequence[CountedKey]
    more: Mapping[str, int]
    bans: Sequence[ActiveBan]
    open_at: Sequence[str]
    disqualification: Disqualification | None = None
    by_region: Sequence[RegionShare] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Outlier:
    """A flagged member. `beyond` is its distance from the better quartile, in spreads."""

    rank: int
    member: str
    score: Value
    beyond: float
    reached_at: datetime | None = None
    clamped: bool = False
    banned: bool = False
    profile: Profile | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Outliers:
    """An iterable page of outliers. `flagged` counts all pages; `rule` has the statistics used."""

    board: str
    window: str
    entries: Sequence[Outlier]
    offset: int
    flagged: int
    rule: Mapping[str, Any]
    includes_after: bool = True

    def __iter__(self) -> Iterator[Outlier]:
        return iter(self.entries)


@dataclass(frozen=True, slots=True, kw_only=True)
class Jump:
    """A member whose score is `percent` better than its earlier `best`, or that is `new`."""

    rank: int
    member: str
    score: Value
    new: bool
    best: Value | None
    best_window: str | None
    percent: int | None
    banned: bool = False
    profile: Profile | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Jumps:
    """An iterable page of jumps and new members. It is empty if there is no `history`."""

    board: str
    window: str
    version: int | None
    history: Sequence[str]
    percent: int
    reviewed: int
    members: int
    flagged: int
    total: int
    offset: int
    entries: Sequence[Jump]
    includes_after: bool = True

    def __iter__(self) -> Iterator[Jump]:
        return iter(self.entries)


@dataclass(frozen=True, slots=True, kw_only=True)
class BanChange:
    """An event in a ban's history. `by` is the name of the token that set or lifted the ban."""

    banned: bool
    at: datetime
    until: datetime | None
    reason: str
    by: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Ban:
    """A member's ban on `board`, or its global ban if that is None.

    hidden: this ban or a global one hides the member.
    history: the retained changes, newest first.
    """

    member: str
    board: str | None
    banned: bool
    hidden: bool
    until: datetime | None
    reason: str | None
    history: Sequence[BanChange]


@dataclass(frozen=True, slots=True, kw_only=True)
class BanWritten(Written):
    """The result of setting or lifting a ban. Pass it as `after` like any other write.

    hidden: this ban or a global one hides the member.
    scored: after `ban`, whether the member has any data there. False suggests a misspelled name.
    merged: after `ban` or `disqualify`, set if the player has another ID that needs the same.
    """

    changed: bool
    hidden: bool
    scored: bool | None = None
    merged: MergeStatus | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Disqualified(BanWritten):
    """The result of `disqualify` or `reinstate`. If `certified`, the window needs a revision."""

    window: str
    certified: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class Confirmation:
    """An agent's confirmation of an erasure. `confirmed_at` is None while it is pending."""

    agent: str
    region: str | None
    confirmed_at: datetime | None


@dataclass(frozen=True, slots=True, kw_only=True)
class Erasure:
    """An erasure receipt.

    complete: every agent has confirmed it.
    purged: the name is in no file of any agent, other than backups, the archive and its spool.
    purge_due_at: when `purged` is expected at the latest; None once it is true.
    backed_up: a restore would repeat the erasure; None without scheduled backups.
    changed: this call erased the member; False if it was already erased, as after a retry.
    merged: set if this call erased a member whose player has another ID. Erase that too.
    kept_counter: the name of the counter with the same ID, which an erasure leaves alone.
    """

    member: str
    erased_at: datetime
    complete: bool
    confirmations: Sequence[Confirmation]
    purged: bool = False
    purge_due_at: datetime | None = None
    backed_up: bool | None = None
    changed: bool = False
    merged: MergeStatus | None = None
    kept_counter: str | None = None
