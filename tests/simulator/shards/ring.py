"""The processes of a sharded ring: their links, replication, restarts and splits."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from random import Random

from agent.crdt import incarnation
from agent.crdt.slot import Kind
from agent.crdt.space import POLICY_SPACES
from agent.replica import bridge, exchange
from agent.replica.exchange import ChunkLimits, Cursor
from agent.replica.received import Import, Merge
from agent.replica.ring_changes import Announce, CaughtUp
from agent.shards import ShardId, name_of_shard
from agent.store.identity import Identity
from tests.simulator.agent import SimulatedAgent
from tests.simulator.certifying import Shard
from tests.simulator.disk import Disk
from tests.simulator.events import START_MS, ShardStep
from tests.simulator.faults import MakeDisk
from tests.simulator.script import Settings
from tests.simulator.shard_events import MINUTE_MS, REGIONS, SHARDS_MAX, Layout

RING = "sim"
AHEAD_MS = 180 * MINUTE_MS


@dataclass(slots=True, eq=False)
class Node:
    """One shard of one region. `agent` is None while it is down."""

    region: str
    shard: int
    disk: Disk
    agent: SimulatedAgent | None = None

    @property
    def name(self) -> str:
        """The name of the agent that runs it."""
        return self.disk.identity.agent

    @property
    def id(self) -> ShardId:
        """Its number and its region's shard count."""
        return ShardId.of(self.disk.identity.ring)

    def __str__(self) -> str:
        return f"shard {self.shard} of {self.name}"


