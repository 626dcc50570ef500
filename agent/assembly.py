"""Builds the components of an agent and connects them.

The caller opens the files and Redis, serves HTTP and runs the loops. The agent process and the test
fixtures share this wiring.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass
from functools import partial
from random import SystemRandom
from typing import TYPE_CHECKING, Any, NamedTuple, TypeAlias

import structlog

from agent.backups.schedule import BackupSchedule
from agent.config import Config
from agent.errors import Indefinite, Refused
from agent.finals.certifier import Certifier
from agent.finals.handover import Handover
from agent.finals.leagues.loop import Leagues
from agent.finals.peer_calls import FinalCalls
from agent.gossip.client import Client
from agent.gossip.exchange_server import ExchangeServer
from agent.gossip.frame import Kind
from agent.gossip.gossip import Gossip
from agent.gossip.leaving import Leaving
from agent.gossip.peers import Peers
from agent.gossip.ring_secret import Secrets
from agent.gossip.roster import roster_handler
from agent.gossip.snapshots import SnapshotServer
from agent.projection.projector import Projector
from agent.projection.status import Phase
from agent.ranks.rank_store import RankStore
from agent.ranks.reads import Ranks
from agent.ranks.sorted_sets import OwnShard
from agent.region.known_regions import share_regions
from agent.region.merged_ranks import region_ranks
from agent.region.profiles import ProfileLookup
from agent.region.shard_client import Shards
from agent.region.standings import Standings
from agent.repair.audit import Auditor
from agent.repair.cell_scrubber import CellScrubber
from agent.repair.range_calls import Ranges
from agent.repair.redis_scrubber import RedisScrubber
from agent.replica.exchange import ChunkLimits
from agent.retention.collector import Collector
from agent.ring_clock import RingClock
from agent.service.admin.alarms import region_alarms
from agent.service.admin.history import take_samples
from agent.service.services import Services
from agent.startup.joining import finish_joining
from agent.store.commit_queue import CommitQueue
from agent.store.committer import Commit, Committer
from agent.store.disk_room import missing_bytes
from agent.store.lock import DATABASE
from agent.store.manual_clock import ManualClock
from agent.store.readers import Readers
from agent.store.sqlite import SqliteStore

if TYPE_CHECKING:  # optional at run time
    from agent.tracing import Tracing

log = structlog.get_logger("tallyring.node")

ANNOUNCE_AGAIN_S = 1.0

Loop: TypeAlias = Callable[[], Coroutine[Any, Any, None]]


class Resources(NamedTuple):
    """What an agent is assembled from. The caller opens and closes these."""

    store: SqliteStore
    committer: Committer
    rank_store: RankStore
    secrets: Secrets
    clock: RingClock


@dataclass(slots=True)
class Assembly:
    """An assembled agent whose commit queue is running.

    loops: its background loops by name. Call `announce`, then run each in a task.
    """

    services: Services
    ranges: Ranges
    loops: dict[str, Loop]
    _is_announced: bool = False

    async def announce(self) -> None:
        """Write this agent's entry in the ring. The loop `announcer` retries after a failure."""
        services = self.services
        try:
            await services.cell_scrubber.set_own_aside()
            await services.queue.submit(services.peers.announcement())
        except (Refused, Indefinite) as error:
            log.warning("announcement_failed", error=str(error))
        else:
            self._is_announced = True

    async def retry_announcement(self) -> None:
        """Announce again until the disk has room, or the agent's own corrupt cell is repaired."""
        while not self._is_announced:
            await asyncio.sleep(ANNOUNCE_AGAIN_S)
            await self.announce()


