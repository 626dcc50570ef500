"""Compares what a region serves with what the demo expects, and counts the differences. No I/O."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import NamedTuple

from cluster.demo.expected import Place

SHOWN_MAX = 20  # differences kept as text; all are counted
ESTIMATE_ERROR_MAX = 4 * 1.04 / 2**7  # four standard errors with 16,384 registers


@dataclass(slots=True)
class Part:
    """The result for one subject; `things` is how many of it one region has."""

    things: int = 0
    compared: int = 0
    differences: int = 0


class GroupLeader(NamedTuple):
    """A group that was checked, with its expected size and first member."""

    board: str
    group: str
    members: int
    first: str
    score: int


class ShownFinal(NamedTuple):
    """Final standings that are equal in all regions."""

    board: str
    window: str
    members: int
    hash: str
    winner: str


@dataclass(slots=True)
class Estimates:
    """The errors of estimates.

    counted: estimates in one region. greatest: the greatest true count.
    worst: the greatest error, as a fraction of the true count. worst_of: its member.
    """

    counted: int = 0
    greatest: int = 0
    worst: float = 0.0
    worst_of: str = ""

    def take(self, member: str, truth: int, estimate: int) -> bool:
        """Record an estimate; returns whether it is close enough. An error of 1 always is."""
        error = abs(estimate - truth)
        if error / truth > self.worst:
            self.worst, self.worst_of = error / truth, member
        self.counted += 1
        self.greatest = max(self.greatest, truth)
        return error <= max(1.0, ESTIMATE_ERROR_MAX * truth)


@dataclass(slots=True)
class Verdict:
    """The result of a check: how many values were compared, and how many differ.

    parts: the same by subject.
    timeouts: what did not happen in time, and so could not be compared.
    """

    compared: int = 0
    differences: int = 0
    shown: list[str] = field(default_factory=list)
    parts: defaultdict[str, Part] = field(default_factory=lambda: defaultdict(Part))
    timeouts: list[str] = field(default_factory=list)
    groups: list[GroupLeader] = field(default_factory=list)
    finals: list[ShownFinal] = field(default_factory=list)
    estimates: Estimates = field(default_factory=Estimates)

    @property
    def equal(self) -> bool:
        """Whether something was compared, and nothing differed or timed out."""
        return self.compared > 0 and not self.differences and not self.timeouts

    def differ(self, text: str) -> None:
        """Record a difference."""
        self.differences += 1
        if len(self.shown) < SHOWN_MAX:
            self.shown.append(text)

    @contextmanager
    def subject(self, name: str, things: int) -> Iterator[None]:
        """Add the block's comparisons to a part. Only one such block may run at a time."""
        part, compared, differences = self.parts[name], self.compared, self.differences
        yield
        part.things += things
        part.compared += self.compared - compared
        part.differences += self.differences - differences

    def compare(self, what: str, actual: object, expected: object) -> None:
        """Compare one value."""
        self.compared += 1
        if actual != expected:
            self.differ(f"{what} is {actual}, expected {expected}")

    def compare_board(self, where: str, actual: Sequence[Place], expected: Sequence[Place]) -> None:
        """Compare a whole board line by line; a tick of None in `actual` is ignored.

        A member that is missing or in excess is named as such, not as a shift of all that follow.
        """
        by_member = {place.member: place for place in actual}
        if len(by_member) != len(actual):
            self.differ(f"{where}: {len(actual) - len(by_member)} members are shown twice")
        for rank, member, score, tick in expected:
            if (place := by_member.get(member)) is None:
                self.differ(f"{where}: {member!r} is missing (rank {rank}, {score})")
                continue
            self.compare(f"{where}: the score of {member!r}", place.score, score)
            self.compare(f"{where}: the rank of {member!r}", place.rank, rank)
            if place.tick not in (None, tick):
                self.differ(f"{where}: the tick of {member!r} is {place.tick}, expected {tick}")
        for member in sorted(by_member.keys() - {place.member for place in expected}):
            self.differ(f"{where}: {member!r} ({by_member[member].score}) should not be there")
        if by_member.keys() == {place.member for place in expected}:
            for place, right in zip(actual, expected, strict=False):
                if place.member != right.member:
                    self.differ(f"{where}: {place.member!r} is listed instead of {right.member!r}")
                    break
