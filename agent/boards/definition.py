"""Board definitions: validation, defaults, and the digest of what stored numbers depend on.

The *shape* is the digest of what the stored numbers depend on. It is part of the space, so
that cells of different shapes never meet, and its encoding is frozen: tests/golden/.
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from typing import TYPE_CHECKING, Annotated, Any, Literal, TypeAlias

import msgpack
import msgspec

from agent.boards.bands import Bands, checked_bands
from agent.boards.groupings import Grouping, Groupings, checked_groupings
from agent.boards.rules.add_range import AddRange, checked_range, limits_of
from agent.boards.rules.base import NOT_NEGATIVE, ScoringRule, Settings
from agent.boards.rules.registry import RULES
from agent.boards.score_format import (
    COLUMNS_MAX,
    DECIMAL_UNITS_MAX,
    GUARD_BITS,
    INTEGERS,
    Column,
    Decimals,
    ScoreFormat,
    checked_columns,
    format_of,
    from_units,
    to_units,
)
from agent.boards.tiers import League
from agent.boards.windows.series import Series
from agent.boards.windows.spec import (
    Duration,
    WindowSpec,
    all_series,
    buckets_of,
    series_of,
)
from agent.boards.windows.spec import check as check_window
from agent.crdt import body
from agent.crdt.result import BEST_OF_MAX
from agent.crdt.space import COUNTERS_BOARD, ITEM_SHAPE
from agent.durations import DURATION, duration_text, parse_duration
from agent.entry import DecimalAmount, Numbers, Whole
from agent.errors import Conflict, Malformed, OutOfRange, TooLarge
from agent.limits import BODY_BYTES_MAX, KEY_RETENTION_MS_MAX, SCORE_MAX, WINDOWS_MAX

if TYPE_CHECKING:
    Rule = str
else:
    Rule = Literal[tuple(RULES)]
"""The name of a scoring rule."""
Order = Literal["high", "low"]
Ties = Literal["first", "last", "shared", "member"]
Results = Literal["keep"]
Members = Literal["players", "items"]
TIMED_TIES: tuple[Ties, ...] = ("first", "last")
# Frozen: stored definitions leave the default out.
KEY_RETENTION_MS = 3_600_000
HALF_LIFE_MS_MAX = 366 * 86_400_000
DURATION_MS_MIN = 60_000  # of `key_retention`, `half_life` and `review`
REVIEW_MS_MAX = 366 * 86_400_000
MANUAL = "manual"
_RESET_HINT = "POST .../reset with the new definition starts a new generation"
_START_HINT = "keep `start` and change only `end`, or add a season with another name"


class ScoreRange(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The allowed score range. An entry that would move a score outside it is rejected."""

    min: DecimalAmount
    max: DecimalAmount


class Rate(Numbers, frozen=True, forbid_unknown_fields=True):
    """A rate limit, enforced by each agent: `per_member` entries per member in `per_s` seconds."""

    per_member: Annotated[Whole, msgspec.Meta(ge=1, le=1_000_000)]
    per_s: Annotated[Whole, msgspec.Meta(ge=1, le=86_400)] = 1


ALL = WindowSpec("all")

FirstEnds: TypeAlias = Mapping[str, int]
"""By season whose `end` was changed, the one that it was defined with, in ms.

That one stays in its shape, so that it keeps its scores.
"""