def assemble(
    stack: AsyncExitStack,
    config: Config,
    resources: Resources,
    *,
    manual_clock: ManualClock | None = None,
    local_shards: Sequence[int] = (),
    tracing: Tracing | None = None,
) -> Assembly:
    """Build an agent's components, which close with `stack`.

    Args:
        manual_clock: replaces the ring's clock as the time of boards.
        local_shards: all shards of this machine.
    """
    store, committer, rank_store, secrets, ring_clock = resources
    readers, counting = _open_readers(stack, store), _open_readers(stack, store)
    listeners: list[Callable[[Commit], None]] = []
    board_now_ms = (manual_clock or ring_clock).now_ms
    queue = CommitQueue(committer, board_now_ms, partial(_notify, listeners), counting)
    queue.start()
    stack.push_async_callback(queue.stop)
    peers = Peers(config, secrets, queue, readers, ring_clock, local_shards)
    projector = _build_projector(peers, rank_store, manual_clock)
    limits = ChunkLimits(config.gossip.chunk_rows_max, config.gossip.chunk_bytes_max)
    client = Client.for_agent(config, tracing)
    stack.push_async_callback(client.close)
    gossip = Gossip(peers, client, limits, SystemRandom())
    ranges, cell_scrubber, auditor = _build_repair(stack, peers, client, rank_store, projector)
    shards, ranks = _build_ranks(stack, peers, rank_store, projector, local_shards)
    collector = _build_collector(stack, peers, manual_clock, projector, len(shards.local))
    certifier, finals = _build_certifier(stack, peers, client, manual_clock, shards, collector)
    redis_scrubber = _build_redis_scrubber(stack, peers, rank_store, projector)
    exchange_server, snapshots = _build_exchange_server(peers, limits, ranges, finals)
    services = Services(
        config=config,
        secrets=secrets,
        queue=queue,
        readers=readers,
        ranks=ranks,
        standings=Standings(
            readers, shards, ranks, rank_store.reads if config.redis.details else None
        ),
        projector=projector,
        now_ms=ring_clock.now_ms,
        exchange_server=exchange_server,
        peers=peers,
        leaving=Leaving(peers, Handover(peers, finals).lacking),
        cell_scrubber=cell_scrubber,
        auditor=auditor,
        collector=collector,
        certifier=certifier,
        leagues=Leagues(
            queue,
            _open_readers(stack, store),
            shards,
            certifier.supply,
            board_now_ms,
            finals.unreachable,
            certifier.late.counts,
        ),
        redis_scrubber=redis_scrubber,
        backups=BackupSchedule(
            config, queue, readers, ring_clock.now_ms, peers.joined, len(shards.local)
        ),
        profiles=ProfileLookup(rank_store.reads, readers, shards, ranks.sets.owners),
        clock=manual_clock,
        shards=shards,
    )
    certifier.previews.has_seated = services.leagues.has_seated
    peers.region_alarms = lambda: list(region_alarms(services).values())
    listeners += [
        gossip.committed,
        services.leaving.committed,
        services.counts.committed,
        services.policy.committed,
        projector.committed,
        cell_scrubber.committed,
        collector.committed,
        certifier.committed,
        services.leagues.committed,
    ]
    free_min_bytes, disk_users = config.agent.disk_free_min_bytes, len(shards.local)
    loops: dict[str, Loop] = {
        "writer": queue.watch,
        "readers": readers.watch,
        "samples": partial(take_samples, services),
        "projector": partial(_project_once_joined, peers, projector),
        "rank_store": rank_store.run,
        "redis_scrubber": redis_scrubber.run,
        "gossip": gossip.run,
        "snapshots": snapshots.run,
        "backups": services.backups.run,
        "cell_scrubber": cell_scrubber.run,
        "auditor": auditor.run,
        "collector": collector.run,
        "certifier": certifier.run,
        "leagues": services.leagues.run,
        "policy": services.policy.run,
        "overload": services.overload.run,
        "regions": partial(share_regions, services),
        "silent_shards": shards.silent.run,
        "rank_health": ranks.sets.health.run,
        "disk_room": partial(services.disk.watch, readers, committer, free_min_bytes, disk_users),
        "flush": readers.flush_when_quiet,
    }
    assembly = Assembly(services, ranges, loops)
    loops["announcer"] = assembly.retry_announcement
    return assembly


def _notify(listeners: Sequence[Callable[[Commit], None]], commit: Commit) -> None:
    for listener in listeners:
        listener(commit)


async def _project_once_joined(peers: Peers, projector: Projector) -> None:
    """A partial database must not replace the region's ranks, which other processes serve."""
    await finish_joining(peers)
    await projector.run()


def _build_projector(peers: Peers, rank_store: RankStore, clock: ManualClock | None) -> Projector:
    """The projector, which fills the region's Redis."""
    queue = peers.queue
    return Projector(
        config=peers.config,
        readers=peers.readers,
        state=lambda: queue.state,
        client=rank_store.writes,
        now_ms=peers.now_ms,
        board_now_ms=clock.now_ms if clock else None,
    )


def _build_ranks(
    stack: AsyncExitStack,
    peers: Peers,
    rank_store: RankStore,
    projector: Projector,
    local_shards: Sequence[int] = (),
) -> tuple[Shards, Ranks]:
    """The region's shards, and the rank reads over all of them."""
    shards = Shards(peers.config, peers.secrets.current, local_shards)
    stack.push_async_callback(shards.close)
    own = OwnShard(peers.readers, projector)
    return shards, region_ranks(shards, peers.config, rank_store, own, projector)


