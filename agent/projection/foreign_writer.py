"""Detects that this agent shares its Redis with an agent that it does not replicate with. Pure.

An agent started without seeds founds its own ring under the same ring name. If it took over the
lease, it would replace the region's ranks with the few entries that it has.
"""

from __future__ import annotations

from agent.ranks.keys import Watermark
from agent.replica.state import State


class ForeignWriter:
    """Tracks the foreign agent that was seen writing to Redis.

    name: that agent's name; empty if there is none.
    blocks: whether this agent must not project. Only an agent without peers is blocked. It stays
        blocked when Redis is emptied, because it could otherwise win the race to rebuild.
    """

    def __init__(self, watermark_key: str, *, has_seeds: bool) -> None:
        self.name = ""
        self.blocks = False
        self._watermark_key = watermark_key
        self._has_seeds = has_seeds
        self._same_name_watermark: Watermark | None = None

    def observe(self, watermark: Watermark | None, state: State, *, lapsed: bool) -> bool:
        """Examine a watermark of this ring and region; returns whether it is foreign.

        Args:
            lapsed: the watermark has not changed for the duration of a lease.
        """
        alone = not state.ring.peers_of(state.agent)
        if not alone:
            self.name, self.blocks = "", False
        if watermark is None or not _is_foreign(watermark, state):
            return False
        leased = watermark.lease_until_ms > 0 and not lapsed
        if watermark.claim.agent == state.agent:
            # A watermark that does not advance was left by this agent before it lost its database.
            previous, self._same_name_watermark = self._same_name_watermark, watermark
            confirmed = leased and previous is not None and previous.batch != watermark.batch
        elif self._has_seeds and not state.caught_up:
            confirmed = alone and not leased  # a joining agent has yet to meet the lease holder
        else:
            confirmed = alone or leased
        if confirmed:
            self.name, self.blocks = watermark.claim.agent, alone
        return True

    @property
    def message(self) -> str:
        """The problem and its remedy, for an operator."""
        problem = f"Redis holds the ranks of another agent, {self.name!r}, which is not a peer"
        if not self.blocks:
            return f"{problem}; ranks may be incomplete. Stop that agent or set its ring.seeds"
        return (
            f"{problem}, so this agent does not write to it. Give each agent a unique agent.name"
            " and set ring.seeds, or use a separate Redis. If the other agent is permanently gone,"
            f" delete the key {self._watermark_key} instead. Then restart this agent"
        )


def _is_foreign(watermark: Watermark, state: State) -> bool:
    claim = watermark.claim
    if claim.log == state.log or not state.vv.keys().isdisjoint(watermark.vv):
        return False
    if claim.agent == state.agent:
        return bool(watermark.vv)
    return claim.agent not in state.ring.agents
