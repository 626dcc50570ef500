"""Response and definition types. Field names match the HTTP API."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import MISSING, dataclass, field, fields, is_dataclass
from datetime import datetime
from functools import cache, partial
from typing import (
    Any,
    Literal,
    Required,
    TypeAlias,
    TypedDict,
    TypeVar,
    get_args,
    get_origin,
    get_type_hints,
)

import msgspec

from tallyring.errors import Refused

Kind = TypeVar("Kind")
Decoder: TypeAlias = Callable[[Any], object] | None
"""Converts a JSON value; None if it needs no conversion."""

Value: TypeAlias = int | Any
"""A returned score: an int, a float on boards with `decimals`, a dict on boards with `columns`."""

Move: TypeAlias = Literal["up", "down"]


def load_pickle(result: Any, state: Sequence[object]) -> None:
    """A `__setstate__` for results whose pickles from older clients lack the last fields."""
    for at, each in enumerate(fields(result)):
        object.__setattr__(result, each.name, state[at] if at < len(state) else each.default)


@dataclass(frozen=True, slots=True, kw_only=True)
class Written:
    """The result of a write. Iterating over it yields the result of each entry.

    For several entries, `position`, `region` and `queued` describe the whole write, `entries` holds
    their results, and the other fields describe the first.

    score: the member's new score, by window ID.
    position: the write's position, for `after=` on reads.
    region: URL of the accepting agent, without credentials. Reads with `after=` try it first.
    queued: no region accepted the write, so it is in the outbox. The other fields are empty.
    duplicate: the idempotency key was already counted, at `counted_at`.
    late: windows that contain the entry's time but are closed.
    superseded: windows in which another entry wins.
    board_closed: the entry has `skip_closed` and was skipped, because no window was open.
    """

    member: str
    score: Mapping[str, Value] = field(default_factory=dict)
    position: str | None = None
    region: str = ""
    queued: bool = False
    duplicate: bool = False
    counted_at: datetime | None = None
    late: Sequence[str] = ()
    superseded: Sequence[str] = ()
    rounded: Mapping[str, str] | None = None
    entries: Sequence[Written] = ()
    board_closed: bool = False

    def __iter__(self) -> Iterator[Written]:
        return iter(self.entries or [self])

    # These are not fields, because pickles store the fields of every subclass by position.

    @property
    def rank(self) -> int | None:
        """The member's new rank, if the write requested it and it was available."""
        return None

    @property
    def exact(self) -> bool:
        """False if `rank` is an estimate."""
        return True

    @property
    def neighbors(self) -> Sequence[RankedEntry]:
        """The members just ahead and behind, if the write has `around` and a `rank`."""
        return ()

    @property
    def profile(self) -> Profile | None:
        """The member's profile, if the write has `profiles` and a `rank`."""
        return None


@dataclass(frozen=True, slots=True, kw_only=True)
class RankedWritten(Written):
    """The result of a write that returned the member's new rank."""

    rank: int = field()  # otherwise the inherited property would be its default
    exact: bool = True
    neighbors: Sequence[RankedEntry] = ()
    profile: Profile | None = None

    __setstate__ = load_pickle


@dataclass(frozen=True, slots=True, kw_only=True)
class Corrected(Written):
    """The result of setting or removing a score. Pass it as `after` like any other write.

    score, previous: the new and old score by window ID; None where the member has none.
    changed: False if this correction or a newer one was already stored, as after a retry.
    boards: after a removal from a whole family, those of its boards on which the member had a
        score. `score` and `previous` are then empty.
    """

    changed: bool
    at: datetime
    previous: Mapping[str, Value | None]
    boards: Sequence[str] = ()

    __setstate__ = load_pickle


