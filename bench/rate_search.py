"""Finds the highest rate that holds, from rounds whose outcomes are noisy."""

from __future__ import annotations

from dataclasses import dataclass, field
from itertools import pairwise

STEPS = (1.5, 1.2, 1.1)  # by the number of reversals so far
MISS_WEIGHT = 2  # a rate must hold in more than two rounds of three


@dataclass(slots=True)
class RateSearch:
    """A staircase: the rate rises after a round that holds, and falls after one that misses.

    Unlike a bisection, it recovers from a round that a stall of the machine has spoiled.
    """

    rate: int
    rounds: list[tuple[int, bool]] = field(default_factory=list)

    def record(self, held: bool) -> None:
        """Record the outcome at `rate`, and choose the next rate."""
        self.rounds.append((self.rate, held))
        outcomes = [outcome for _, outcome in self.rounds]
        reversals = sum(before != after for before, after in pairwise(outcomes))
        level = min(reversals, len(STEPS) - 1)
        if level and outcomes[-3:] == [held] * 3:  # still far from the limit
            level -= 1
        self.rate = max(1, round(self.rate * STEPS[level] ** (1 if held else -1)))

    @property
    def highest(self) -> int:
        """The rate that best separates rounds that held from those that missed; 0 if none held."""

        def support(limit: int) -> int:
            return sum(1 if held else -MISS_WEIGHT for rate, held in self.rounds if rate <= limit)

        return max(sorted(rate for rate, held in self.rounds if held), key=support, default=0)

    @property
    def upper_estimate(self) -> int:
        """The highest rate that held in any round; 0 if none did.

        After few rounds, one that was spoiled can leave `highest` far below the true limit.
        """
        return max((rate for rate, held in self.rounds if held), default=0)
