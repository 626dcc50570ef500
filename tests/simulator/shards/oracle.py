"""The standings that acknowledged requests allow, in plain Python."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from typing import NamedTuple

from agent.boards.definition import Definition


class Result(NamedTuple):
    """An acknowledged entry."""

    agent: str
    member: bytes
    number: int


class Place(NamedTuple):
    """A row of final standings."""

    rank: int
    member: bytes
    score: int


class Oracle:
    """The requests of a run.

    results: by window.
    moderated: the members that were ever banned or erased. A list may lack them.
    hidden: by window, the members that were banned or erased everywhere from its end on.
    """

    def __init__(self, definition: Definition) -> None:
        self._definition = definition
        self.has_deadline = definition.windows[0].certify_after is not None
        self.results: defaultdict[bytes, list[Result]] = defaultdict(list)
        self.moderated: set[bytes] = set()
        self.erased: set[bytes] = set()
        self.hidden: dict[bytes, set[bytes]] = {}

    def has_members(self, space: bytes) -> bool:
        """Whether a window has entries that no erasure removes."""
        return any(result.member not in self.erased for result in self.results[space])

    def scores(self, space: bytes, excluded: Collection[str] = ()) -> dict[bytes, set[int | None]]:
        """Each member's possible scores, if any entries of some agents may be missing."""
        possible: dict[bytes, set[int | None]] = {}
        for agent, member, number in self.results[space]:
            before = possible.get(member, {None})
            after = {self._counted(score, number) for score in before}
            possible[member] = {*after, *(before if agent in excluded else ())}
        return possible

    def _counted(self, score: int | None, number: int) -> int:
        if score is None:
            return number
        if self._definition.rule == "sum":
            return score + number
        return min(score, number) if self._definition.order == "low" else max(score, number)

    def problems(
        self, space: bytes, rows: Sequence[Place], excluded: Collection[str]
    ) -> Iterator[str]:
        """How a list differs from the standings. Without exclusions, each score is exact."""
        possible, listed = self.scores(space, excluded), {row.member: row.score for row in rows}
        for member in sorted(possible.keys() | listed.keys()):
            allowed = possible.get(member, {None})
            if member in self.hidden.get(space, ()):
                allowed = {None}
            elif member in self.moderated:
                allowed = allowed | {None}
            if listed.get(member) not in allowed:
                options = " or ".join(sorted(map(str, allowed)))
                yield f"gives {member.decode()} the score {listed.get(member)}, not {options}"
        if [*rows] != (ranked := self._ranked(listed)):
            yield f"is ranked {rows}, not {ranked}"

    def _ranked(self, scores: dict[bytes, int]) -> list[Place]:
        pairs = [(score, member) for member, score in scores.items()]
        pairs.sort(reverse=self._definition.order != "low")
        in_order, is_shared = [score for score, _ in pairs], self._definition.ties == "shared"
        return [
            Place(1 + (in_order.index(score) if is_shared else number), member, score)
            for number, (score, member) in enumerate(pairs)
        ]