class Definition(
    msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True, kw_only=True
):
    """A board definition.

    - `rule`: how entries from all regions combine into a score.
    - `order`: whether high or low scores rank first.
    - `grow_only`: on a `sum` board, reject negative increments.
    - `ties`: how equal scores are ranked. Defaults to `first`, or to `member` for the rules
      `distinct`, `unique` and `trend`, which store no timestamps, or to `shared` with `columns`.
    - `windows`: the time windows in which entries are counted.
    - `score`: the allowed score range. The default depends on `rule` and `ties`.
    - `add`: on a `sum` or `mean` board, the allowed amount of one entry.
    - `rate`: the per-member rate limit.
    - `results`: `keep` stores each result under its key so that it can be retracted.
    - `key_retention`: how long idempotency keys are kept (default 1 hour, maximum 7 days).
    - `half_life`: on a `trend` board, the time in which an entry's weight halves.
    - `min_entries`: on a `mean` board, the entries a member needs to be ranked (default 1).
    - `decimals`: the number of decimal places in entries and scores, which remain exact.
    - `columns`: up to four ranking criteria, most significant first, instead of a single score.
    - `best_of`: on a `sum` or `mean` board that keeps results, count only each member's best N.
    - `bands`: named ranges of ranks, such as reward tiers.
    - `groups`: up to four groupings, such as by country or league, with ranks within each group.
    - `public`: serve the top page without a token, and without `data`.
    - `review`: keep certified windows out of the feed until they are approved (`manual`), or for
      at most a duration.
    - `members`: `items` if the members are posts, puzzles or the like. Erasures, global bans and
      profiles then do not apply to them. It is fixed when the board is created. The rules
      `distinct`, `unique` and `trend` require it then; the others default to `players`.
    """

    rule: Rule
    order: Order = "high"
    grow_only: bool = False
    ties: Ties | None = None
    windows: Annotated[
        tuple[WindowSpec, ...],
        msgspec.Meta(extra_json_schema={"minItems": 1, "maxItems": WINDOWS_MAX}),
    ] = (ALL,)
    score: ScoreRange | None = None
    add: AddRange | None = None
    rate: Rate | None = None
    results: Results | None = None
    key_retention: Duration | None = None
    half_life: Duration | None = None
    min_entries: Annotated[Whole, msgspec.Meta(ge=1, le=1_000_000)] | None = None
    decimals: Decimals | None = None
    columns: (
        Annotated[
            tuple[Column, ...],
            msgspec.Meta(extra_json_schema={"minItems": 1, "maxItems": COLUMNS_MAX}),
        ]
        | None
    ) = None
    best_of: Annotated[Whole, msgspec.Meta(ge=1, le=BEST_OF_MAX)] | None = None
    bands: Bands | None = None
    groups: Groupings | None = None
    public: bool = False
    review: str | None = None
    members: Members | None = None

    @property
    def rule_type(self) -> type[ScoringRule]:
        """The class of the board's rule: what holds for all of its boards."""
        rule = RULES[self.rule]
        return rule if self.results is None or rule.kept is None else rule.kept

    @property
    def scoring(self) -> ScoringRule:
        """The board's rule with its settings: ask once for a batch or a window."""
        return self.rule_type(
            Settings(
                self.low,
                *self.score_range(),
                self.grow_only,
                self.half_life_ms,
                self.min_entries or 1,
                self.key_retention_ms,
                self.score_format,
                self.entry_format,
                int(self.best_of or 0),
                limits_of(self.add, self.entry_format) if self.add else None,
            )
        )

    @property
    def entry_format(self) -> ScoreFormat:
        """The format of the amounts in entries."""
        if self.columns:
            return format_of(0, self.columns, GUARD_BITS if self.rule_type.additive else 0)
        return format_of(int(self.decimals)) if self.decimals else INTEGERS

    @property
    def score_format(self) -> ScoreFormat:
        """The format of scores. Only a mean has more decimal places than its entries."""
        if self.decimals:
            return format_of(int(self.decimals) + self.rule_type.extra_decimals)
        return self.entry_format if self.columns else INTEGERS

    @property
    def requires_members(self) -> bool:
        """Whether a new board must name `members`, because its rule often ranks items."""
        return self.rule_type.has_actors or self.rule_type.sketched

    @property
    def low(self) -> bool:
        """Whether lower scores are better."""
        return self.order == "low"

    @property
    def tie_order(self) -> Ties:
        """Which member ranks higher at the same score, declared or by default."""
        if self.ties is not None:
            return self.ties
        if self.columns:
            return "shared"
        return "first" if self.rule_type.timed else "member"

    @property
    def key_retention_ms(self) -> int:
        """How long a key is remembered."""
        if self.key_retention is None:
            return KEY_RETENTION_MS
        return parse_duration(self.key_retention, "key_retention")

    @property
    def half_life_ms(self) -> int | None:
        """After which time an entry of a trend counts half; None: it never fades."""
        return None if self.half_life is None else parse_duration(self.half_life, "half_life")

    @property
    def empty_score(self) -> int | None:
        """The stored score of a member without entries: 0 for a count, and otherwise none."""
        is_count = self.rule_type.additive or self.rule_type.has_actors
        return 0 if is_count and not self.columns else None

    @property
    def repeating_windows(self) -> list[WindowSpec]:
        """The windows that have consecutive periods."""
        return _repeating(self.windows)

    @property
    def shaping(self) -> dict[str, object]:
        """What the stored numbers depend on, beside the windows' own parts."""
        return {
            "rule": self.rule,
            "order": self.order,
            "results": self.results,
            "half_life": self.half_life_ms,
            "min_entries": self.min_entries,
        }

    @property
    def named_shaping(self) -> dict[str, object]:
        """As `shaping`, for the options that enter the shape by name. New options go here."""
        columns = self.columns and [msgspec.structs.astuple(each) for each in self.columns]
        return {"decimals": self.decimals, "columns": columns, "best_of": self.best_of}

    def score_range(self) -> tuple[int, int]:
        """The least and the greatest stored score, declared or by default."""
        if self.columns:
            return self.score_format.capacity
        if self.score is not None:
            if self.decimals:
                stored = self.score_format.stored
                return stored(self.score.min), stored(self.score.max)
            return int(self.score.min), int(self.score.max)
        if self.tie_order not in TIMED_TIES:
            limit = DECIMAL_UNITS_MAX if self.decimals else SCORE_MAX
            return -limit, limit
        return NOT_NEGATIVE if self.grow_only else self.rule_type.default_range

    def league(self, grouping: Grouping) -> League | None:
        """What decides the moves in a grouping; None if it has no tiers."""
        if not grouping.tiers or grouping.size is None:
            return None
        decimals = self.score_format.decimals
        return League(grouping.size, grouping.tiers, grouping.min_score, self.order, decimals)

    def league_window(self, grouping: Grouping) -> str:
        """The name of the window in which a grouping with tiers is played."""
        return grouping.window or _repeating(self.windows)[0].name

    def counted(self) -> list[tuple[Series, bool]]:
        """The series that entries are counted in; whether each is a window of the board.

        Those that are not are the buckets of a sliding window alone; they come last.
        """
        windows = sum(not spec.slides for spec in self.windows)
        return [(series, at < windows) for at, series in enumerate(all_series(self.windows))]


