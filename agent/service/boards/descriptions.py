"""Describes a board to callers, with its defaults applied and its current windows."""

from __future__ import annotations

from typing import Any

import msgspec
from msgspec import UNSET, UnsetType

from agent.boards.bands import Band, band_warnings
from agent.boards.catalog import Board, Catalog
from agent.boards.definition import (
    Definition,
    Members,
    Order,
    Rate,
    Results,
    Rule,
    ScoreRange,
    Ties,
)
from agent.boards.groupings import Grouping
from agent.boards.rules.add_range import AddRange
from agent.boards.score_format import Column
from agent.boards.windows.series import Weekday
from agent.boards.windows.spec import WindowSpec, series_of
from agent.durations import duration_text
from agent.entry import Score, rfc3339
from agent.retention.list_expiry import retentions_of
from agent.service.answers import answer_from, time_text
from agent.service.boards.losses.statement import DeletedLists, DroppedTier, Losses


class FullWindow(msgspec.Struct):
    """A window definition with defaults applied. Fields that do not apply are null.

    `certify` is present for windows that end, and enables certified final standings. `week_start`
    and `reset_hour` are present unless they are Monday and midnight, and `certify_after`, `every`,
    `duration`, `keep_yesterday` and `keep_finals` if they are set. `review` is present if false.
    """

    name: str
    zone: str
    grace: str | None
    keep: str | None
    start: str | None
    end: str | None
    certify: bool | UnsetType = UNSET
    week_start: Weekday | UnsetType = UNSET
    reset_hour: int | UnsetType = UNSET
    certify_after: str | UnsetType = UNSET
    every: str | UnsetType = UNSET
    duration: str | UnsetType = UNSET
    keep_yesterday: bool | UnsetType = UNSET
    review: bool | UnsetType = UNSET
    keep_finals: str | UnsetType = UNSET


class FullDefinition(msgspec.Struct):
    """A board definition with defaults applied. It is valid as a request body."""

    rule: Rule
    order: Order
    grow_only: bool
    ties: Ties
    windows: list[FullWindow]
    score: ScoreRange | None
    rate: Rate | None
    results: Results | None
    key_retention: str | None
    half_life: str | None
    min_entries: int | UnsetType = UNSET
    decimals: int | UnsetType = UNSET
    columns: list[Column] | UnsetType = UNSET
    best_of: int | UnsetType = UNSET
    bands: list[Band] | UnsetType = UNSET
    groups: list[Grouping] | UnsetType = UNSET
    add: AddRange | UnsetType = UNSET
    public: bool | UnsetType = UNSET
    review: str | UnsetType = UNSET
    members: Members | UnsetType = UNSET


class EffectiveRange(msgspec.Struct):
    """The allowed scores, declared or by default; per column on a board with columns."""

    min: Score
    max: Score


class WindowOfBoard(msgspec.Struct):
    """A window's tie resolution and its current period.

    `tick_ms` is the resolution of tie-breaking times, and `b` is the number of bits reserved for
    them (null and 0 if ties do not depend on time). To decode Redis scores, use the `b` in the
    set's meta hash, which is lower if totals have outgrown the score range.

    `window`, `start` and `end` describe the open period and are null if none is open. `next_reset`
    is when that period ends, or else when the next one opens. For `all`, the three times are null.
    """

    name: str
    tick_ms: int | None
    b: int
    window: str | None
    start: str | None
    end: str | None
    next_reset: str | None


class OverruledDefinition(msgspec.Struct):
    """A definition that was overruled by a concurrent definition from another agent.

    `generation` is the generation it was written in. `members` is the member count of its largest
    recent window, in that generation or the current one, capped at 10,001 per shard. Windows with
    the same rule, order and zone in the winning definition keep all their entries.
    """

    agent: str
    generation: int
    version: int
    definition: FullDefinition
    members: int


class FieldChange(msgspec.Struct):
    """A changed definition field with its old and new values."""

    field: str
    before: Any
    after: Any


class BoardAnswer(msgspec.Struct):
    """A board.

    `generation` increases with each reset, and `version` with each change within a generation.
    `written_by` is the agent that accepted the last change (null for a built-in board). `score` is
    the effective score range. `windows` follows the order of the definition.

    Reading a single board also returns `overruled`. Defining or resetting one also returns
    `changed`, `created` and `preview` (true if nothing was stored), and `changes` if an existing
    definition was modified. `losses` states what the change destroys or hides. `warnings` names
    bands that never match, or are in a divided tier, and held windows that the change removes.
    Except for a reset, it also has the message of every other loss.

    `dropped_tiers` is present if a definition removes tiers, and when a league's reset is
    previewed. `removed` names what a replaced definition had and the new one omits, such as
    `review` or `windows.week`. `deleted_finals` is present if a change sets `keep_finals`, and has
    the final standings that are already past it. `shortened` names the seasons whose `end` a
    change moves to an earlier time; each also has a warning.

    `retired` is present if a retired board was requested. It is described as it was at that time.
    `family` is present for a board of a family. Only its `generation` is its own.
    """

    board: str
    definition: FullDefinition
    generation: int
    version: int
    written_by: str | None
    score: EffectiveRange
    windows: list[WindowOfBoard]
    overruled: list[OverruledDefinition] | UnsetType = UNSET
    changed: bool | UnsetType = UNSET
    created: bool | UnsetType = UNSET
    changes: list[FieldChange] | UnsetType = UNSET
    dropped_tiers: list[DroppedTier] | UnsetType = UNSET
    preview: bool | UnsetType = UNSET
    warnings: list[str] | UnsetType = UNSET
    removed: list[str] | UnsetType = UNSET
    deleted_finals: list[DeletedLists] | UnsetType = UNSET
    shortened: list[str] | UnsetType = UNSET
    retired: bool | UnsetType = UNSET
    losses: Losses | UnsetType = UNSET
    family: str | UnsetType = UNSET


