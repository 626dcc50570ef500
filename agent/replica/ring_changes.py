"""Operations on the ring: announce an agent, change its status, renew its incarnation."""

from __future__ import annotations

from dataclasses import dataclass, replace

from agent.crdt.member_status import Status
from agent.errors import NotFound
from agent.limits import EPOCH_MAX
from agent.replica import membership
from agent.replica.exchange import Boot
from agent.replica.features import FEATURES
from agent.replica.membership import Cause, agent_key, incarnation_key
from agent.replica.operation import Operation
from agent.replica.state import State
from agent.replica.write_batch import WriteBatch


@dataclass(frozen=True, slots=True)
class Announce(Operation):
    """Tell the ring who this agent is, how it is reached, and as which process it writes.

    version: of its program, to be shown; empty: not known.
    """

    region: str
    url: str
    version: str = ""
    features: frozenset[str] = FEATURES
    shards: tuple[int, ...] = ()
    uploads: tuple[str, ...] | None = None

    def writes(self, state: State) -> bool:
        """Only where the ring does not know all of it yet."""
        known = state.ring.agents.get(state.agent)
        return known is None or self != Announce(
            known.region, known.url, known.version, known.features, known.shards, known.uploads
        )

    def apply(self, batch: WriteBatch) -> bool:
        """Write this agent's cell where it differs, and that of its incarnation."""
        state = batch.state
        key = agent_key(state.agent)
        body = membership.pack_agent(
            self.region, self.url, self.version, self.features, self.shards, self.uploads
        )
        current = batch.value(key)
        changed = current is None or current[2] != body
        if changed:
            epoch, status = (1, 0) if current is None else (current[0] + 1, current[1])
            changed = epoch <= EPOCH_MAX or status == Status.REMOVED
            if changed:
                batch.write(key, (epoch, status, body))
        if not state.retired_because:
            batch.replace(incarnation_key(state.agent, state.inc), (*state.boot, b""))
        return changed


@dataclass(frozen=True, slots=True)
class ChangeAgent(Operation):
    """An operator's change of an agent in the ring: its status moves on, or its URL changes."""

    name: str
    status: Status | None = None
    url: str | None = None

    def apply(self, batch: WriteBatch) -> bool:
        """Write the agent's cell where that changes it."""
        key = agent_key(self.name)
        current = batch.value(key)
        if current is None:
            raise NotFound("unknown_agent", f"the ring has no agent {self.name!r}")
        new = membership.changed(self.name, current, self.status, self.url)
        if new is not None:
            batch.check_member()
            batch.write(key, new)
        return new is not None


class IdentityChange(Operation):
    """A change of the incarnations that may write, or of what this agent knows of itself."""

    __slots__ = ()

    def writes(self, state: State) -> bool:
        """Never as the incarnation that was in use before."""
        return False


@dataclass(frozen=True, slots=True)
class NewIncarnation(IdentityChange):
    """Go on under a new incarnation and a new log id; the old ones are never written again."""

    inc: int
    log: int

    alone = True

    def apply(self, batch: WriteBatch) -> bool:
        """Change the identity, and write its cell."""
        state = batch.state = replace(
            batch.state, inc=self.inc, log=self.log, seq=0, retired_because=None
        )
        batch.own_seq = 1
        batch.replace(incarnation_key(state.agent, self.inc), (*state.boot, b""))
        return True


@dataclass(frozen=True, slots=True)
class RetireIncarnation(IdentityChange):
    """Never write as an incarnation again; if it is in use, the committer begins a new one."""

    inc: int
    cause: Cause
    detail: str

    alone = True

    def apply(self, batch: WriteBatch) -> bool:
        """Retire the incarnation if it is this agent's."""
        in_use = self.inc == batch.state.inc
        if in_use:
            batch.retire(self.cause, self.detail)
        return in_use


@dataclass(frozen=True, slots=True)
class Fence(IdentityChange):
    """Remember the newest process of an incarnation: older ones are refused from now on."""

    inc: int
    boot: Boot

    def apply(self, batch: WriteBatch) -> bool:
        """Raise the fence."""
        return batch.fence(self.inc, self.boot)


@dataclass(frozen=True, slots=True)
class CaughtUp(IdentityChange):
    """The logs of all peers were read: nothing that this agent once knew is missing."""

    def apply(self, batch: WriteBatch) -> bool:
        """Note it in the state."""
        batch.state = replace(batch.state, caught_up=True)
        return True
