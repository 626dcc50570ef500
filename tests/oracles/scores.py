"""The model of scoring rules and ranks, which all tests share. It follows only the manual.

The installed demo needs `sum`, `best`, `latest` and the order of ties, so those are in
cluster/demo/expected.py. This module adds means, `best_of`, actors, bans and clamped scores.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from functools import cached_property
from typing import Any, NamedTuple

from cluster.demo.expected import LIVE, Ranking, counted
from cluster.demo.windows import ALL
from cluster.local_ring.board_spec import ACTED, BoardSpec

ALL_START_MS, ALL_SPAN_MS = ALL.start_ms, ALL.span_ms


def standing_of(
    rule: str, results: Iterable[tuple[int, int]], order: str = "high", best_of: int | None = None
) -> tuple[int, int]:
    """A score and when it was reached, from the number and time of one or more results."""
    if best_of:
        sign = 1 if order == "low" else -1
        results = sorted(results, key=lambda each: (sign * each[0], each[1]))[:best_of]
    total, count = None, 0
    for number, at_ms in results:
        total = counted(total, number, at_ms, "sum" if rule == "mean" else rule, order)
        count += 1
    assert total is not None, "a standing needs a result"
    return mean_of(total.score, count) if rule == "mean" else total.score, total.reached_ms


def score_of(rule: str, numbers: Iterable[int], order: str = "high") -> int:
    """The score after one or more entries, oldest first."""
    return standing_of(rule, ((number, at) for at, number in enumerate(numbers)), order)[0]


def mean_of(total: int, count: int) -> int:
    """A mean in thousandths, rounded down."""
    return 1_000 * total // count


class Ranked(NamedTuple):
    """A ranked member without its time."""

    rank: int
    member: str
    score: int


def rows_of(scores: Mapping[str, int], order: str = "high", ties: str = "member") -> list[Ranked]:
    """Rank the scores of a board with `member` or `shared` ties."""
    assert ties in ("member", "shared"), "other ties need times"
    ranking = Ranking(BoardSpec("", "sum", order, ties))
    places = ranking.places((member, score, 0) for member, score in scores.items())
    return [Ranked(*place[:3]) for place in places]


class OracleEntry(NamedTuple):
    """One entry with an explicit time: a number, or an actor's presence."""

    member: str
    number: int
    at_ms: int
    actor: str = ""
    present: bool = True


class Line(NamedTuple):
    """A ranked member. `reached_ms` is exact; `tick_ms` is its tick's start if time breaks ties."""

    rank: int
    member: str
    score: int
    reached_ms: int | None
    tick_ms: int | None


@dataclass(frozen=True)
class Rules:
    """The ranking settings of one window of a board."""

    rule: str
    order: str = "high"
    ties: str = "first"
    grow_only: bool = False
    score: tuple[int, int] | None = None
    kept: bool = False
    start_ms: int = ALL_START_MS
    span_ms: int = ALL_SPAN_MS

    @property
    def timed(self) -> bool:
        """Whether ties are broken by time."""
        return self.ties in ("first", "last")

    @cached_property
    def ranking(self) -> Ranking:
        """The order of scores that need no clamping."""
        spec = BoardSpec("", self.rule, self.order, self.ties, self.grow_only, self.score)
        return Ranking(spec, ALL._replace(start_ms=self.start_ms, span_ms=self.span_ms))

    def tick_start_ms(self, reached_ms: int) -> int:
        """The start of a time's tick, clamped to the range of ticks that can be encoded."""
        return self.start_ms + (self.ranking.tick_of(reached_ms) or 0) * self.ranking.tick_ms

    def clamped_score(self, score: int) -> int:
        """The score used for ranking, clamped to what Redis can store along with the time."""
        limit = 2**53 - 1
        if self.timed:  # up to ten bits that the time does not need are headroom
            time_bits = (self.span_ms // self.ranking.tick_ms).bit_length()
            limit >>= max(time_bits, self.ranking.tie_bits - 10)
        return min(max(score, -limit), limit)

    def document(self, **extra: Any) -> dict[str, Any]:
        """The body of the PUT request that defines the board."""
        return self.ranking.spec.document() | ({"results": "keep"} if self.kept else {}) | extra


def standing(rules: Rules, entries: list[OracleEntry]) -> tuple[int, int | None]:
    """A member's score and when it was reached, from all of its entries.

    Their order matters only on `distinct` boards, where each actor's last entry decides.
    """
    if rules.rule in ACTED:
        presence = {entry.actor: entry.present for entry in entries}
        return sum(presence.values()), None
    return standing_of(rules.rule, ((it.number, it.at_ms) for it in entries), rules.order)


def lines_of(
    rules: Rules, history: Iterable[OracleEntry], hidden: Iterable[str] = (), tie_max: float = LIVE
) -> list[Line]:
    """A board's ranking, best first, without the banned members in `hidden`."""
    by_member: dict[str, list[OracleEntry]] = {}
    for entry in history:
        by_member.setdefault(entry.member, []).append(entry)
    for member in hidden:
        by_member.pop(member, None)
    standings = {name: standing(rules, entries) for name, entries in by_member.items()}
    return ranked(rules, standings, tie_max)


def ranked(
    rules: Rules, standings: Mapping[str, tuple[int, int | None]], tie_max: float = LIVE
) -> list[Line]:
    """Rank the members with these scores and times.

    Up to `tie_max` members with one score and tick are ordered by their exact times.
    """
    rows = [(name, rules.clamped_score(score), ms or 0) for name, (score, ms) in standings.items()]
    lines = []
    for rank, member, _, _ in rules.ranking.places(rows, tie_max):
        score, reached_ms = standings[member]
        tick_ms = rules.tick_start_ms(reached_ms) if rules.timed and reached_ms else None
        lines.append(Line(rank, member, score, reached_ms, tick_ms))
    return lines
