"""Tracks the time before which no agent can have begun a revision that is unknown here."""

from __future__ import annotations

from agent.replica.state import State


class HeardTime:
    """The latest time on the boards' clock up to which this agent has all agents' writes.

    Replication reports wall-clock times, and the boards' clock may be a manual one. So it notes a
    reading of both, and uses that reading once replication has passed it.
    """

    def __init__(self) -> None:
        self._reading: tuple[int, int] | None = None  # wall clock, boards' clock
        self._heard_ms = 0

    def at(self, state: State, wall_ms: int, now_ms: int) -> int:
        """Return the time, given both clocks now. Call it regularly."""
        reading = wall_ms, now_ms
        times = (state.times.get(peer.name, 0) for peer in state.ring.peers_of(state.agent))
        replicated_ms = min(times, default=reading[0])
        if self._reading is None or reading[0] <= max(replicated_ms, self._reading[0]):
            self._reading = reading  # also after the wall clock was set back
        if self._reading[0] <= replicated_ms:
            self._heard_ms, self._reading = self._reading[1], reading
        return min(self._heard_ms, now_ms)