COUNTERS = COUNTERS_BOARD
"""The built-in board behind /v1/counters."""

COUNTERS_DEFINITION = Definition(rule="sum", ties="member")
COUNTERS_OPTIONS = ("key_retention", "add", "rate")
"""The fields of that definition that can be changed."""


def fits_counters(definition: Definition | None) -> bool:
    """Whether a definition differs from that of the built-in board only in its options."""
    options = {name: getattr(definition, name, None) for name in COUNTERS_OPTIONS}
    return definition == msgspec.structs.replace(COUNTERS_DEFINITION, **options)


def check(definition: Definition) -> Definition:
    """The definition in its normal form, so that equal meanings compare equal.

    Raises:
        Malformed: fields that contradict each other.
        OutOfRange: a score bound beyond +-(2**53 - 1), or no tick that fits (`tie_budget`).
    """
    rule = definition.rule_type
    _check_options(definition)
    if definition.low and rule.sketched:
        raise Malformed(f"order: rule {rule.name!r} only supports 'high'")
    if not rule.timed and definition.tie_order in TIMED_TIES:
        raise Malformed(
            f"ties: {definition.ties!r} needs timestamps, which rule {rule.name!r} does not store",
            hint="use 'member' (the default) or 'shared'",
        )
    windows = _checked_windows(definition)
    columns = _checked_columns(definition)
    _check_best_of(definition)
    score = definition.score
    if score is not None:
        if not rule.timed:
            raise Malformed(f"score: rule {rule.name!r} does not support a score range")
        decimals = definition.score_format.decimals
        low = from_units(to_units(score.min, decimals, "score.min"), decimals)
        high = from_units(to_units(score.max, decimals, "score.max"), decimals)
        if low > high:
            raise Malformed(f"score.min: {low} is greater than score.max ({high})")
        score = ScoreRange(low, high)
    if definition.results is not None and any(spec.endless for spec in windows):
        raise Malformed(
            "results: 'keep' requires windows that end",
            hint="replace 'all' with day, week, month, year or a season",
        )
    default_ties = msgspec.structs.replace(definition, ties=None).tie_order
    return msgspec.structs.replace(
        definition,
        score=score,
        add=checked_range(definition.add, definition.entry_format),
        windows=windows,
        ties=None if definition.ties == default_ties else definition.ties,
        key_retention=_key_retention(definition),
        half_life=_half_life(definition, windows),
        min_entries=int(definition.min_entries or 1) if (definition.min_entries or 1) > 1 else None,
        decimals=int(definition.decimals or 0) or None,
        columns=columns,
        best_of=int(definition.best_of or 0) or None,
        bands=checked_bands(definition.bands),
        groups=_checked_groups(definition, windows),
        review=_review(definition),
        members=None if definition.members == "players" else definition.members,
    )


