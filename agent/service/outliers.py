"""Outliers: lists scores far from the others, for an operator to review."""

from __future__ import annotations

from bisect import bisect_left
from dataclasses import replace
from functools import partial

import msgspec
from msgspec import UNSET, UnsetType

from agent.boards.catalog import BoardWindow
from agent.boards.score_format import ScoreFormat, from_units
from agent.crdt.profile import Profile
from agent.entry import Number, Score
from agent.limits import PAGE_DEFAULT
from agent.pairs import member_of
from agent.ranks.outliers import (
    MEMBERS_MIN,
    Fence,
    Outliers,
    fence_of,
    quartile_places,
    read_outliers,
)
from agent.ranks.views import Ranked
from agent.region.consistency import Freshness, freshness_of
from agent.region.overload import Reads
from agent.region.window_lookup import expired
from agent.service.answers import WindowAnswer, time_text, window_fields
from agent.service.dispatch import Context, ReviewRead, action
from agent.service.finals.list_reads import read_list
from agent.service.finals.lookup import FinalRequest, find_final
from agent.service.services import Services
from agent.store.lists.list_file import ListReader

RULE = "tukey far out"


class OutlierRule(msgspec.Struct):
    """The statistics used to flag outliers.

    If `members` is below `members_min`, nothing is flagged and the statistics are null. `spread` is
    `q3` - `q1`; if that is 0, it is a tenth of the absolute median, and at least the smallest
    score step. Scores beyond `fence`, which is 3 spreads past the better quartile, are flagged. On
    a board with columns, all of this refers to the first one, named in `column`.
    """

    name: str
    order: str
    members: int
    members_min: int
    q1: Number | None
    median: Number | None
    q3: Number | None
    spread: Number | None
    fence: Number | None
    column: str | UnsetType = UNSET


class OutlierEntry(msgspec.Struct):
    """A flagged entry. `beyond` is its distance from the quartile, in multiples of `spread`.

    clamped: as in a page of ranks.
    banned: present and true if a row of final standings is now banned or disqualified.
    """

    rank: int
    member: str
    score: Score
    reached_at: str | None
    beyond: float
    clamped: bool | UnsetType = UNSET
    banned: bool | UnsetType = UNSET
    profile: Profile | UnsetType | None = UNSET


class OutliersAnswer(WindowAnswer):
    """A page of a window's outliers, best first. `flagged` is their total number.

    If the window is held beyond its `keep`, they come from its final standings. Erased members are
    then counted, but not listed.
    """

    offset: int
    rule: OutlierRule
    flagged: int
    entries: list[OutlierEntry]


class ListOutliers(ReviewRead):
    """A page of a window's outliers."""

    offset: int = 0
    limit: int = PAGE_DEFAULT


@action("read", load=Reads.RANKS, placement="policy")
async def list_outliers(context: Context, request: ListOutliers) -> OutliersAnswer:
    """List outlier scores for review."""
    services = context.services
    board_window = services.retained_window(request.board, request.window)
    outliers, fresh = await _find(services, board_window, request)
    low, score_format = board_window.definition.low, board_window.definition.score_format
    return OutliersAnswer(
        **window_fields(board_window, fresh),
        offset=request.offset,
        rule=_rule(outliers, score_format, low=low),
        flagged=outliers.flagged,
        entries=[
            _entry(services, board_window, entry, outliers.fence)
            for entry in outliers.entries
            if outliers.fence
        ],
    )


async def _find(
    services: Services, board_window: BoardWindow, request: ListOutliers
) -> tuple[Outliers, Freshness]:
    """The outliers of the live ranks or, once those have expired, of the final standings."""
    board, window = board_window.board.name, board_window.window.id
    if services.ranks_expired(board_window):
        requested = await find_final(services, FinalRequest(board=board, window=window))
        if (certificate := requested.final.in_force) is not None:
            read = partial(_outliers_in_list, board_window, request)
            outliers = await read_list(services, requested, certificate, read)
            return outliers, services.freshness.of(services.queue.state)
        raise expired(board_window)
    outliers = await read_outliers(services.ranks, board_window, request.offset, request.limit)
    outliers = await _with_stored_values(services, board_window, outliers)
    return outliers, freshness_of(outliers.as_of, services.now_ms())


def _outliers_in_list(
    board_window: BoardWindow, request: ListOutliers, reader: ListReader
) -> Outliers:
    total, low = reader.summary.members, board_window.definition.low
    if total < MEMBERS_MIN:
        return Outliers((), total, 0, None, {})

    def leading_score(number: int) -> int:
        return board_window.definition.score_format.leading(reader.row(number).score)

    quartiles = [leading_score(place - 1) for place in quartile_places(total, low=low)]
    fence = fence_of(*sorted(quartiles), low=low)

    def is_within_fence(number: int) -> bool:
        score = leading_score(number)
        return score >= fence.fence if low else score <= fence.fence

    flagged = bisect_left(range(total), True, key=is_within_fence)
    rows = map(reader.row, range(flagged)[request.offset : request.offset + request.limit])
    entries = tuple(
        Ranked(row.rank, row.member.decode(), row.score, row.reached_ms, clamped=False, composite=0)
        for row in rows
        if row.member is not None
    )
    return Outliers(entries, total, flagged, fence, {})


async def _with_stored_values(
    services: Services, board_window: BoardWindow, outliers: Outliers
) -> Outliers:
    """Add the exact scores and times, which a sort key may lack, from the shards that respond."""
    if board_window.computed:
        return outliers
    members = [entry.member.encode() for entry in outliers.entries]
    standings = await services.standings.of(board_window, members)
    entries = tuple(
        entry._replace(score=stored.score, reached_ms=stored.reached_ms, clamped=False)
        if stored is not None and (entry.clamped or stored.score == entry.score)
        else entry
        for entry, stored in zip(outliers.entries, standings, strict=True)
    )
    return replace(outliers, entries=entries)


def _rule(outliers: Outliers, score_format: ScoreFormat, *, low: bool) -> OutlierRule:
    fence, decimals = outliers.fence, score_format.decimals
    column: str | UnsetType = UNSET
    if score_format.columns:
        first = score_format.columns[0]
        column, decimals, low = first.name, first.decimals, first.order == "low"
        if fence is not None and low:  # the column is stored negated
            fence = Fence(-fence.q3, -fence.median, -fence.q1, fence.spread, -fence.fence)
    q1, median, q3, spread, limit = (
        [from_units(units, decimals) for units in fence] if fence else (None,) * 5
    )
    order = "low" if low else "high"
    return OutlierRule(
        RULE, order, outliers.total, MEMBERS_MIN, q1, median, q3, spread, limit, column
    )


def _entry(
    services: Services, board_window: BoardWindow, entry: Ranked, fence: Fence
) -> OutlierEntry:
    low, score_format = board_window.definition.low, board_window.definition.score_format
    leading = score_format.leading(entry.score)
    away = fence.q1 - leading if low else leading - fence.q3
    return OutlierEntry(
        rank=entry.rank,
        member=member_of(entry.member.encode()).decode(),
        score=score_format.show(entry.score),
        reached_at=time_text(entry.reached_ms),
        beyond=float(f"{away / fence.spread:.6g}"),
        clamped=entry.clamped or UNSET,
        banned=services.state.bans.hides(entry.member.encode(), board_window.scope) or UNSET,
    )
