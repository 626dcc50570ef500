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
    """Publish this agent's membership details and its current process to the ring.

    version: its release, for display; empty if unknown.
    """

    region: str
    url: str
    version: str = ""
    features: frozenset[str] = FEATURES
    shards: tuple[int, ...] = ()
    uploads: tuple[str, ...] | None = None

    def writes(self, state: State) -> bool:
        """Whether the details differ from those already announced."""
        announced = state.ring.agents.get(state.agent)
        return announced is None or self != Announce(
            announced.region,
            announced.url,
            announced.version,
            announced.features,
            announced.shards,
            announced.uploads,
        )

    def apply(self, batch: WriteBatch) -> bool:
        """Write the membership cell if it has changed, and the incarnation's cell."""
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
    """Advance an agent's status or change its URL, at an operator's request."""

    name: str
    status: Status | None = None
    url: str | None = None

    def apply(self, batch: WriteBatch) -> bool:
        """Write the agent's membership cell if it changes."""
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
    """A change to this agent's identity or catch-up status, or to an incarnation's fence."""

    __slots__ = ()

    def writes(self, state: State) -> bool:
        """These operations never write as the previous incarnation, so it may be retired."""
        return False


@dataclass(frozen=True, slots=True)
class NewIncarnation(IdentityChange):
    """Switch to a new incarnation and log ID. The previous incarnation never writes again."""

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
    """Stop writing as an incarnation. If it is the current one, the committer starts a new one."""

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
    """Record an incarnation's newest process, so that its older processes are rejected."""

    inc: int
    boot: Boot

    def apply(self, batch: WriteBatch) -> bool:
        """Raise the fence."""
        return batch.fence(self.inc, self.boot)


@dataclass(frozen=True, slots=True)
class CaughtUp(IdentityChange):
    """Record that this agent has read all peers' logs, and so recovered its replicated writes."""

    def apply(self, batch: WriteBatch) -> bool:
        """Set `State.caught_up`."""
        batch.state = replace(batch.state, caught_up=True)
        return True