def _review(definition: Definition) -> str | None:
    if (review := definition.review) is not None and definition.rule_type.sketched:
        raise Malformed(f"review: rule {definition.rule!r} has no final standings")
    if review is None or review == MANUAL:
        return review
    if not DURATION.fullmatch(review):
        raise Malformed(
            f"review: expected {MANUAL!r} or a duration such as 2d, got {review[:40]!r}"
        )
    return duration_text(_within(review, "review", REVIEW_MS_MAX))


def _checked_groups(
    definition: Definition, windows: tuple[WindowSpec, ...]
) -> tuple[Grouping, ...] | None:
    if definition.groups and definition.rule_type.sketched:
        raise Malformed(f"groups: rule {definition.rule!r} does not support groups")
    for spec in definition.windows if definition.groups else ():
        if spec.slides:
            raise Malformed(
                f"groups: the sliding window {spec.name!r} does not support groups",
                hint="use day, week, month, year or a season",
            )
    groupings = checked_groupings(definition.groups)
    for index, grouping in enumerate(groupings or ()):
        if grouping.tiers:
            _check_league(definition, _repeating(windows), grouping, f"groups[{index}]")
    return groupings


def _repeating(windows: tuple[WindowSpec, ...]) -> list[WindowSpec]:
    return [spec for spec in windows if not spec.slides and series_of(spec).repeats]


def _check_league(
    definition: Definition, repeating: list[WindowSpec], grouping: Grouping, field: str
) -> None:
    if definition.members == "items":
        raise Malformed(f"{field}.tiers: requires members 'players'")
    if not repeating:
        raise Malformed(f"{field}.tiers: requires a window that repeats, such as week")
    specs = [spec for spec in repeating if grouping.window in (None, spec.name)]
    if len(specs) != 1:
        names = ", ".join(spec.name for spec in repeating)
        raise Malformed(f"{field}.window: expected one of the windows that repeat: {names}")
    if not specs[0].certify:
        raise Malformed(f"{field}.tiers: requires final standings, but {specs[0].name!r} has none")
    if grouping.min_score is not None:
        if definition.columns:
            raise Malformed(f"{field}.min_score: cannot be combined with columns")
        to_units(grouping.min_score, definition.score_format.decimals, f"{field}.min_score")


