"""Ring membership: the ring's agents and their incarnations, as cells. Pure.

An agent's cell is (epoch, status, body) with an `AgentBody`. An agent raises the epoch when its
body changes; within one epoch the status only advances. A removal is final: its epoch is beyond
every one that the agent, which may not know of it, could still announce. An incarnation's cell is
(boot number, nonce, b"") of its newest process, and is written by itself alone.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import NamedTuple

import msgspec

from agent.config import SHARDS, Config
from agent.crdt import body
from agent.crdt.cell import Key, Row, Value
from agent.crdt.member_status import Status
from agent.crdt.slot import Kind, incarnation_of, slot_of_one, slot_of_replica
from agent.crdt.space import RING_SPACE
from agent.errors import Conflict, NotFound, RemovedAgent
from agent.limits import BODY_BYTES_MAX
from agent.replica.exchange import Boot
from agent.replica.features import ONE_LIST
from agent.shards import moved_url

REMOVAL_EPOCHS = 2**32
BACKUPS, ARCHIVE = "backups", "archive"
UPLOAD_SETTINGS = {BACKUPS: "backup.to", ARCHIVE: "archive.enabled"}  # what enables each upload


class AgentBody(msgspec.Struct, frozen=True):
    """The body of an agent's cell in the ring. Fields of newer versions are ignored."""

    region: str
    url: str
    version: str = ""
    features: frozenset[str] = frozenset()
    shards: tuple[int, ...] = ()
    uploads: tuple[str, ...] | None = None


@dataclass(frozen=True, slots=True)
class RingAgent:
    """One agent of the ring. `url`: where its peers reach it; `version`: empty if not known.

    shards: all that its machine runs; empty on a ring without shards, and for older versions.
    shard: the shard that announced it. After a split here, that is an ancestor of this shard until
        the agent has split too; `url` is then where this shard will be.
    uploads: what it is configured to store at `backup.to`; None for older versions.
    """

    name: str
    region: str
    url: str
    status: Status
    epoch: int
    incs: tuple[int, ...] = ()
    version: str = ""
    features: frozenset[str] = frozenset()
    shards: tuple[int, ...] = ()
    shard: int = 0
    uploads: tuple[str, ...] | None = None


@dataclass(frozen=True, slots=True)
class Confirmation:
    """A peer's answer to an agent that asks to keep its incarnation.

    seen: the greatest commit of that incarnation that it holds or claims.
    boot: the newest process of it that the peer knew before it was asked.
    newest_inc: the newest incarnation of that agent's name; 0 where it knows none.
    read_to: how far it has read that agent's log; 0 where it has not.
    status: that agent's status in the ring; None where it does not know it.
    other_url: where another process of that name has called from within the last seconds; or empty.
    now_ms: what its machine's clock showed; None from an agent of the first version.
    """

    seen: int
    boot: Boot
    newest_inc: int
    read_to: int
    status: Status | None
    other_url: str = ""
    now_ms: int | None = None


class Cause(StrEnum):
    """Why an incarnation was retired: the label of the metric that counts new incarnations."""

    UNCLEAN = "unclean"  # the last process did not end cleanly
    FILE = "file"  # the database is a copy, or was put back
    REDIS = "redis"  # the region's Redis names another process
    UNCONFIRMED = "unconfirmed"  # a peer did not confirm it
    COPY = "twin"  # another process writes as it
    BEHIND = "behind"  # a peer knows more of it than this file


class Retirement(NamedTuple):
    """Why an incarnation writes no more: the cause for code, the sentence for operators."""

    cause: Cause
    detail: str


def pack_retirement(retirement: Retirement | None) -> str:
    """The text that a file stores; empty for None."""
    return "" if retirement is None else f"{retirement.cause}: {retirement.detail}"


def unpack_retirement(stored: str) -> Retirement | None:
    """Read the stored text; files of older versions have the sentence alone."""
    if not stored:
        return None
    cause, _, detail = stored.partition(": ")
    if cause in set(Cause):
        return Retirement(Cause(cause), detail)
    return Retirement(Cause.BEHIND, stored)


