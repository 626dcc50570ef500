"""The oracle for leagues. It shares no code with the agent."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

Document = Mapping[str, Any]


class Seated(NamedTuple):
    """A member's result in its division, such as `bronze/5a3c9e0011f2a7b-17`."""

    member: str
    division: str
    score: float

    @property
    def tier(self) -> str:
        """The tier of its division."""
        return self.division.rpartition("/")[0]


def expected_moves(
    league: Document, rows: Iterable[Seated], *, shared: bool = False, low: bool = False
) -> dict[str, str | None]:
    """Each member's move, given a grouping as it is defined and a window's rows, best first."""
    divisions: dict[str, list[Seated]] = defaultdict(list)
    for row in rows:
        divisions[row.division].append(row)
    moves: dict[str, str | None] = {}
    for division in divisions.values():
        (tier,) = (each for each in league["tiers"] if each["name"] == division[0].tier)
        filled, size = min(len(division), league["size"]), league["size"]
        up = tier.get("promote", 0) and max(1, tier["promote"] * filled // size)
        safe = len(division) - tier.get("relegate", 0) * filled // size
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
        sizes = Counter(row.division for row in rows)
        return [
            f"{row.member} is seated in {row.tier or 'no tier'}, not in {self.tier(row.member)}"
            for row in rows
            if row.tier != self.tier(row.member)
        ] + [f"{name} has {n} members" for name, n in sizes.items() if n > self._league["size"]]

    def certify(self, rows: Iterable[Seated]) -> dict[str, str | None]:
        """Apply the current version of a window's final standings; returns the moves."""
        rows = list(rows)
        moves = expected_moves(self._league, rows, **self._options)
        for row in rows:
            step = {"up": 1, None: 0, "down": -1}[moves[row.member]]
            self._tiers[row.member] = self._names[self._names.index(row.tier) + step]
        return moves
