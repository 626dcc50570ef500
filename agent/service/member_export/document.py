"""The document of a member's export. Its parts are flat lists, so that pages can be joined."""

from __future__ import annotations

from typing import Any, Literal

import msgspec

from agent.boards.finals.rewards import GroupPlace
from agent.crdt.profile import Profile
from agent.entry import Score
from agent.region.consistency import AsOf
from agent.service.bans import BanChange
from agent.service.explain import WriterPart


class _InWindow(msgspec.Struct):
    board: str
    generation: int
    window: str


class ExportedScore(_InWindow):
    """A member's score in one stored window, even if it is banned there.

    `score` is null if it was removed or merged away. `parts` are those of an explanation, without
    kept results and actors. `overridden_data` is the data of stored entries that no longer count.
    `raw` is true if the window was counted under a definition that the board no longer has. Its
    numbers are then as stored: without decimal point, negated for a `best` score where lower is
    better, and packed into one integer for columns and means. A `best` or `latest` score that was
    corrected or imported is then null, and only its parts are known. A board of a family has its
    own `generation`, and also a `family_generation`.
    """

    score: Score | None
    reached_at: str | None
    data: Any
    overridden_data: list[Any]
    parts: list[WriterPart]
    raw: bool
    family_generation: int | msgspec.UnsetType = msgspec.UNSET


class ExportedResult(_InWindow):
    """A kept result. `score` and `accepted_at` are null if only its retraction is stored."""

    key: str
    score: Score | None
    at: str
    accepted_at: str | None
    data: Any
    retracted: bool
    raw: bool


class ExportedCorrection(_InWindow):
    """The latest correction or import of a score. `score` is null for a removal.

    The kind `merged` is a correction that a merge has replaced. `by` is the name of a token.
    """

    kind: Literal["set", "removed", "imported", "merged"]
    score: Score | None
    at: str
    key: str | None
    reason: str | None
    by: str | None
    raw: bool


class ExportedGroup(_InWindow):
    """A member's group or division in one window. `group` is null if it has left the group."""

    grouping: str
    group: str | None


class ExportedTier(msgspec.Struct):
    """A member's stored tier in a league."""

    board: str
    generation: int
    grouping: str
    tier: str
    source: Literal["result", "administrator", "merge"]
    since: str


class ExportedKey(msgspec.Struct):
    """A remembered idempotency key, and the amount that its entry added to each window.

    `key` is null and `amounts` is empty if only a fingerprint of the entry is stored.
    """

    board: str
    generation: int
    key: str | None
    at: str
    amounts: dict[str, Score]
    raw: bool


class ExportedBan(msgspec.Struct):
    """An active or lifted ban, with its changes, newest first. `board` is null if it is global."""

    board: str | None
    active: bool
    history: list[BanChange]


class ExportedDisqualification(_InWindow):
    """An active or undone disqualification, with its changes, newest first."""

    active: bool
    history: list[BanChange]


class ExportedMerge(msgspec.Struct):
    """A record of a merge, which never has the other ID.

    `direction` is `out` if the member was merged into another, and `in` if another was merged into
    it. `board`, `generation` and `window` are null unless the record is limited to one.
    """

    direction: Literal["out", "in"]
    board: str | None
    generation: int | None
    window: str | None


class ExportedFinalRow(_InWindow):
    """A member's row in one version of a window's final standings.

    `current` is false if a revision has replaced that version.
    """

    version: int
    hash: str
    current: bool
    rank: int
    total: int
    score: Score
    reached_at: str | None
    band: str | None
    groups: dict[str, GroupPlace]


class ExportedLike(_InWindow):
    """A like that the member gave to `liked`. `present` is false if it was taken back."""

    liked: str
    present: bool


class ExportedTrend(_InWindow):
    """A window of a `trend` board in which the member is a candidate for the top."""


class ExportedCell(msgspec.Struct):
    """A stored value that this agent cannot interpret. `kind` is the first byte of its slot.

    It is `quarantined` if no correct agent could have written it. Otherwise it is corrupt, or from
    a newer version. Its content is omitted, because that could identify another member.
    """

    board: str | None
    window: str | None
    kind: str
    quarantined: bool


class Unsearched(msgspec.Struct):
    """A place that may have further data of the member, and how to search it."""

    what: Literal["archive", "backups", "yesterday", "likes", "trends", "final_standings"]
    detail: str


class MemberData(msgspec.Struct, kw_only=True):
    """What one or several searches have found."""

    profile: Profile | None = None
    scores: list[ExportedScore] = []
    results: list[ExportedResult] = []
    corrections: list[ExportedCorrection] = []
    groups: list[ExportedGroup] = []
    tiers: list[ExportedTier] = []
    keys: list[ExportedKey] = []
    bans: list[ExportedBan] = []
    disqualifications: list[ExportedDisqualification] = []
    merges: list[ExportedMerge] = []
    final_standings: list[ExportedFinalRow] = []
    likes: list[ExportedLike] = []
    trends: list[ExportedTrend] = []
    unreadable: list[ExportedCell] = []
    not_searched: list[Unsearched] = []

    def count_rows(self) -> int:
        """The number of rows in all lists."""
        return sum(len(getattr(self, name)) for name in _LISTS)

    def extend(self, other: MemberData) -> None:
        """Add what another step has found."""
        self.profile = self.profile or other.profile
        for name in _LISTS:
            getattr(self, name).extend(getattr(other, name))


_LISTS = tuple(name for name in MemberData.__struct_fields__ if name != "profile")


class MemberExport(MemberData, kw_only=True):
    """A page of everything that this region stores about a member.

    The export is complete when `next` is null. Until then, pass `next` as `cursor`, and append each
    page's lists to the earlier ones. At most one page has a `profile` that is not null.
    `not_searched` names the places that may have further data.
    """

    member: str
    as_of: AsOf
    max_lag_ms: int | None
    next: str | None