class Ring:
    """The ring's agents by name, and the agent behind each incarnation. Immutable.

    agents: by name, in the order of the names.
    agent_of: incarnation -> agent's name.

    Args:
        shard: whose ring it is; None without shards.
    """

    __slots__ = ("_cells", "_shard", "agent_of", "agents")

    def __init__(
        self, cells: Mapping[tuple[bytes, bytes], Value] | None = None, shard: int | None = None
    ) -> None:
        self._cells, self._shard = dict(cells or {}), shard or 0
        documents: dict[str, Value] = {}
        incs: dict[str, list[int]] = {}
        for (encoded, slot), value in sorted(self._cells.items()):
            name = encoded.decode(errors="backslashreplace")
            if slot == slot_of_one(Kind.AGENT):
                documents[name] = value
            elif slot[0] == Kind.INCARNATION and len(slot) == 9:
                incs.setdefault(name, []).append(incarnation_of(slot))
        self.agent_of = {inc: name for name, incs_of_agent in incs.items() for inc in incs_of_agent}
        self.agents = {
            name: agent
            for name, value in documents.items()
            if (agent := _agent(name, value, tuple(incs.get(name, ())), self._shard)) is not None
        }

    def with_rows(self, rows: Iterable[Row]) -> Ring:
        """The ring after these changed cells; rows of other spaces are passed over."""
        changed = {(row.member, row.slot): row.value for row in rows if row.space == RING_SPACE}
        return Ring(self._cells | changed, self._shard) if changed else self

    def active(self) -> list[RingAgent]:
        """The agents that are not removed."""
        return [agent for agent in self.agents.values() if agent.status != Status.REMOVED]

    def names(self) -> list[str]:
        """The names of the agents that are not removed, in order."""
        return [agent.name for agent in self.active()]

    def peers_of(self, name: str) -> list[RingAgent]:
        """The agents that are not removed, but one."""
        return [agent for agent in self.active() if agent.name != name]

    def agents_lacking(self, feature: str) -> list[str]:
        """Return the sorted names of active or leaving agents that do not advertise `feature`."""
        return [agent.name for agent in self.active() if feature not in agent.features]

    def require(self, feature: str) -> None:
        """Raise `feature_unsupported` unless every active agent advertises `feature`."""
        if lacking := self.agents_lacking(feature):
            agents = "agent" if len(lacking) == 1 else "agents"
            raise Conflict(
                "feature_unsupported",
                f"feature {feature!r} is not supported by {agents} {', '.join(map(repr, lacking))}",
                hint="upgrade every agent of the ring first",
            )

    def former_urls(self) -> set[str]:
        """The URLs of removed agents at which no other agent is now."""
        return {agent.url for agent in self.agents.values()} - {each.url for each in self.active()}

    def stays_without(self, name: str, region: str = "") -> bool:
        """Whether an agent has a peer that does not leave as well; if wanted, in one region.

        Of agents that begin to leave at the same time each waits for all others to have its cell:
        the last one finds that out before it is gone.
        """
        return any(
            peer.status == Status.ACTIVE and region in ("", peer.region)
            for peer in self.peers_of(name)
        )

    def agent(self, name: str) -> RingAgent:
        """The agent of a name, also one that was removed; or `unknown_agent`."""
        agent = self.agents.get(name)
        if agent is None:
            detail = f"the ring has no agent {name[:80]!r}"
            raise NotFound("unknown_agent", detail, hint="GET /v1/ring lists the agents")
        return agent

    def was_removed(self, name: str) -> bool:
        """Whether an agent was removed: whatever still comes from it is not joined."""
        agent = self.agents.get(name)
        return agent is not None and agent.status == Status.REMOVED

    def newest_inc(self, name: str) -> int:
        """The newest incarnation of an agent; 0 where none is known."""
        return max((inc for inc, agent in self.agent_of.items() if agent == name), default=0)

    def as_of(
        self, times: Mapping[str, int], agent: str, own_ms: int | None
    ) -> dict[str, int | None]:
        """By region, the time (ms since 1970) up to which a state includes it.

        That is the least over the region's agents; None while nothing is known of one of them.
        `own_ms` is the time of the state itself, for this agent's own entry; None while it has
        not caught up.
        """
        times_by_region: dict[str, int | None] = {}
        for other in self.active():
            ms = own_ms if other.name == agent else times.get(other.name)
            if other.region in times_by_region:
                before = times_by_region[other.region]
                ms = None if before is None or ms is None else min(before, ms)
            times_by_region[other.region] = ms
        return times_by_region


def agent_key(name: str) -> Key:
    """The cell of an agent in the ring."""
    return (RING_SPACE, name.encode(), slot_of_one(Kind.AGENT))


def incarnation_key(name: str, inc: int) -> Key:
    """The cell of one of an agent's incarnations."""
    return (RING_SPACE, name.encode(), slot_of_replica(Kind.INCARNATION, inc))


def changed(name: str, current: Value, status: Status | None, url: str | None) -> Value | None:
    """An agent's cell after an operator's change; None if that changes nothing."""
    epoch, agent_status, packed = current
    if agent_status == Status.REMOVED:
        if status == Status.REMOVED and url is None:
            return None
        raise RemovedAgent(name)
    if status is not None and status > agent_status:
        agent_status = status
        epoch += REMOVAL_EPOCHS if status == Status.REMOVED else 0
    if url is not None:
        content = msgspec.convert(body.unpack(packed), AgentBody)
        if content.url != url:
            epoch += 1
            packed = pack_agent(
                content.region,
                url,
                content.version,
                content.features,
                content.shards,
                content.uploads,
            )
    new = (epoch, agent_status, packed)
    return None if new == current else new


def pack_agent(
    region: str,
    url: str,
    version: str = "",
    features: Iterable[str] = (),
    shards: Iterable[int] = (),
    uploads: Iterable[str] | None = None,
) -> bytes:
    """The body of an agent's cell in the ring."""
    optional = {"version": version, "features": sorted(features), "shards": sorted(shards)}
    content = {"region": region, "url": url} | {k: v for k, v in optional.items() if v}
    if uploads is not None:
        content["uploads"] = list(uploads)
    return body.pack(content, "ring agent", BODY_BYTES_MAX)


def uploads_of(config: Config) -> tuple[str, ...]:
    """What an agent with this configuration stores at `backup.to`."""
    enabled = {BACKUPS: bool(config.backup.to), ARCHIVE: config.archive.enabled}
    return tuple(upload for upload, is_enabled in enabled.items() if is_enabled)


def _agent(name: str, value: Value, incs: tuple[int, ...], shard: int) -> RingAgent | None:
    try:
        content = msgspec.convert(body.unpack(value[2]), AgentBody)
        status, announcer = Status(value[1]), _announcer(content, shard)
        return RingAgent(
            name,
            content.region,
            moved_url(content.url, shard - announcer),
            status,
            value[0],
            incs,
            content.version,
            content.features,
            content.shards,
            announcer,
            content.uploads,
        )
    except (msgspec.ValidationError, ValueError):
        return None


def _announcer(content: AgentBody, shard: int) -> int:
    """The shard that wrote an agent's cell: this one, or else its nearest ancestor."""
    announced = content.shards or ((0,) if ONE_LIST in content.features else ())  # or is too old
    ancestors = (shard % count for count in reversed(SHARDS))
    return next((each for each in ancestors if each in announced), shard)
