"""Outliers: lists scores far from the others, for an operator to review."""

from __future__ import annotations

import msgspec
from msgspec import UNSET, UnsetType

from agent.boards.score_format import ScoreFormat, from_units
from agent.entry import Number, Score
from agent.limits import PAGE_DEFAULT
from agent.ranks.outliers import MEMBERS_MIN, Fence, Outliers, read_outliers
from agent.ranks.views import Ranked
from agent.region.consistency import freshness_of
from agent.region.overload import Reads
from agent.service.answers import WindowAnswer, time_text, window_fields
from agent.service.dispatch import Context, RankRead, action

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
    """A flagged entry. `beyond` is its distance from the quartile, in multiples of `spread`."""

    rank: int
    member: str
    score: Score
    reached_at: str | None
    beyond: float


class OutliersAnswer(WindowAnswer):
    """A page of a window's outliers, best first. `flagged` is their total number."""

    offset: int
    rule: OutlierRule
    flagged: int
    entries: list[OutlierEntry]


class ListOutliers(RankRead):
    """A page of a window's outliers."""

    offset: int = 0
    limit: int = PAGE_DEFAULT


@action("read", load=Reads.RANKS)
async def list_outliers(context: Context, request: ListOutliers) -> OutliersAnswer:
    """List outlier scores for review."""
    services = context.services
    board_window = services.window(request.board, request.window)
    low, score_format = board_window.definition.low, board_window.definition.score_format
    outliers = await read_outliers(services.ranks, board_window, request.offset, request.limit)
    fresh = freshness_of(outliers.as_of, services.now_ms())
    return OutliersAnswer(
        **window_fields(board_window, fresh),
        offset=request.offset,
        rule=_rule(outliers, score_format, low=low),
        flagged=outliers.flagged,
        entries=[
            _entry(entry, outliers.fence, score_format, low=low)
            for entry in outliers.entries
            if outliers.fence
        ],
    )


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


def _entry(entry: Ranked, fence: Fence, score_format: ScoreFormat, *, low: bool) -> OutlierEntry:
    leading = score_format.leading(entry.score)
    away = fence.q1 - leading if low else leading - fence.q3
    return OutlierEntry(
        rank=entry.rank,
        member=entry.member,
        score=score_format.show(entry.score),
        reached_at=time_text(entry.reached_ms),
        beyond=float(f"{away / fence.spread:.6g}"),
    )
