"""Checks the votes of certification by deadline, from their stored bytes and plain integers.

finals.py checks the result: a version has one content, with all entries of the agents it names.
"""

from __future__ import annotations

from collections import Counter

import msgpack

from agent.crdt.cell import Row
from tests.simulator import plain
from tests.simulator.agent import SimulatedAgent

EDGE_BYTES = 32  # a vote is a digest, a certificate and a hash


def absent_in(certificate: bytes) -> list[str]:
    """The agents that a stored certificate leaves out by deadline."""
    fields = msgpack.unpackb(certificate)
    return list(fields[5] or ()) if len(fields) > 5 else []


class Votes:
    """All votes of a run."""

    def __init__(self, seen: Counter[str]) -> None:
        self._seen = seen
        self._cast: dict[tuple[bytes, int], dict[str, bytes]] = {}
        self._proposed: set[tuple[bytes, bytes]] = set()

    def was_proposed(self, space: bytes, certificate: bytes) -> bool:
        """Whether an agent has voted for this certificate."""
        return (space, certificate) in self._proposed

    def problems(self, agent: SimulatedAgent, row: Row, *, has_lost_disk: bool) -> list[str]:
        """What is wrong with a frozen mark that an agent has just written."""
        space, proposal = row.member, row.body[EDGE_BYTES:-EDGE_BYTES]
        cast, window = self._cast.setdefault((space, row.major), {}), plain.split(space)[1]
        if cast.get(agent.name, proposal) != proposal and not has_lost_disk:
            return [f"{agent.name} has changed its vote for {window}"]
        if not proposal or not isinstance(msgpack.unpackb(proposal), list):
            return []  # thawed, or frozen without a vote
        cast[agent.name] = proposal
        self._seen["vote on a revision"] += bool(row.major)
        self._seen["votes split"] += len(set(cast.values())) > 1
        if self.was_proposed(space, proposal):
            return []
        self._proposed.add((space, proposal))
        present, absent = msgpack.unpackb(proposal)[2], absent_in(proposal)
        if len(present) <= len(absent):
            return [f"{agent.name} proposes {window} with {present} and without {absent}"]
        if absent and not _is_overdue(agent, space):
            return [f"{agent.name} leaves {absent} out of {window} before its deadline"]
        return []


def _is_overdue(agent: SimulatedAgent, space: bytes) -> bool:
    placed = agent.state.catalog.window_of(space)
    definition = None if placed is None else placed.board.definition
    if definition is None:
        return True
    after = definition.windows[-1].certify_after
    closes_ms = plain.times_of(definition, plain.split(space)[1])[0]
    return (
        after is not None and closes_ms + plain.duration_ms(after) <= agent.certifying.around.now_ms
    )