def _checked_columns(definition: Definition) -> tuple[Column, ...] | None:
    if definition.columns is None:
        return None
    for field, is_set, hint in (
        ("order", definition.low, "set `order` on each column"),
        ("decimals", definition.decimals, "set `decimals` on each column"),
        ("score", definition.score, "set `min` and `max` on each column"),
        ("grow_only", definition.grow_only, "a `min` of 0 prevents negative totals"),
    ):
        if is_set:
            raise Malformed(f"{field}: cannot be combined with columns", hint=hint)
    guard_bits = definition.entry_format.guard_bits
    if guard_bits and any(spec.slides for spec in definition.windows):
        raise Malformed(
            "columns: a 'sum' board with columns does not support sliding windows",
            hint="ranges can't be enforced across buckets; use day, week, month, year or a season",
        )
    return checked_columns(definition.columns, guard_bits)


def _check_best_of(definition: Definition) -> None:
    if definition.best_of is None:
        return
    if definition.results is None:
        raise Malformed("best_of: requires results 'keep'", hint="in the CLI, add --keep-results")
    if (definition.min_entries or 1) > definition.best_of:
        raise Malformed("min_entries: exceeds best_of, so no member would be ranked")


def _check_options(definition: Definition) -> None:
    """Refuse an option of other rules."""
    for field in definition.__struct_fields__:
        names = [repr(rule.name) for rule in RULES.values() if field in rule.options]
        if names and getattr(definition, field) and field not in definition.rule_type.options:
            kept = " with results 'keep'" if definition.results else ""
            raise Malformed(
                f"{field}: requires rule {' or '.join(names)}, not {definition.rule!r}{kept}"
            )


def _checked_windows(definition: Definition) -> tuple[WindowSpec, ...]:
    given = definition.windows
    if not 0 < len(given) <= WINDOWS_MAX:
        raise Malformed(f"windows: expected 1 to {WINDOWS_MAX} windows, got {len(given)}")
    windows = tuple(check_window(spec, f"windows[{i}]") for i, spec in enumerate(given))
    names = [spec.name for spec in windows]
    for name in names:
        if names.count(name) > 1:
            raise Malformed(f"windows: {name!r} is listed twice")
    zones: dict[str, WindowSpec] = {}
    for index, spec in enumerate(windows):
        if spec.slides and definition.rule_type.sketched:
            raise Malformed(
                f"windows[{index}].name: rule {definition.rule!r} does not support sliding windows",
                hint="use half_life to make old entries decay",
            )
        for option in ("certify_after", "keep_finals"):
            if getattr(spec, option) and definition.rule_type.sketched:
                raise Malformed(
                    f"windows[{index}].{option}: rule {definition.rule!r} has no final standings"
                )
        if spec.keep_yesterday and definition.rule_type.sketched:
            raise Malformed(
                f"windows[{index}].keep_yesterday: rule {definition.rule!r} has no exact ranks"
            )
        counted = buckets_of(spec)[0].name if spec.slides else spec.name
        other = zones.setdefault(counted, spec)
        if other.zone != spec.zone:  # two series of one name: ids would mean two things
            raise Malformed(
                f"windows[{index}].zone: {spec.name!r} uses {counted}s in {spec.zone}, but"
                f" {other.name!r} uses {counted}s in {other.zone}",
                hint="use the same zone for both",
            )
        if other.reset_hour != spec.reset_hour:
            raise Malformed(
                f"windows[{index}].reset_hour: {spec.name!r} and {other.name!r} share their days",
                hint="use the same reset_hour for both",
            )
    return windows


def _key_retention(definition: Definition) -> str | None:
    if definition.key_retention is None:
        return None
    ms = _within(definition.key_retention, "key_retention", KEY_RETENTION_MS_MAX)
    return None if ms == KEY_RETENTION_MS else duration_text(ms)


def _half_life(definition: Definition, windows: tuple[WindowSpec, ...]) -> str | None:
    if definition.half_life is None:
        return None
    if not all(spec.endless for spec in windows):
        raise Malformed("half_life: requires 'all' to be the only window")
    return duration_text(_within(definition.half_life, "half_life", HALF_LIFE_MS_MAX))