class ShardedRing:
    """All nodes, by region and shard, and the faults that affect them now."""

    def __init__(
        self, settings: Settings, layout: Layout, make_disk: MakeDisk, seen: Counter[str]
    ) -> None:
        self._settings, self._make_disk, self._seen = settings, make_disk, seen
        self._random = Random(f"agents {settings.seed}")
        self._faults: list[ShardStep] = []
        self.now_ms = START_MS
        self.exchanges = 0
        self.regions: dict[str, list[Node]] = {}
        for region in REGIONS:
            names = (region, f"{region}2" if region in layout.spread else region)
            self.regions[region] = [
                self._new_node(region, names[shard % 2], shard, layout.shards)
                for shard in range(layout.shards)
            ]
        self.advance(START_MS)

    def __iter__(self) -> Iterator[Node]:
        return (node for nodes in self.regions.values() for node in nodes)

    def _new_node(self, region: str, name: str, shard: int, shards: int) -> Node:
        inc = incarnation.new_incarnation(
            self.now_ms, self._random.getrandbits(incarnation.RANDOM_BITS), self._newest_inc()
        )
        ring = name_of_shard(RING, shard, shards)
        identity = Identity(ring, name, region, inc, self._random.getrandbits(62) + 1)
        return Node(region, shard, self._make_disk(identity, f"{name} {ring}"))

    @property
    def is_splitting(self) -> bool:
        """Whether the regions have different shard counts."""
        return len({*map(len, self.regions.values())}) > 1

    def _newest_inc(self) -> int:
        return max((node.disk.identity.inc for node in self), default=0)

    # --- faults ----------------------------------------------------------------------------

    def begin_fault(self, fault: ShardStep) -> None:
        """Apply a fault for its duration. One of no duration lasts until the next event."""
        self._faults.append(fault)
        self.advance(self.now_ms)

    def heal(self) -> None:
        """End all faults."""
        self._faults = []
        self.advance(self.now_ms)

    def finish_split(self) -> None:
        """Split the remaining regions, which must be up."""
        shards = max(map(len, self.regions.values()))
        for region in REGIONS:
            if len(self.regions[region]) < shards:
                self.split(region)
        self.advance(self.now_ms)

    def has(self, fault: str, node: Node) -> bool:
        """Whether a kind of fault affects a node."""
        return any(
            (each.act, each.region) == (fault, node.region) and node.shard in each.shards
            for each in self._faults
        )

    def clock_ms(self, node: Node) -> int:
        """The time by a node's clock, which it treats as confirmed even if it is wrong."""
        return self.now_ms + AHEAD_MS * self.has("clock", node)

    def advance(self, now_ms: int) -> None:
        """Set the time, and stop or start the processes accordingly."""
        self.now_ms = now_ms
        self._faults = [f for f in self._faults if f.at + f.minutes * MINUTE_MS >= now_ms]
        for node in self:
            is_down = self.has("down", node)
            if is_down and node.agent is not None:
                node.disk.died(self._random.getrandbits(32))
                node.agent.closed, node.agent = "failed", None
                self._seen["shard crashed"] += 1
                self._seen["shard crashed during a split"] += self.is_splitting
            elif not is_down and node.agent is None:
                self._start(node)

    def _start(self, node: Node) -> None:
        chance = self._random.getrandbits(62) + 1
        node.disk.open(chance)
        node.disk.begin(chance)
        node.disk.begun()
        place = REGIONS.index(node.region)
        node.agent = SimulatedAgent(node.name, place, node.disk, self._settings, chance, self._seen)
        node.agent.run([Announce(node.region, f"sim://{node.name}")], self.now_ms)

    def split(self, region: str) -> None:
        """Double a region's shards, unless it would get two splits ahead or some are down."""
        parents = self.regions[region]
        count = len(parents)
        if count == SHARDS_MAX or count > min(map(len, self.regions.values())):
            return
        self.advance(self.now_ms)
        if any(parent.agent is None for parent in parents):
            return
        children = []
        for shard in range(2 * count):
            parent = parents[shard % count]
            child = self._new_node(region, parent.name, shard, 2 * count)
            backup = parent.disk.backup(with_lists=not shard)
            child.disk.restore(backup, child.disk.identity, parent.disk.identity.ring)
            child.disk.keep_shard(Cursor(backup.state.log, backup.state.lsn), shard, 2 * count)
            children.append(child)
        self.regions[region] = children
        for child in children:
            self._start(child)
        self._seen[f"split into {2 * count} shards"] += 1
        self._seen["split with final standings"] += bool(children[0].disk.lists)
        self.advance(self.now_ms)

    # --- links -----------------------------------------------------------------------------

    def _relatives(self, node: Node) -> list[Node]:
        """The shards of the other regions that have members of a node."""
        others = (nodes for region, nodes in self.regions.items() if region != node.region)
        return [nodes[shard] for nodes in others for shard in node.id.relatives(len(nodes))]

    def _reaches(self, node: Node, peer: Node) -> bool:
        return peer.agent is not None and not (
            self.has("isolate", node) or self.has("isolate", peer)
        )

    def peers(self, node: Node) -> list[Node]:
        """The same shard in the other regions, where a node can reach it."""
        same = (peer for peer in self._relatives(node) if peer.id == node.id)
        return [peer for peer in same if self._reaches(node, peer)]

    def bridged(self, node: Node) -> list[Node]:
        """The related shards at other counts that a node can reach."""
        others = (peer for peer in self._relatives(node) if peer.id != node.id)
        return [peer for peer in others if self._reaches(node, peer)]

    def unreachable(self, node: Node) -> set[str]:
        """The agents of a node's ring that it cannot reach, also not over the bridge."""
        lost = {peer.name for peer in self._relatives(node) if not self._reaches(node, peer)}
        return self.not_exchanging(node) - ({peer.name for peer in self.bridged(node)} - lost)

    def has_bridged(self, node: Node) -> bool:
        """Whether a split is in progress, and a node's process has read all related logs."""
        heads = node.agent.heads if node.agent else ()
        return self.is_splitting and all(
            (peer.name if peer.id == node.id else f"{peer.name} {peer.id}") in heads
            for peer in self._relatives(node)
        )

    def not_exchanging(self, node: Node) -> set[str]:
        """The agents of a node's ring with which it has no ordinary exchanges."""
        reached = {node.name, *(peer.name for peer in self.peers(node))}
        return {*node.disk.state().ring.names()} - reached

    def other_shards(self, region: str) -> list[Shard | None]:
        """The shards after shard 0; None for each that shard 0 cannot call."""
        return [
            (node.agent.certifying, self.unreachable(node))
            if node.agent and not self.has("detach", node)
            else None
            for node in self.regions[region][1:]
        ]

    def pull(self, node: Node, peer: Node, limits: ChunkLimits) -> None:
        """Let a node read the next chunk of a peer's log."""
        agent, theirs = node.agent, peer.disk.state()
        reading = node.disk.state().cursors.get(theirs.log)
        start = 0 if reading is None else reading.lsn
        if agent is None or self.has("lag", node):
            self._seen["shard lagged"] += agent is not None and start < theirs.lsn
            return
        times = peer.agent.state.times_at(self.clock_ms(peer)) if peer.agent else {}
        if start < theirs.lsn or agent.state.times.get(peer.name, 0) < times.get(peer.name, 0):
            snapshot = peer.disk.snapshot()
            chunk = exchange.build_chunk(snapshot, theirs.log, start, agent.state.vv, times, limits)
            agent.run([Merge(peer.name, chunk, snapshot.vv)], self.clock_ms(node))
            self.exchanges += 1
            if not chunk.head:
                return
        agent.heads.add(peer.name)
        if not (agent.state.caught_up or agent.state.awaited(agent.heads, ())):
            agent.run([CaughtUp()], self.now_ms)

    def pull_over_bridge(self, node: Node, peer: Node, limits: ChunkLimits) -> bool:
        """Let a node read the next chunk of a shard at another count; True at its end."""
        agent, theirs = node.agent, peer.disk.state()
        if agent is None or self.has("lag", node):
            return False
        cursor = bridge.cursor_on(agent.state, theirs.log, bridge.parent_of(theirs))
        chunk = bridge.chunk_for(peer.disk.snapshot(), node.id, cursor, agent.state.vv, limits)
        if chunk.to > chunk.start:
            agent.run([bridge.merge_of(peer.name, chunk)], self.now_ms)
            self.exchanges += 1
        direction = "more" if node.id.count > peer.id.count else "fewer"
        self._seen[f"rows bridged to {direction} shards"] += len(chunk.rows)
        self._seen["bridge transfer cut"] += not chunk.head
        if chunk.head:
            agent.heads.add(f"{peer.name} {peer.id}")
        return chunk.head

    def copy_policy(self, node: Node) -> None:
        """Let a shard copy the definitions, bans and erasures of its shard 0."""
        first, agent = self.regions[node.region][0], node.agent
        if first.agent is None or agent is None or self.has("detach", node):
            return
        erased = agent.state.erased
        rows = tuple(
            row
            for _, row in first.disk.rows()
            if row.space in POLICY_SPACES and row.slot[0] != Kind.ACK
            if node.disk.value(row.key) != row.value
            if not (row.slot[0] == Kind.ERASURE and row.major > 1 and erased.has(row.member))
        )
        if rows:
            agent.run([Import(rows)], self.now_ms)
