"""The phases in which an agent leaves the ring, which advance as its peers acknowledge its data.

    draining -> removing -> left

The status "removed" is written only after every peer has acknowledged all data that the agent had
when it accepted its last write. The agent exits only after every peer has that status too.
"""

from __future__ import annotations

from collections.abc import Container, Mapping
from enum import StrEnum
from typing import NamedTuple

from agent.replica.exchange import PeerView, Target
from agent.replica.state import State


class Phase(StrEnum):
    """An agent's progress in leaving the ring."""

    DRAINING = "draining"
    REMOVING = "removing"
    LEFT = "left"


class Departure(NamedTuple):
    """A phase, and the data that every peer must have before the next phase begins."""

    phase: Phase
    target: Target

    def lacking(
        self, peers: Mapping[str, PeerView], informed: Container[str]
    ) -> dict[str, int | None]:
        """The peers that lack the target, each with its missing log entries (None if unknown).

        Args:
            informed: the peers that have rejected this agent because it was removed.
        """
        lacking = {name: view for name, view in peers.items() if not view.has(self.target)}
        if self.phase == Phase.REMOVING:
            return {name: 0 for name in lacking if name not in informed}
        log, lsn = self.target.log, self.target.lsn
        return {name: view.behind(log, lsn) for name, view in lacking.items()}


def current(before: Departure | None, state: State) -> Departure:
    """Continue a departure, or begin draining. Draining restarts if the log ID has changed."""
    if before is not None and (before.phase != Phase.DRAINING or before.target.log == state.log):
        return before
    return Departure(Phase.DRAINING, Target(state.vv, state.log, state.lsn))


def removing(state: State) -> Departure:
    """Begin the phase that replicates the status "removed", which was just written."""
    return Departure(Phase.REMOVING, Target({state.inc: state.seq}, state.log, state.lsn))


def next_phase(
    departure: Departure, state: State, peers: Mapping[str, PeerView], informed: Container[str]
) -> Phase:
    """The phase that may begin now, or the current phase if the agent must wait."""
    if departure.lacking(peers, informed):
        return departure.phase
    if departure.phase == Phase.REMOVING:
        return Phase.LEFT
    return Phase.REMOVING if state.ring.stays_without(state.agent) else Phase.DRAINING