def _within(text: str, field: str, most_ms: int) -> int:
    ms = parse_duration(text, field)
    if not DURATION_MS_MIN <= ms <= most_ms:
        bounds = f"{duration_text(DURATION_MS_MIN)} to {duration_text(most_ms)}"
        raise OutOfRange("out_of_range", f"{field}: {text!r} is outside the range {bounds}")
    return ms


def shape_of(definition: Definition, series: Series, first_ends: FirstEnds | None = None) -> bytes:
    """The 8-byte digest of what the numbers in the windows of one series depend on.

    blake2b-8 over the msgpack array [format, rule, order, results, zone, start_ms, end_ms], and
    [half-life in ms] or [min_entries] where there is one; zone and bounds are what
    `Series.shape_parts` says. A map of the `named_shaping` options follows if any is set.
    On an item board, ITEM_SHAPE replaces the first bytes.
    """
    rule, order, results, *options = definition.shaping.values()
    given = [option for option in options if option is not None]
    if named := {name: value for name, value in definition.named_shaping.items() if value}:
        given.append(named)
    *parts, end_ms = series.shape_parts
    parts.append((first_ends or {}).get(series.name, end_ms))
    packed: bytes = msgpack.packb([1, rule, order, results or "", *parts, *given])
    prefix = ITEM_SHAPE if definition.members == "items" else b""
    return prefix + hashlib.blake2b(packed, digest_size=8).digest()[len(prefix) :]


def with_members(new: Definition, current: Definition | None) -> Definition:
    """Complete a requested definition that omits `members`. `current` is None for a new board.

    Raises:
        Malformed: the rule requires a choice that has not been made for this board.
    """
    if new.members is not None:
        return new
    if current is not None and (current.members or current.requires_members):
        return msgspec.structs.replace(new, members=current.members)
    if new.requires_members:
        raise Malformed(
            f"missing; a new board with rule {new.rule!r} requires 'players' or 'items'",
            field="members",
            hint="use 'items' for posts, pages and the like. With 'players', erasing or banning a"
            " user also affects the member with that ID",
        )
    return new


def check_same_members(old: Definition, new: Definition, board: str) -> None:
    """Reject a change of `members`, even in a reset: a board's bans and archive outlive that."""
    if old.members != new.members:
        raise Conflict(
            "board_conflict",
            f"members: board {board!r} was created with {old.members or 'players'!r}, which"
            " cannot be changed",
            hint="keep that value, or create a board with another name",
        )


def changeable(old: Definition, new: Definition, board: str) -> None:
    """Check that a running board may change from `old` to `new`.

    Raises:
        Conflict: (`board_conflict`) what the stored numbers depend on would change.
    """
    check_same_members(old, new, board)
    proposed = new.shaping | new.named_shaping
    for field, value in (old.shaping | old.named_shaping).items():
        if value != proposed[field]:
            raise _depends(field, board, msgspec.to_builtins(getattr(old, field)))
    parts = {series.name: series.fixed_options() for series, _ in old.counted()}
    for index, spec in enumerate(new.windows):
        series = series_of(buckets_of(spec)[0] if spec.slides else spec)
        for field, value in parts.get(series.name, {}).items():
            if value != series.fixed_options()[field]:
                raise _depends(f"windows[{index}].{field}", board, value)
    sizes = {grouping.name: grouping.size for grouping in old.groups or ()}
    for index, grouping in enumerate(new.groups or ()):
        if (sizes.get(grouping.name, grouping.size) is None) != (grouping.size is None):
            raise Conflict(
                "board_conflict",
                f"groups[{index}].size: cannot be added or removed; the groups of"
                f" {grouping.name!r} on board {board!r} depend on it",
                hint="add a grouping with another name",
            )


def _depends(field: str, board: str, before: object) -> Conflict:
    value = repr(before) if isinstance(before, str) else msgspec.json.encode(before).decode()
    if before is None:
        value = "its default"
    return Conflict(
        "board_conflict",
        f"{field}: cannot be changed from {value}; the scores of board {board!r} depend on it",
        hint=_START_HINT if field.endswith(".start") else _RESET_HINT,
    )