def describe(board: Board, now_ms: int) -> BoardAnswer:
    """Describe a board that has a definition, with the windows that are open at `now_ms`."""
    assert board.definition is not None
    return answer_from(
        BoardAnswer,
        board,
        board=board.name,
        definition=full(board.definition),
        written_by=board.agent or None,
        score=_effective_range(board.definition),
        windows=windows_of(board, now_ms),
        overruled=UNSET,
        retired=board.retired or UNSET,
        warnings=[*_warnings(board.definition), *_outlasting_keep(board)] or UNSET,
    )


def describe_named(catalog: Catalog, name: str, now_ms: int) -> BoardAnswer:
    """Describe a board or family in use, or a subboard in any state. Raises as `Catalog.board`."""
    if (subboard := catalog.subboard(name)) is None:
        return describe(catalog.board(name), now_ms)
    answer = describe(catalog.board(subboard.family), now_ms)
    answer.board, answer.family, answer.generation = name, subboard.family, subboard.generation
    answer.retired = subboard.retired or UNSET
    return answer


def _warnings(definition: Definition) -> list[str]:
    warnings = [*band_warnings(definition.bands or ())]
    for index, grouping in enumerate(definition.groups or ()):
        warnings += band_warnings(grouping.bands or (), f"groups[{index}].bands")
        for at, tier in enumerate(grouping.tiers or ()):
            warnings += band_warnings(tier.bands or (), f"groups[{index}].tiers[{at}].bands")
        divided = (tier for tier in grouping.tiers or () if tier.size != "all")
        if names := ", ".join(repr(tier.name) for tier in divided if tier.bands or grouping.bands):
            warnings.append(
                f"groups[{index}]: every division of {names} awards the bands, however few members"
                " it has, and each shard of each agent fills its own. To award them once per tier,"
                " give the tier the size 'all'"
            )
    return warnings


def _outlasting_keep(board: Board) -> list[str]:
    return [
        f"{series.name}: final standings can be revised for {duration_text(series.keep_ms)}, and"
        f" stay that long. To delete them after {duration_text(keep_ms)}, lower `keep` too"
        for counted, keep_ms in retentions_of(board)
        if (series := counted.series).keep_ms is not None and series.keep_ms > keep_ms
    ]


def _effective_range(definition: Definition) -> EffectiveRange:
    if columns := definition.columns:
        return EffectiveRange(
            {column.name: column.min for column in columns},
            {column.name: column.max for column in columns},
        )
    return EffectiveRange(*map(definition.score_format.show, definition.score_range()))


def full(definition: Definition) -> FullDefinition:
    """A definition with its defaults filled in."""
    remembers = "key_retention" in definition.scoring.options
    return answer_from(
        FullDefinition,
        definition,
        ties=definition.tie_order,
        windows=[_full_window(spec) for spec in definition.windows],
        key_retention=duration_text(definition.key_retention_ms) if remembers else None,
        min_entries=definition.min_entries or 1
        if "min_entries" in definition.scoring.options
        else UNSET,
        decimals=definition.decimals or UNSET,
        columns=definition.columns or UNSET,
        best_of=definition.best_of or UNSET,
        bands=definition.bands or UNSET,
        groups=definition.groups or UNSET,
        add=definition.add or UNSET,
        public=definition.public or UNSET,
        review=definition.review or UNSET,
        members=definition.members or ("players" if definition.requires_members else UNSET),
    )


def _full_window(spec: WindowSpec) -> FullWindow:
    grace = keep = None
    certify: bool | UnsetType = UNSET
    if not spec.endless and not spec.slides:
        series = series_of(spec)
        assert series.keep_ms is not None
        grace, keep = duration_text(series.grace_ms), duration_text(series.keep_ms)
        certify = spec.certify
    return FullWindow(
        spec.name,
        spec.zone,
        grace,
        keep,
        spec.start,
        spec.end,
        certify,
        spec.week_start or UNSET,
        spec.reset_hour or UNSET,
        spec.certify_after or UNSET,
        spec.every or UNSET,
        spec.duration or UNSET,
        spec.keep_yesterday or UNSET,
        UNSET if spec.review else False,
        spec.keep_finals or UNSET,
    )


def windows_of(board: Board, now_ms: int) -> list[WindowOfBoard]:
    """The windows of a board as they are at a time, in the definition's order."""
    windows = []
    for name in board.window_names():
        board_window = board.place(board.resolve(name, now_ms))
        window, encoding, next_ms, is_open = board_window.window, board_window.encoding, None, True
        if board_window.is_combined or board_window.ends:
            next_ms = next((ms for ms in (window.start_ms, window.end_ms) if ms > now_ms), None)
        if board_window.ends:  # there are seasons before their beginning and after their end
            is_open = board_window.counted.opens_ms <= window.start_ms <= now_ms < window.end_ms
            if not is_open and window.start_ms <= now_ms and board_window.counted.series.repeats:
                following = board_window.counted.series.after(window)
                next_ms = None if following is None else following.start_ms
        has_end = is_open and next_ms is not None
        windows.append(
            WindowOfBoard(
                name=name,
                tick_ms=encoding.tick_ms if encoding.stored_b(wide=False) else None,
                b=encoding.stored_b(wide=False),
                window=window.id if is_open else None,
                start=rfc3339(window.start_ms) if has_end else None,
                end=rfc3339(window.end_ms) if has_end else None,
                next_reset=time_text(next_ms),
            )
        )
    return windows