def _build_repair(
    stack: AsyncExitStack,
    peers: Peers,
    client: Client,
    rank_store: RankStore,
    projector: Projector,
) -> tuple[Ranges, CellScrubber, Auditor]:
    """The comparison of cells with peers, and the two that use it: scrubber and audit."""
    readers = _open_readers(stack, peers.readers.store)
    ranges = Ranges(peers, client, readers)
    cell_scrubber = CellScrubber(peers, ranges, readers)
    return ranges, cell_scrubber, Auditor(peers, cell_scrubber, rank_store.reads, projector)


def _build_redis_scrubber(
    stack: AsyncExitStack, peers: Peers, rank_store: RankStore, projector: Projector
) -> RedisScrubber:
    """The scrubber that compares the region's Redis with SQLite."""
    config = peers.config
    return RedisScrubber(
        readers=_open_readers(stack, peers.readers.store),
        client=rank_store.reads,
        projector=projector,
        now_ms=peers.now_ms,
        round_s=config.projection.patrol_s,
        scan_s=config.projection.scan_s,
    )


def _build_collector(
    stack: AsyncExitStack,
    peers: Peers,
    clock: ManualClock | None,
    projector: Projector,
    local_shards: int,
) -> Collector:
    """The garbage collector."""

    def shown(lsn: int) -> bool:
        status = projector.status()
        follows = status.phase == Phase.FOLLOWING and status.lsn >= lsn
        return follows or status.phase == Phase.WAITING  # another agent fills this Redis

    confirmed_ms = _confirmed_time(peers, clock)

    def retention_ms() -> int | None:
        # An agent that wrongly believes it is alone would expire data for the whole ring.
        isolated = len(peers.state.ring.agents) <= 1 and peers.awaited_seeds()
        return None if isolated else confirmed_ms()

    folder, free_min_bytes = peers.readers.store.path.parent, peers.config.agent.disk_free_min_bytes
    collector = Collector(
        queue=peers.queue,
        readers=_open_readers(stack, peers.readers.store),
        confirmed_ms=retention_ms,
        interval_s=peers.config.keeping.interval_s,
        shown=shown,
        missing_bytes=partial(missing_bytes, folder, free_min_bytes, local_shards),
        wall_ms=peers.now_ms,
        awaited_seeds=peers.awaited_seeds,
    )
    peers.dropping = collector.dropping
    return collector


def _build_certifier(
    stack: AsyncExitStack,
    peers: Peers,
    client: Client,
    clock: ManualClock | None,
    shards: Shards,
    collector: Collector,
) -> tuple[Certifier, FinalCalls]:
    """The certifier of finals, and the calls by which it fetches them from peers."""
    calls, store = FinalCalls(peers, client), peers.readers.store
    readers, scans = _open_readers(stack, store), _open_readers(stack, store)
    confirmed_ms = _confirmed_time(peers, clock)
    certifier = Certifier(peers, shards, calls, readers, scans, collector.cutoff, confirmed_ms)
    free_min_bytes = peers.config.agent.disk_free_min_bytes
    store.lists.missing_bytes = partial(missing_bytes, store.path.parent, free_min_bytes, 1)
    collector.shared_expiry = certifier.expiry
    collector.eraser.needs_names = certifier.converter.needs_names
    return certifier, calls


def _build_exchange_server(
    peers: Peers, limits: ChunkLimits, ranges: Ranges, finals: FinalCalls
) -> tuple[ExchangeServer, SnapshotServer]:
    """The server of peers' calls, with a handler for each kind, and that of snapshots."""
    agent = peers.config.agent
    snapshots = SnapshotServer(
        peers=peers,
        database=agent.data_dir / DATABASE,
        now_ms=peers.now_ms,
        room=agent.disk_free_min_bytes,
    )
    server = ExchangeServer(
        peers,
        limits,
        {
            Kind.ROSTER: roster_handler(peers),
            Kind.SNAPSHOT: snapshots.offer,
            Kind.PART: snapshots.part,
            Kind.RANGE: ranges.answer,
            Kind.FINAL: finals.answer,
        },
    )
    return server, snapshots


def _confirmed_time(peers: Peers, clock: ManualClock | None) -> Callable[[], int | None]:
    """The boards' time where it is confirmed. A manual clock always is."""
    return peers.confirmed_ms if clock is None else clock.now_ms


def _open_readers(stack: AsyncExitStack, store: SqliteStore) -> Readers:
    """Open readers for one component, so that its scans block no other."""
    readers = Readers(store)
    stack.callback(readers.close)
    return readers
