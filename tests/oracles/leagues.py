"""The oracle for leagues. It shares no code with the agent."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping
from fractions import Fraction
from typing import Any, NamedTuple

Document = Mapping[str, Any]


class Seated(NamedTuple):
    """A member's result in its division, such as `bronze/5a3c9e0011f2a7b-17`."""

    member: str
    division: str
    score: float
    vacant_seats: int = 0

    @property
    def tier(self) -> str:
        """The tier of its division."""
        return self.division.rpartition("/")[0]


def _tier_of(league: Document, row: Seated) -> Document:
    tier: Document = next((each for each in league["tiers"] if each["name"] == row.tier), {})
    return tier


def overfull_divisions(league: Document, rows: Iterable[Seated]) -> list[str]:
    """The divisions with more seats than their size, and those in a tier that is not divided."""
    problems = []
    for row, count in Counter(row._replace(member="", score=0) for row in rows).items():
        size, seats = _tier_of(league, row).get("size", league["size"]), count + row.vacant_seats
        if row.division != f"{row.tier}/all" if size == "all" else seats > size:
            problems.append(f"{row.division} has {seats} seats, but the size {size}")
    return problems


def expected_moves(
    league: Document, rows: Iterable[Seated], *, shared: bool = False, low: bool = False
) -> dict[str, str | None]:
    """Each member's move, given a grouping as it is defined and a window's rows, best first."""
    divisions: dict[str, list[Seated]] = defaultdict(list)
    for row in rows:
        divisions[row.division].append(row)
    moves: dict[str, str | None] = {}
    for division in divisions.values():
        tier, seats = _tier_of(league, division[0]), len(division) + division[0].vacant_seats
        size = tier.get("size", league["size"])
        share = 1 if size == "all" else min(1, Fraction(seats, size))
        up = tier.get("promote", 0) and max(1, int(tier["promote"] * share))
        safe = max(up, size == "all", seats - int(tier.get("relegate", 0) * share))
        for place, row in enumerate(division):
            ahead = [other.score for other in division].index(row.score) if shared else place
            least = league.get("min_score", row.score)
            moves[row.member] = "down" if ahead >= safe else None
            if ahead < up and (row.score <= least if low else row.score >= least):
                moves[row.member] = "up"
    return moves


class ExpectedLeague:
    """Replays a league: call `certify` and `set_tier` in the order of their windows."""

    def __init__(self, league: Document, *, shared: bool = False, low: bool = False) -> None:
        self._league, self._options = league, {"shared": shared, "low": low}
        self._names = [tier["name"] for tier in league["tiers"]]
        self._tiers: dict[str, str] = {}

    def tier(self, member: str) -> str:
        """The tier in which a member plays the next window."""
        return self._tiers.get(member) or self._names[0]

    def set_tier(self, member: str, tier: str) -> None:
        """Apply an administrator's change."""
        self._tiers[member] = tier

    def seat_problems(self, rows: Iterable[Seated]) -> list[str]:
        """What is wrong with the seats of the next window."""
        rows = list(rows)
        return [
            f"{row.member} is seated in {row.tier or 'no tier'}, not in {self.tier(row.member)}"
            for row in rows
            if row.tier != self.tier(row.member)
        ] + overfull_divisions(self._league, rows)

    def certify(self, rows: Iterable[Seated]) -> dict[str, str | None]:
        """Apply the current version of a window's final standings; returns the moves."""
        rows = list(rows)
        moves = expected_moves(self._league, rows, **self._options)
        for row in rows:
            step = {"up": 1, None: 0, "down": -1}[moves[row.member]]
            self._tiers[row.member] = self._names[self._names.index(row.tier) + step]
        return moves
