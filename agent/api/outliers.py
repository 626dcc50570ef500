"""Outliers: lists scores far from the others, for an operator to review."""

from __future__ import annotations

import msgspec

from agent.api.answers import WindowAnswer, about, time_text
from agent.api.call import Call
from agent.api.http.route import Route
from agent.api.queries import AFTER, LIMIT, MAX_LAG, OFFSET, RANK_CODES, WINDOW
from agent.api.waiting import placed_after
from agent.ranks.outliers import MEMBERS_MIN, Fence, read_outliers
from agent.ranks.reads import Ranked
from agent.region.consistency import freshness_of
from agent.region.overload import Reads

RULE = "tukey far out"


class OutlierRule(msgspec.Struct):
    """The statistics used to flag outliers, as integers.

    If `members` is below `members_min`, nothing is flagged and the statistics are null. `spread` is
    `q3` - `q1`; if that is 0, it is a tenth of the absolute median, and at least 1. Scores beyond
    `fence`, which is 3 spreads past the better quartile, are flagged.
    """

    name: str
    order: str
    members: int
    members_min: int
    q1: int | None
    median: int | None
    q3: int | None
    spread: int | None
    fence: int | None


class OutlierEntry(msgspec.Struct):
    """A flagged entry. `beyond` is its distance from the quartile, in multiples of `spread`."""

    rank: int
    member: str
    score: int
    reached_at: str | None
    beyond: float


class OutliersAnswer(WindowAnswer):
    """A page of a window's outliers, best first. `flagged` is their total number."""

    offset: int
    rule: OutlierRule
    flagged: int
    entries: list[OutlierEntry]


@Route(
    "GET",
    "/v1/boards/{board}/outliers",
    "read",
    query=(WINDOW, OFFSET, LIMIT, AFTER, MAX_LAG),
    codes=RANK_CODES,
)
async def list_outliers(call: Call) -> OutliersAnswer:
    """List outlier scores for review."""
    services, query = call.services, call.query
    services.overload.check(Reads.RANKS)
    placed = await placed_after(call, call.path("board"), query["window"])
    low = placed.definition.low
    outliers = await read_outliers(services.ranks, placed, query["offset"], query["limit"])
    fresh = freshness_of(outliers.as_of, services.now_ms())
    fresh.require(query["max_lag_ms"])
    return OutliersAnswer(
        **about(placed, fresh),
        offset=query["offset"],
        rule=OutlierRule(
            RULE,
            "low" if low else "high",
            outliers.total,
            MEMBERS_MIN,
            *(outliers.fence or (None,) * 5),
        ),
        flagged=outliers.flagged,
        entries=[
            _entry(entry, outliers.fence, low=low) for entry in outliers.entries if outliers.fence
        ],
    )


def _entry(entry: Ranked, fence: Fence, *, low: bool) -> OutlierEntry:
    away = fence.q1 - entry.score if low else entry.score - fence.q3
    return OutlierEntry(
        rank=entry.rank,
        member=entry.member,
        score=entry.score,
        reached_at=time_text(entry.reached_ms),
        beyond=float(f"{away / fence.spread:.6g}"),
    )
