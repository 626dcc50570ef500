"""The rank that a score would have, without writing it."""

from __future__ import annotations

from agent.boards.score_text import SCORE_HINT, from_text
from agent.entry import Score
from agent.errors import Malformed, OutOfRange
from agent.region.overload import Reads
from agent.service.answers import WindowAnswer, window_fields
from agent.service.dispatch import RankContext, RankRead, action


class ScoreRankAnswer(WindowAnswer):
    """The rank of a new member who reached `score` now.

    `tied` members already have that score. The new member follows them with ties `first`; otherwise
    `rank` is the best rank of the tie. `total` counts existing members only.
    """

    score: Score
    rank: int
    tied: int
    total: int


class ShowScoreRank(RankRead):
    """The score to rank, in the notation of agent/boards/score_text.py. It is required."""

    score: str | None = None

    def score_text(self) -> str:
        """The score, or `Malformed` if it is missing."""
        if self.score is None:
            raise Malformed("is required", field="score", hint="for example ?score=60")
        return self.score

    def check_before_waiting(self) -> None:
        """Reject a missing score."""
        self.score_text()


@action("read", load=Reads.RANKS)
async def show_score_rank(context: RankContext, request: ShowScoreRank) -> ScoreRankAnswer:
    """Get the rank that a score would have."""
    services, text = context.services, request.score_text()
    board_window = services.window(request.board, request.window)
    score_format, encoding = board_window.definition.score_format, board_window.encoding
    try:
        value = from_text(text)
    except ValueError as error:
        raise Malformed(str(error), field="score", hint=SCORE_HINT) from None
    score = score_format.parse(value, "score")
    if abs(score) > encoding.score_limit:
        detail = f"this window ranks only scores within +-{score_format.show(encoding.score_limit)}"
        raise OutOfRange("out_of_range", detail, field="score")
    next_worse = score + 1 if encoding.low else score - 1
    better, better_or_tied = await services.ranks.count_better(board_window, [score, next_worse])
    fresh = services.freshness.shown(better.as_of)
    return ScoreRankAnswer(
        **window_fields(board_window, fresh),
        score=score_format.show(score),
        rank=(better_or_tied if encoding.ties == "first" else better).first + 1,
        tied=better_or_tied.first - better.first,
        total=better.total,
    )