@dataclass(frozen=True, slots=True, kw_only=True)
class Retracted(Written):
    """The result of retracting a result. Pass it as `after` like any other write.

    score: the new score by window ID; None where no results remain.
    changed: False if the result no longer counted, as after a retry.
    windows: those in which it still counted.
    """

    changed: bool
    windows: Sequence[str]


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredResult:
    """A result on a board that keeps them. `at` is its event time."""

    key: str
    score: Value
    at: datetime
    accepted_at: datetime
    data: Any = None
    retracted: bool = False


@dataclass(slots=True, kw_only=True)
class Imported:
    """Row counts of an import.

    unchanged: rows that were already stored.
    superseded: rows that lost to a correction, or to a better or newer score.
    closed: by window ID, the number of results that missed this closed window.
    refused: the error of each rejected row, by its 0-based index in the input.
    groups_kept: the indexes of rows whose member stays in another group or tier than they name.
    """

    window: str | None = None
    imported: int = 0
    unchanged: int = 0
    superseded: int = 0
    closed: dict[str, int] = field(default_factory=dict)
    refused: dict[int, Refused] = field(default_factory=dict)
    groups_kept: list[int] = field(default_factory=list)


@dataclass(frozen=True, slots=True)
class Profile:
    """A member's display name, and up to 1 KiB of JSON."""

    name: str
    data: Any = None


@dataclass(frozen=True, slots=True, kw_only=True)
class ProfileWritten(Written):
    """The result of setting or deleting a profile. Pass it as `after` like any other write.

    changed: False if the profile already had this content, or a write with a later `at` wins.
    """

    changed: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class RankedEntry:
    """A member and its 1-based rank. `rounded` is a display form of the score on count boards.

    clamped: the score is at the limit of what Redis can store. The true score may lie beyond it,
        and the order among such members may be wrong.
    tier, move: set in a league's division. `move` applies if the window ends like this.
    compared_rank: its rank in the `compared` window. None means that it had none only if that
        window's `state` is "certified", "taken" or "late".
    """

    rank: int
    member: str
    score: Value
    reached_at: datetime | None = None
    data: Any = None
    rounded: str | None = None
    clamped: bool = False
    profile: Profile | None = None
    band: str | None = None
    tier: str | None = None
    move: Move | None = None
    compared_rank: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class ComparedWindow:
    """The window that `compare` selected.

    state: rows have `compared_rank` only if it is "certified", "taken" or "late".
    taken_at: with `compare="yesterday"`, when the ranks were taken.
    """

    window: str | None
    state: Literal["certified", "not_certified", "unavailable", "taken", "late", "not_taken"]
    version: int | None
    taken_at: datetime | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Read:
    """Fields common to all reads of a window.

    window: the window ID, such as `day:2026-11-30`.
    total: the number of ranked members; for `among`, of those requested.
    as_of: per region, the time up to which its writes are included.
    max_lag_ms: the age of the oldest `as_of` time.
    includes_after: False if waiting for the `after` write timed out, so it may be missing.
    group: the group that ranks and `total` refer to, such as `country:DE`; pass it to `top`.
    """

    board: str
    window: str
    total: int
    as_of: Mapping[str, datetime | None]
    max_lag_ms: int | None
    includes_after: bool = True
    group: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class PreviousRank:
    """A member's rank in the previous window, within its `group` there if one was requested."""

    window: str
    rank: int
    score: Value
    total: int
    group: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Rank(Read):
    """A member's rank; `neighbors` are those just ahead and behind.

    exact: False if the score or the ranks are estimates. The neighbors of an estimated rank are
        nearby, but need not be adjacent.
    clamped: as in RankedEntry. If it is set, `exact` is False.
    previous: set on request, if the member was ranked in the previous window and that is retained.
    """

    member: str
    rank: int
    score: Value
    top_percent: float
    exact: bool = True
    reached_at: datetime | None = None
    data: Any = None
    rounded: str | None = None
    neighbors: Sequence[RankedEntry] = ()
    band: str | None = None
    clamped: bool = False
    profile: Profile | None = None
    previous: PreviousRank | None = None
    compared_rank: int | None = None
    compared: ComparedWindow | None = None
    tier: str | None = None
    move: Move | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class ScoreRank(Read):
    """The rank that a score would have. `tied` is the number of members with that score."""

    rank: int
    score: Value
    tied: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Page(Read):
    """An iterable page of entries, best first. `offset` is the number of entries before it.

    exact: False if some members with equal scores are ordered by name instead of by their times.
    """

    entries: Sequence[RankedEntry]
    offset: int = 0
    next: str | None = None
    compared: ComparedWindow | None = None
    exact: bool = True

    def __iter__(self) -> Iterator[RankedEntry]:
        return iter(self.entries)


