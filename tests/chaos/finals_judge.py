"""Checks every final standings ever served against the entries that were sent. No I/O.

A *contest* is a board with one short season, in which each member has one entry. Its final
standings must contain every acknowledged entry, may contain indefinite ones, and must be ranked as
the board was defined when they were played. A deadline excuses only the entries that were sent to
the regions of the agents it left out, and those must be a minority.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from dataclasses import dataclass, field
from typing import NamedTuple

from cluster.demo.expected import FINAL
from cluster.demo.windows import Window
from cluster.local_ring.board_spec import BoardSpec
from tests.chaos.layout import region_of
from tests.chaos.ledger import Loss, Outcome
from tests.oracles.scores import Rules, ranked

MAJORITY_MIN = 2  # of the three or more agents that a deadline needs


class Played(NamedTuple):
    """A member's only entry."""

    agent: str
    score: int
    at_ms: int
    outcome: Outcome


class Served(NamedTuple):
    """Final standings as an agent returned them. rows: rank, member and score.

    absent, agreed: the agents that a deadline left out, and the number that certified it.
    """

    generation: int
    version: int
    hash: str
    total: int
    rows: tuple[tuple[int, str, int], ...]
    conflict: bool = False
    absent: tuple[str, ...] = ()
    agreed: int = 0


@dataclass(slots=True)
class Contest:
    """One contest, with everything that was sent to it and read from it.

    has_deadline: whether its season has `certify_after`.
    ending: `reset` or `retire`, if that request may have been applied.
    served: each distinct response, with the agent that returned it first.
    last: each agent's response after convergence; None if it has no final standings.
    lookups: each distinct hash, rank, member, score and total, with its first agent.
    """

    spec: BoardSpec
    window: Window
    entries: dict[str, Played] = field(default_factory=dict)
    has_deadline: bool = False
    ending: str = ""
    served: dict[Served, str] = field(default_factory=dict)
    last: dict[str, Served | None] = field(default_factory=dict)
    reads: int = 0
    lookups: dict[tuple[str, int, str, int, int], str] = field(default_factory=dict)


def wrong_finals(contest: Contest, losses: Collection[Loss]) -> Iterator[str]:
    """Describe everything that was wrong with a contest's responses, at any time."""
    hashes: dict[tuple[int, int], set[str]] = {}
    for served, agent in contest.served.items():
        hashes.setdefault((served.generation, served.version), set()).add(served.hash)
        for problem in _wrong_rows(contest, served, losses):
            ending = f" ({contest.ending})" if contest.ending else ""
            yield f"{agent} served the final of {contest.spec.name}{ending} {problem}"
        rows = {(*row, served.total) for row in served.rows}
        for (hash_, *row), source in contest.lookups.items():
            if hash_ == served.hash and not served.generation and tuple(row) not in rows:
                yield f"{source} returned a WRONG LOOKUP in {contest.spec.name}: {row}"
    for (_, version), known in hashes.items():
        if len(known) > 1:
            short = ", ".join(sorted(each[:12] for each in known))
            yield f"version {version} of {contest.spec.name} had {len(known)} hashes: {short}"


def _wrong_rows(contest: Contest, served: Served, losses: Collection[Loss]) -> Iterator[str]:
    members = {member for _, member, _ in served.rows}
    # A reset follows the last response, so only a delayed request can reach the next generation.
    outcomes = (Outcome.INDEFINITE,) if served.generation else (Outcome.OK, Outcome.INDEFINITE)
    allowed = {member for member, entry in contest.entries.items() if entry.outcome in outcomes}
    if members - allowed:
        yield f"with members that it must not have: {sorted(members - allowed)}"
        return
    if served.generation:
        return
    if served.absent and not contest.has_deadline:
        yield f"without {list(served.absent)}, although it has no deadline"
    if served.absent and served.agreed < MAJORITY_MIN:
        yield f"certified by a MINORITY, without {list(served.absent)}"
    absent = {region_of(agent) for agent in served.absent}
    excused = {name for name, entry in contest.entries.items() if entry.agent in absent}
    if missing := _required(contest, losses) - excused - members:
        yield f"INCOMPLETE: {len(members)} members, without {sorted(missing)}"
    spec, window, entries = contest.spec, contest.window, contest.entries
    rules = Rules(
        spec.rule, spec.order, spec.ties, start_ms=window.start_ms, span_ms=window.span_ms
    )
    standings = {name: (entries[name].score, entries[name].at_ms) for name in members}
    expected = tuple(line[:3] for line in ranked(rules, standings, FINAL))
    if served.rows != expected:
        yield f"with WRONG RANKS OR SCORES: {served.rows}, expected {expected}"
    if served.total != len(served.rows):
        yield f"with {len(served.rows)} rows, but a total of {served.total}"
    if served.conflict:
        yield "with a conflict"


def unsettled_final(contest: Contest, losses: Collection[Loss]) -> str:
    """Say why a contest's last responses cannot be its permanent state; empty if they can."""
    name = contest.spec.name
    lacking = [agent for agent, served in contest.last.items() if served is None]
    if not lacking:
        return ""
    if len(lacking) < len(contest.last):
        return f"the final of {name} is served, but not by {', '.join(lacking)}"
    if not contest.ending and _required(contest, losses) and not _lost(losses, name, ""):
        return f"{name} has entries but no final"
    certified = any(served.generation == 0 for served in contest.served)
    if certified and not _lost(losses, name, ""):
        return f"the final of {name} was served and has disappeared"
    return ""


def _required(contest: Contest, losses: Collection[Loss]) -> set[str]:
    return {
        member
        for member, entry in contest.entries.items()
        if entry.outcome is Outcome.OK and not _lost(losses, contest.spec.name, member)
    }


def _lost(losses: Collection[Loss], board: str, member: str) -> bool:
    return any((board, member) in loss.members for loss in losses)
