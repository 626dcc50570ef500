"""Outliers: finds members whose scores are far from all others, for a moderator to check.

The rule is Tukey's fence for values that are *far out*: three times the spread of the middle half,
beyond its better end (Exploratory Data Analysis, 1977). It uses only the window's own scores, and
flags at most a quarter of a board. outliers.lua has the arithmetic.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import NamedTuple

from agent.boards.catalog import BoardWindow
from agent.ranks.reads import Ranked, Ranks, ranked
from agent.ranks.scripts import Script

OUTLIERS = Script("outliers.lua")
MEMBERS_MIN = 20  # with fewer, quartiles say little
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


async def read_outliers(ranks: Ranks, placed: BoardWindow, offset: int, limit: int) -> Outliers:
    """At most `limit` of the flagged members after the best `offset`."""
    look = await ranks.look(OUTLIERS, placed, (MEMBERS_MIN, SPREADS, offset, limit))
    total, *rest = look.rest or (0,)
    if not rest:
        return Outliers((), total, 0, None, look.as_of)
    numbers, flagged, first, better, flat = rest
    entries = ranked(look, first, better, flat)
    fence = fence_of(*numbers, low=look.encoding.low)
    return Outliers(entries, total, flagged, fence, look.as_of)


def fence_of(q1: int, median: int, q3: int, *, low: bool) -> Fence:
    """The fence of a window by its quartiles, as outliers.lua has it; exact in every size."""
    spread = q3 - q1 or max(1, -(-abs(median) // 10))
    return Fence(q1, median, q3, spread, q1 - SPREADS * spread if low else q3 + SPREADS * spread)
