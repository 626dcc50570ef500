"""Response types for certified final standings. Field names match the HTTP API."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any

from tallyring.answers import Move, Profile, RankedEntry, Value, answer
from tallyring.errors import refusal
from tallyring.merges import MergeStatus


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupPlace:
    """A member's certified place in one group. `group` is NAME:VALUE, such as `country:DE`.

    vacant_seats: the members of its division that have no row. They count as having finished last.
    band_total: the total from which `band` is taken, if a revision has shrunk the group.
    """

    group: str
    rank: int
    total: int
    band: str | None = None
    tier: str | None = None
    move: Move | None = None
    vacant_seats: int = 0
    band_total: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class FinalEntry:
    """A certified row.

    member: None if it was erased.
    banned: it is banned or disqualified now; the row does not change.
    rank_uncertain: an older version's erasure in its tie may have worsened its rank and band.
    groups: its place in each of its groups, by grouping.
    merged: with `merges=True`, set if the member took part in a merge.
    """

    rank: int
    member: str | None
    score: Value
    reached_at: datetime | None = None
    band: str | None = None
    banned: bool = False
    rank_uncertain: bool = False
    profile: Profile | None = None
    groups: Mapping[str, GroupPlace] = field(default_factory=dict)
    tier: str | None = None
    move: Move | None = None
    merged: MergeStatus | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class FinalVersion:
    """One certified version of a window's final standings.

    conflict: its certificates contradict each other. Wait for a revision before paying.
    """

    board: str
    generation: int
    window: str
    version: int
    hash: str
    conflict: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class FinalRank(FinalVersion):
    """A member's certified result. `rank`, `total` and `band` refer to `group` if that is set.

    held: the window waits for its review, so no prize can be claimed yet.
    """

    member: str
    rank: int
    total: int
    score: Value
    reached_at: datetime | None = None
    band: str | None = None
    banned: bool = False
    rank_uncertain: bool = False
    profile: Profile | None = None
    group: str | None = None
    groups: Mapping[str, GroupPlace] = field(default_factory=dict)
    tier: str | None = None
    move: Move | None = None
    held: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class FinalPage(FinalVersion):
    """An iterable page of certified rows, best first, overall or of `group`. See also `Review`."""

    entries: Sequence[FinalEntry]
    offset: int
    total: int
    group: str | None = None
    held: bool = False
    release_at: datetime | None = None
    needs_revision: bool = False

    def __iter__(self) -> Iterator[FinalEntry]:
        return iter(self.entries)


@dataclass(frozen=True, slots=True, kw_only=True)
class Final(FinalVersion):
    """An item of the feed. `id` is equal in every region; `current` is False once it is revised.

    Reading the rows of a `deleted` item raises FinalDeleted.
    """

    id: str
    current: bool
    mode: str
    members: int
    certified_at: datetime
    revision: bool = False
    deleted: bool = False

    def checked(self, page: FinalPage) -> FinalPage:
        """Return a page if it belongs to these standings, or raise FinalChanged."""
        if page.hash == self.hash and (self.conflict or not page.conflict):
            return page
        detail = f"{self.window} of board {self.board!r} has changed since the feed listed it"
        raise refusal({"code": "final_changed", "detail": detail, "definite": True}, 412)


@dataclass(frozen=True, slots=True, kw_only=True)
class Finals:
    """An iterable page of the feed. Store `next` after processing it, and pass it as `cursor`."""

    finals: Sequence[Final]
    next: str

    def __iter__(self) -> Iterator[Final]:
        return iter(self.finals)


@dataclass(frozen=True, slots=True, kw_only=True)
class Review:
    """The review of a certified window, whose current standings have `version` and `hash`.

    held: the feed omits it. release_at: when it is released without an approval.
    needs_revision: a disqualified member still has a row, or a held window's prizes would change.
    blocked_by: why it cannot be released now. waits_for: the agents that `release_at` waits for.
    overdue: it is held beyond its `keep`.
    """

    board: str
    generation: int
    window: str
    version: int
    hash: str
    held: bool
    release_at: datetime | None
    needs_revision: bool
    blocked_by: str | None = None
    waits_for: list[str] = field(default_factory=list)
    overdue: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class LateEntry:
    """A member whose live score or groups differ from the certified ones.

    final_groups, live_groups: its value in each grouping; set only if they differ.
    """

    member: str
    final_score: Value | None
    live_score: Value | None
    reached_at: datetime | None = None
    final_groups: Mapping[str, str] | None = None
    live_groups: Mapping[str, str] | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class LateChanges:
    """Changes since certification. `late` and `banned` count all pages of the two lists.

    shown_max: how many items of each list can be read.
    """

    board: str
    generation: int
    window: str
    version: int
    hash: str
    late: int
    entries: Sequence[LateEntry]
    banned: int
    banned_entries: Sequence[RankedEntry]
    offset: int
    shown_max: int


@dataclass(frozen=True, slots=True, kw_only=True)
class RevisedResult:
    """A member's result in the current version, or in a revision."""

    rank: int
    score: Value
    band: str | None
    groups: Mapping[str, GroupPlace]


@dataclass(frozen=True, slots=True, kw_only=True)
class RevisedMember:
    """A member that "enters" or "leaves", or whose score, band, group or move "changes".

    banned_until: the end of the temporary ban because of which it leaves.
    """

    member: str
    change: str
    before: RevisedResult | None
    after: RevisedResult | None
    banned_until: datetime | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class RevisionChanges:
    """What a revision would change. `enters`, `leaves` and `changes` count members.

    members: those with the best ranks, up to `shown_max`.
    kept_out: members that stay out because their ban merely expired.
    erased: how many of those that leave are erased, and therefore not in `members`.
    outcome: pass it to `revise` as `expect`.
    """

    enters: int
    leaves: int
    changes: int
    members: Sequence[RevisedMember]
    kept_out: Sequence[str]
    shown_max: int
    erased: int = 0
    outcome: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Revision:
    """A version that has started, or its preview. It is in the feed once it is certified.

    waits_for: the agents that must agree on it. says: its effects, in sentences.
    changes, refuses: only in a dry run; what would change, or why the request would be rejected.
    """

    board: str
    window: str
    version: int
    waits_for: Sequence[str]
    says: Sequence[str]
    changes: RevisionChanges | None = None
    refuses: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class FinalResult:
    """One member's result in one version, from `final_results`.

    row: None if a revision has removed the member.
    previous: the row that was last yielded for this member and window, if any.
    key: unique for the member, window and version; use it as an idempotency key.
    """

    final: Final
    member: str
    row: FinalEntry | None
    previous: FinalEntry | None
    key: str


def final_page(document: Mapping[str, Any]) -> FinalPage:
    """Decode a page of final standings."""
    version = {name: document["certificate"][name] for name in ("version", "hash")}
    return answer(FinalPage, {**document, **version})
