"""Ranks members from a board's entries, following only the documentation.

It shares no code with the agent's score encoding. A member's standing is computed from its list of
entries, and members are compared pairwise as the documentation describes.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from functools import cmp_to_key
from typing import Any, NamedTuple

ALL_START_MS = 946_684_800_000  # 2000-01-01
ALL_SPAN_MS = 1_988_150_400_000  # to 2063-01-01
TICKS_MS = (1, 1_000, 60_000)
TIE_MAX = 32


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


@dataclass(frozen=True, slots=True)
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

    @property
    def bits(self) -> int:
        """How many bits the score leaves to the time."""
        least, greatest = self.score or (0, 0)
        if self.score is None:
            grows = self.rule == "best" or self.grow_only
            least, greatest = (0, 2**28 - 1) if grows else (-(2**27), 2**27 - 1)
        size = max(abs(least), abs(greatest))
        return 53 - len(f"{size:b}") if size else 53

    @property
    def tick_ms(self) -> int:
        """The time resolution of tie-breaking."""
        return next(tick for tick in TICKS_MS if self.span_ms // tick < 2**self.bits)

    def tick_start_ms(self, reached_ms: int) -> int:
        """The start of a time's tick, clamped to the range of ticks that can be encoded."""
        tick: int = (reached_ms - self.start_ms) // self.tick_ms
        tick = min(max(tick, 0), (1 << self.bits) - 1)
        return self.start_ms + tick * self.tick_ms

    def clamped_score(self, score: int) -> int:
        """The score used for ranking, clamped to what Redis can store along with the time."""
        limit = 2**53 - 1
        if self.timed:  # up to ten bits that the time does not need are headroom
            limit >>= max((self.span_ms // self.tick_ms).bit_length(), self.bits - 10)
        return min(max(score, -limit), limit)

    def document(self, **extra: Any) -> dict[str, Any]:
        """The body of the PUT request that defines the board."""
        body: dict[str, Any] = {"rule": self.rule, "order": self.order, "ties": self.ties, **extra}
        if self.grow_only:
            body["grow_only"] = True
        if self.score is not None:
            body["score"] = {"min": self.score[0], "max": self.score[1]}
        if self.kept:
            body["results"] = "keep"
        return body


def standing(rules: Rules, entries: list[OracleEntry]) -> tuple[int, int | None]:
    """A member's score and when it was reached, from all of its entries.

    Their order matters only on `distinct` boards, where each actor's last entry decides.
    """
    if rules.rule in ("distinct", "unique"):
        presence = {entry.actor: entry.present for entry in entries}
        return sum(presence.values()), None
    if rules.rule == "sum":
        increment_times = [entry.at_ms for entry in entries if entry.number > 0]
        return sum(entry.number for entry in entries), max(
            increment_times or [entry.at_ms for entry in entries]
        )
    if rules.rule == "latest":
        newest = max(entry.at_ms for entry in entries)
        return max(entry.number for entry in entries if entry.at_ms == newest), newest
    best = (min if rules.order == "low" else max)(entry.number for entry in entries)
    return best, min(entry.at_ms for entry in entries if entry.number == best)


def lines_of(
    rules: Rules, history: Iterable[OracleEntry], hidden: Iterable[str] = (), tie_max: int = TIE_MAX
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
    rules: Rules, standings: Mapping[str, tuple[int, int | None]], tie_max: int = TIE_MAX
) -> list[Line]:
    """Rank the members with these scores and times.

    Up to `tie_max` members with one score and tick are ordered by their exact times.
    """
    keys = {
        name: (rules.clamped_score(score), rules.timed and rules.tick_start_ms(reached_ms or 0))
        for name, (score, reached_ms) in standings.items()
    }
    tie_sizes = Counter(keys.values())

    def compare(first: str, second: str) -> int:
        """Negative if `first` ranks ahead of `second`."""
        first_score, second_score = (
            rules.clamped_score(standings[name][0]) for name in (first, second)
        )
        if first_score != second_score:
            better = (
                first_score < second_score if rules.order == "low" else first_score > second_score
            )
            return -1 if better else 1
        if rules.timed:
            ticks = [rules.tick_start_ms(standings[name][1] or 0) for name in (first, second)]
            if (
                rules.tick_ms > 1
                and keys[first] == keys[second]
                and tie_sizes[keys[first]] <= tie_max
            ):
                ticks = [standings[name][1] or 0 for name in (first, second)]
            if ticks[0] != ticks[1]:
                earlier = ticks[0] < ticks[1]
                return -1 if earlier == (rules.ties == "first") else 1
        greater = first.encode() > second.encode()
        return -1 if greater == (rules.order == "high") else 1

    lines: list[Line] = []
    for position, member in enumerate(sorted(standings, key=cmp_to_key(compare)), 1):
        score, reached_ms = standings[member]
        rank = position
        if rules.ties == "shared" and lines and lines[-1].score == score:
            rank = lines[-1].rank
        tick_ms = rules.tick_start_ms(reached_ms) if rules.timed and reached_ms else None
        lines.append(Line(rank, member, score, reached_ms, tick_ms))
    return lines