def opening(
    old: Definition, opens: dict[str, int], new: Definition, board: str, now_ms: int
) -> dict[str, int]:
    """When each window of a changed board opens, in ms since 1970.

    A new window does not open in its middle.

    Args:
        opens: the same of `old`.

    Raises:
        Conflict: (`board_conflict`) a new window has begun already, and has no next beginning.
    """
    before = {series.name for series, _ in old.counted()}
    opens_ms = {}
    for series, _ in new.counted():
        if series.name in before:
            if series.name in opens:
                opens_ms[series.name] = opens[series.name]
            continue
        only = series.window(series.name)  # of `all` and of a season
        if series.endless or (only is not None and only.start_ms <= now_ms < only.end_ms):
            raise Conflict(
                "board_conflict",
                f"windows: {series.name!r} has already started, so it would miss earlier entries"
                f" of board {board!r}",
                hint=_RESET_HINT,
            )
        opens_ms[series.name] = now_ms
    return opens_ms


# One letter, so that a retirement is never larger than the definition and always fits its cell.
_RETIRED_DEFINITION = "d"


def to_body(
    definition: Definition | None,
    seen: dict[str, int],
    opens: dict[str, int] | None = None,
    first_ends: FirstEnds | None = None,
    *,
    retired: bool = False,
) -> bytes:
    """The body of a definition's cell. None retires the board.

    `retired` retires it too, but keeps the definition, without which its scores cannot be read.

    `opens` is, by window, the time before which it takes no entries, where there is one.

    `seen` is, by agent, the newest version its writer knew: what it does not name was overruled.
    Where that is more than a body holds, the oldest versions are left out (and would at worst be
    listed as overruled again).

    Raises:
        TooLarge: over BODY_BYTES_MAX without any of `seen`.
    """
    content: dict[str, Any] = {"retired": True}
    if definition is not None:
        content = {"definition": msgspec.to_builtins(definition)}
        if first_ends:
            content["definition"]["first_ends"] = first_ends
        if retired:
            content = {"retired": True, _RETIRED_DEFINITION: content["definition"]}
        elif opens:
            content["opens"] = opens
    known = sorted(seen.items(), key=lambda item: item[1])
    while True:
        try:
            return body.pack({"seen": dict(known), **content}, "definition", BODY_BYTES_MAX)
        except TooLarge as error:
            if not known:
                hint = "use fewer windows, groupings, tiers or bands, or shorter names"
                raise TooLarge(error.detail, hint=hint) from None
            del known[0]


class DefinitionBody(msgspec.Struct, frozen=True):
    """What a definition's cell holds. `readable` is False for one from a newer version."""

    definition: Definition | None
    seen: dict[str, int]
    readable: bool = True
    opens: dict[str, int] = {}
    first_ends: FirstEnds = {}


def from_body(data: bytes) -> DefinitionBody:
    """The content of a definition's cell, from any agent.

    A body that this version can't read, or would itself refuse, is kept and forwarded as a cell,
    and shown as unreadable: its board takes no entries here.
    """
    return _from_document(body.unpack(data))


def from_retired_body(data: bytes) -> DefinitionBody:
    """The definition that a retirement kept. It is unreadable if an older version wrote that."""
    return _from_document({"definition": body.unpack(data).get(_RETIRED_DEFINITION)})


def _from_document(document: Any) -> DefinitionBody:
    try:
        seen = msgspec.convert(document.get("seen", {}), dict[str, int])
        if document.get("retired") is True:
            return DefinitionBody(None, seen)
        fields = document.get("definition")
        ends = fields.pop("first_ends", {}) | fields.pop("moved_ends", {})  # stored up to 0.10.0
        first_ends = msgspec.convert(ends, dict[str, int])
        definition = msgspec.convert(fields, Definition)
        opens = msgspec.convert(document.get("opens", {}), dict[str, int])
        return DefinitionBody(check(definition), seen, opens=opens, first_ends=first_ends)
    except (AttributeError, TypeError, ValueError, Malformed, OutOfRange, OverflowError):
        return DefinitionBody(None, {}, readable=False)
