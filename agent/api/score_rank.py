"""The rank that a score would have, without writing it."""

from __future__ import annotations

from agent.api.answers import WindowAnswer, about
from agent.api.call import Call
from agent.api.http.route import Query, Route
from agent.api.queries import AFTER, MAX_LAG, RANK_CODES, WINDOW
from agent.api.waiting import placed_after
from agent.entry import Score
from agent.errors import Malformed, OutOfRange
from agent.region.overload import Reads
from agent.score_text import SCORE_HINT, from_text

SCORE = Query(
    "score",
    "string",
    "The score to rank: `71.5`, or `points=7,goals=5` with columns.",
    least=1,
    required=True,
)


class ScoreRankAnswer(WindowAnswer):
    """The rank of a new member who reached `score` now.

    `tied` members already have that score. The new member follows them with ties `first`; otherwise
    `rank` is the best rank of the tie. `total` counts existing members only.
    """

    score: Score
    rank: int
    tied: int
    total: int


@Route(
    "GET",
    "/v1/boards/{board}/rank",
    "read",
    query=(SCORE, WINDOW, AFTER, MAX_LAG),
    codes=(*RANK_CODES, "out_of_range"),
)
async def show_score_rank(call: Call) -> ScoreRankAnswer:
    """Get the rank that a score would have."""
    services, query, text = call.services, call.query, call.query["score"]
    if text is None:
        raise Malformed("is required", field="score", hint="for example ?score=60")
    services.overload.check(Reads.RANKS)
    placed = await placed_after(call, call.path("board"), query["window"])
    score_format, encoding = placed.definition.score_format, placed.encoding
    try:
        value = from_text(text)
    except ValueError as error:
        raise Malformed(str(error), field="score", hint=SCORE_HINT) from None
    score = score_format.parse(value, "score")
    if abs(score) > encoding.score_limit:
        detail = f"this window ranks only scores within +-{score_format.show(encoding.score_limit)}"
        raise OutOfRange("out_of_range", detail, field="score")
    next_worse = score + 1 if encoding.low else score - 1
    better, better_or_tied = await services.ranks.count_better(placed, [score, next_worse])
    fresh = services.freshness.shown(better.as_of)
    fresh.require(query["max_lag_ms"])
    return ScoreRankAnswer(
        **about(placed, fresh),
        score=score_format.show(score),
        rank=(better_or_tied if encoding.ties == "first" else better).first + 1,
        tied=better_or_tied.first - better.first,
        total=better.total,
    )
