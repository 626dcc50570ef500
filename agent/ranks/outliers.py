"""Outliers: finds members whose scores are far from all others, for a moderator to check.

The rule is Tukey's fence for values that are *far out*: three times the spread of the middle half,
beyond its better end (Exploratory Data Analysis, 1977). It uses only the window's own scores, and
flags at most a quarter of a board. With columns, it considers only the first one.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from agent.boards.catalog import BoardWindow
from agent.ranks.reads import Ranks
from agent.ranks.views import Ranked

MEMBERS_MIN = 20  # with fewer, quartiles are not meaningful
SPREADS = 3


class Fence(NamedTuple):
    """The quartiles of a window's scores, and the score beyond which members are flagged."""

    q1: int
    median: int
    q3: int
    spread: int
    fence: int


@dataclass(frozen=True, slots=True)
class Outliers:
    """A page of the flagged members of a window, best first.

    total: the members of the window; with fewer than MEMBERS_MIN there is no fence.
    flagged: how many of them are beyond the fence.
    as_of: as in a `View`.
    """

    entries: tuple[Ranked, ...]
    total: int
    flagged: int
    fence: Fence | None
    as_of: Mapping[str, int | None]


async def read_outliers(
    ranks: Ranks, board_window: BoardWindow, offset: int, limit: int
) -> Outliers:
    """At most `limit` of the flagged members after the best `offset`."""
    head, low = await ranks.page(board_window, 0, 0), board_window.encoding.low
    if head.total < MEMBERS_MIN:
        return Outliers((), head.total, 0, None, head.as_of)
    places = quartile_places(head.total, low=low)
    score_format = board_window.definition.score_format
    quartiles = map(score_format.leading, await _scores_at(ranks, board_window, places))
    fence = fence_of(*sorted(quartiles), low=low)
    threshold = score_format.greatest_with(fence.fence)
    (beyond,) = await ranks.count_better(board_window, [threshold])
    count = min(limit, beyond.first - offset)
    rows = (await ranks.page(board_window, offset, count)).entries if count > 0 else ()
    sign = -1 if low else 1  # scores may have changed between the reads
    entries = tuple(row for row in rows if sign * row.score > sign * threshold)
    return Outliers(entries, head.total, beyond.first, fence, head.as_of)


def quartile_places(total: int, *, low: bool) -> list[int]:
    """The positions of the quartiles in a ranking, where the best member has position 1."""
    places = [-(-quarter * total // 4) for quarter in (1, 2, 3)]  # from the lowest score
    return places if low else [total + 1 - place for place in places]


async def _scores_at(ranks: Ranks, board_window: BoardWindow, places: Sequence[int]) -> list[int]:
    """Bisect for the worst scores that fewer than `place` members beat."""
    limit, worse = board_window.encoding.score_limit, 1 if board_window.encoding.low else -1
    scores = [-worse * limit] * len(places)
    for bit in range(limit.bit_length(), -1, -1):
        probes = [score + worse * 2**bit for score in scores]
        for index, view in enumerate(await ranks.count_better(board_window, probes)):
            if view.first < places[index]:
                scores[index] = probes[index]
    return scores


def fence_of(q1: int, median: int, q3: int, *, low: bool) -> Fence:
    """The fence of a window by its quartiles."""
    spread = q3 - q1 or max(1, -(-abs(median) // 10))
    return Fence(q1, median, q3, spread, q1 - SPREADS * spread if low else q3 + SPREADS * spread)
