"""The standings that acknowledged requests allow, in plain Python."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from typing import NamedTuple

from agent.boards.definition import Definition
from tests.oracles.scores import Ranked, rows_of, score_of


class Result(NamedTuple):
    """An acknowledged entry."""

    agent: str
    member: bytes
    number: int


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
        numbers = [number] if score is None else [score, number]
        return score_of(self._definition.rule, numbers, self._definition.order)

    def problems(
        self, space: bytes, rows: Sequence[Ranked], excluded: Collection[str]
    ) -> Iterator[str]:
        """How a list differs from the standings. Without exclusions, each score is exact."""
        possible = self.scores(space, excluded)
        listed = {row.member.encode(): row.score for row in rows}
        for member in sorted(possible.keys() | listed.keys()):
            allowed = possible.get(member, {None})
            if member in self.hidden.get(space, ()):
                allowed = {None}
            elif member in self.moderated:
                allowed = allowed | {None}
            if listed.get(member) not in allowed:
                options = " or ".join(sorted(map(str, allowed)))
                yield f"gives {member.decode()} the score {listed.get(member)}, not {options}"
        scores, definition = {row.member: row.score for row in rows}, self._definition
        if [*rows] != (ranked := rows_of(scores, definition.order, str(definition.ties))):
            yield f"is ranked {rows}, not {ranked}"