@dataclass(frozen=True, slots=True, kw_only=True)
class Among(Page):
    """Some members, ranked among themselves. `missing` are not on the board."""

    missing: Sequence[str] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class BoardRank:
    """A member's result on one board, which has `total` ranked members.

    window: the window ID; None if the board has no such window, or it has expired.
    entry: None if the member is not ranked.
    """

    board: str
    window: str | None
    total: int
    entry: Rank | None


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberRanks:
    """A page of boards in name order. `next` is the following page's `cursor`, or None."""

    member: str
    boards: Sequence[BoardRank]
    next: str | None
    includes_after: bool = True


@dataclass(frozen=True, slots=True, kw_only=True)
class LiveUrl:
    """A signed path and query of a live stream. Open `region + url` before `expires_at`.

    region: the URL of the agent that signed it. Use its public address if that differs.
    """

    url: str
    region: str
    expires_at: datetime


@dataclass(frozen=True, slots=True, kw_only=True)
class CurrentWindow:
    """The open period of one of a board's windows. Times are None for `all`.

    window: the period's ID; None if none is open.
    next_reset: when the period ends, or else when the next one opens.
    """

    name: str
    window: str | None = None
    start: datetime | None = None
    end: datetime | None = None
    next_reset: datetime | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class WindowState:
    """A window that accepts entries until `closes_at`, and has ranks until `expires_at`.

    waits_for: the agents that its certification is waiting for.
    """

    window: str
    state: Literal["open", "closed", "settled", "frozen", "certified"]
    start: datetime | None
    end: datetime | None
    closes_at: datetime | None
    expires_at: datetime | None
    waits_for: Sequence[str] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Board:
    """A board and its definition with defaults filled in.

    changed, created: this call modified it, or created it.
    removed: the options, windows and groupings that `define` removed, such as "windows.week".
    shortened: the seasons whose end this call moved to an earlier time.
    warnings: what an operator should know about the definition or this change.
    family: set for a board of a family, whose definition it has. Only `generation` is its own.
    """

    board: str
    definition: Definition
    generation: int
    version: int
    changed: bool = False
    windows: Sequence[CurrentWindow] = ()
    created: bool = False
    removed: Sequence[str] = ()
    shortened: Sequence[str] = ()
    warnings: Sequence[str] = ()
    family: str | None = None

    __setstate__ = load_pickle


@dataclass(frozen=True, slots=True, kw_only=True)
class FamilyBoard:
    """A board of a family, and its number of ranked members."""

    board: str
    total: int


class Window(TypedDict, total=False):
    """A window and its settings."""

    name: Required[str]
    zone: str
    grace: str | None
    keep: str | None
    start: datetime | str | None
    end: datetime | str | None
    every: str | None
    duration: str | None
    certify: bool
    certify_after: str | None
    reset_hour: int
    keep_yesterday: bool
    keep_finals: str | None
    review: bool
    week_start: Literal[
        "monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday"
    ]


class Column(TypedDict, total=False):
    """One ranking criterion of a board with `columns`."""

    name: Required[str]
    min: Required[float]
    max: Required[float]
    order: Literal["high", "low"]
    decimals: int


class Band(TypedDict, total=False):
    """A named range of ranks, with exactly one bound."""

    name: Required[str]
    top: int
    top_percent: float
    bottom: int
    bottom_percent: float


class Tier(TypedDict, total=False):
    """One level of a league, and how many members of a full division leave it."""

    name: Required[str]
    promote: int
    relegate: int
    bands: Sequence[Band] | None
    size: int | Literal["all"] | None


class Grouping(TypedDict, total=False):
    """A way to group a board's members. `size` seats them in divisions; `tiers` makes a league."""

    name: Required[str]
    size: int | None
    bands: Sequence[Band] | None
    lock: bool
    tiers: Sequence[Tier] | None
    min_score: float | None
    window: str | None


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupSize:
    """A group and its number of ranked members. `tier` is set for divisions."""

    group: str
    value: str
    size: int
    tier: str | None = None


class BoardOptions(TypedDict, total=False):
    """A board's optional fields. A window without settings may be given by its name alone."""

    order: Literal["high", "low"]
    grow_only: bool
    ties: Literal["first", "last", "shared", "member"] | None
    windows: Sequence[str | Window]
    score: Mapping[Literal["min", "max"], Value] | None
    add: Mapping[Literal["min", "max"], Value] | None
    rate: Mapping[Literal["per_member", "per_s"], int] | None
    results: Literal["keep"] | None
    key_retention: str | None
    half_life: str | None
    min_entries: int | None
    decimals: int | None
    columns: Sequence[Column] | None
    groups: Sequence[Grouping] | None
    best_of: int | None
    bands: Sequence[Band] | None
    public: bool
    review: str | None
    members: Literal["players", "items"]


class Definition(BoardOptions):
    """A board's definition."""

    rule: Literal["sum", "mean", "best", "latest", "distinct", "unique", "trend"]


# The most frequent results, each with its field that holds ranked entries, if any.
_FREQUENT = {
    Written: "",
    RankedWritten: "neighbors",
    RankedEntry: "",
    Rank: "neighbors",
    Page: "entries",
    Among: "entries",
}
# msgspec takes twice as long if fields are missing. It would turn a default tuple into a list.
_DEFAULTS: dict[type, dict[str, Any]] = {
    kind: {each.name: each.default for each in fields(kind) if each.default not in (MISSING, ())}
    for kind in _FREQUENT
}


def answer(kind: type[Kind], document: Mapping[str, Any]) -> Kind:
    """Decode a response as a dataclass, by its type hints. Unknown fields are ignored.

    msgspec is faster, but rejects values that a newer agent may have added. Those are passed
    through unchanged.
    """
    if kind in _FREQUENT:
        complete, rows_field = {**_DEFAULTS[kind], **document}, _FREQUENT[kind]
        if rows := document.get(rows_field):
            complete[rows_field] = [_DEFAULTS[RankedEntry] | row for row in rows]
        try:
            return msgspec.convert(complete, kind)
        except msgspec.ValidationError:
            pass
    decoders = _decoders(kind)  # type: ignore[arg-type]
    return kind(
        **{
            name: _decoded(decoders[name], value)
            for name, value in document.items()
            if name in decoders
        }
    )


def _decoded(decode: Decoder, value: object) -> object:
    return value if decode is None or value is None else decode(value)


@cache
def _decoders(kind: type) -> dict[str, Decoder]:
    return {name: _decoder(hint) for name, hint in get_type_hints(kind).items()}


def _decoder(hint: Any) -> Decoder:
    if hint is datetime:
        return datetime.fromisoformat
    if isinstance(hint, type) and is_dataclass(hint):
        return partial(answer, hint)
    decode = next(filter(None, map(_decoder, get_args(hint))), None)
    if decode is not None and get_origin(hint) is Sequence:
        return lambda items: [*map(decode, items)]
    if decode is not None and get_origin(hint) is Mapping:
        return lambda items: {name: _decoded(decode, item) for name, item in items.items()}
    return decode  # of an optional type, if any
