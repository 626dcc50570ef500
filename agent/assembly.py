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

from agent.archive.archiver import Archiver
from agent.backups.schedule import BackupSchedule
from agent.config import Config
from agent.errors import Indefinite, Refused
from agent.finals.changes import FinalChanges
from agent.finals.conversion.converter import Converter
from agent.finals.erased_bans import row_disqualifications
from agent.finals.expired_bans import ExpiredBans
from agent.finals.handover import Handover
from agent.finals.late import LateChanges
from agent.finals.loop import CertifierLoop
from agent.finals.making import ListMaker
from agent.finals.own_part import OwnPart
from agent.finals.peer_calls import FinalCalls
from agent.finals.previews import Previews
from agent.finals.review_loop import ReviewLoop
from agent.finals.scans import Scans
from agent.finals.supply import Supply
from agent.gossip.bridge import Bridges
from agent.gossip.client import Client
from agent.gossip.exchange_server import ExchangeServer
from agent.gossip.frame import Kind
from agent.gossip.gossip import Gossip
from agent.gossip.leaving import Leaving
from agent.gossip.peers import Peers
from agent.gossip.ring_secret import Secrets
from agent.gossip.roster import roster_handler
from agent.gossip.snapshots import SnapshotServer
from agent.leagues.loop import Leagues
from agent.projection.projector import Projector
from agent.projection.status import Phase
from agent.ranks.rank_store import RankStore
from agent.ranks.sorted_sets import OwnShard
from agent.region.known_regions import share_regions
from agent.region.merged_ranks import region_ranks
from agent.region.profiles import ProfileLookup
from agent.region.reader_reports import ReaderReports
from agent.region.shard_client import Shards
from agent.region.standings import Standings
from agent.repair.audit import Auditor
from agent.repair.cell_scrubber import CellScrubber
from agent.repair.range_calls import Ranges
from agent.repair.redis_scrubber import RedisScrubber
from agent.repair.removed_data import RemovedData
from agent.replica.exchange import ChunkLimits
from agent.retention.changed_boards import ChangedBoards
from agent.retention.collector import Collector
from agent.retention.cutoff import Cutoff
from agent.retention.rewrite_schedule import Schedule
from agent.scheduling.ring_clock import RingClock
from agent.service.admin.alarms import region_alarms
from agent.service.admin.history import take_samples
from agent.service.services import Services
from agent.startup.joining import finish_joining
from agent.store.async_store import AsyncStore
from agent.store.commit_queue import CommitQueue, Listeners
from agent.store.committer import Committer
from agent.store.disk_reserve import missing_bytes
from agent.store.lock import DATABASE
from agent.store.manual_clock import ManualClock
from agent.store.sqlite import SqliteStore

if TYPE_CHECKING:  # optional at run time
    from agent.host.tracing import Tracing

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
            state = services.queue.state
            if state.ring.may_have_misread(state.agent):  # true until the announcement
                log.info("recounting_after_upgrade")
                await services.cell_scrubber.recount_and_correct(is_paced=False)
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
    readers: ReaderReports | None = None,
    tracing: Tracing | None = None,
) -> Assembly:
    """Build an agent's components, which close with `stack`.

    Args:
        manual_clock: replaces the ring's clock as the time of boards.
        local_shards: all shards of this machine.
    """
    store, committer, rank_store, secrets, ring_clock = resources
    async_store, counting = _open_readers(stack, store), _open_readers(stack, store)
    listeners = Listeners()
    board_now_ms = (manual_clock or ring_clock).now_ms
    # The lambdas refer to components that are built later, and that depend on the one built here.
    archiver: Archiver = Archiver(
        config,
        len(local_shards) or 1,
        board_now_ms,
        lambda: _retention_ms(peers, manual_clock),
        lambda: peers.state.ring,
    )
    stack.push_async_callback(archiver.close)
    stack.push_async_callback(lambda: services.backups.close())  # noqa: PLW0108
    record = archiver.record if config.archive.enabled else None
    queue = CommitQueue(committer, board_now_ms, listeners.notify, counting, record)
    queue.start()
    stack.push_async_callback(queue.stop)
    peers: Peers = Peers(
        config,
        secrets,
        queue,
        async_store,
        ring_clock,
        local_shards,
        region_alarms=lambda: [*region_alarms(services).values()],
        dropping=lambda: services.collector.dropping(),  # noqa: PLW0108
    )
    projector = _build_projector(peers, rank_store, manual_clock)
    limits = ChunkLimits(config.gossip.chunk_rows_max, config.gossip.chunk_bytes_max)
    client = Client.for_agent(config, tracing)
    stack.push_async_callback(client.close)
    bridges = Bridges(peers, client, limits, partial(_is_projected, projector, 0))
    ranges, cell_scrubber, auditor = _build_repair(stack, peers, client, rank_store, projector)
    gossip = Gossip(peers, client, limits, SystemRandom(), ranges.own_record)
    shards = Shards(config, secrets.current, local_shards)
    stack.push_async_callback(shards.close)
    standings = Standings(async_store, shards)
    own_shard = OwnShard(async_store, projector)
    ranks = region_ranks(shards, config, rank_store, own_shard, projector, standings.of)
    calls, lists, changes = FinalCalls(peers, client), store.lists, FinalChanges()
    free_min_bytes, disk_users = config.agent.disk_free_min_bytes, len(shards.local)
    final_reads, long_reads = _open_readers(stack, store), _open_readers(stack, store)
    scans = Scans(final_reads, long_reads)
    cutoff = Cutoff(lambda: queue.state, partial(_retention_ms, peers, manual_clock))
    own = OwnPart(queue, final_reads, scans, cutoff, calls.unreachable, peers.awaited_seeds)
    converter = Converter(queue, final_reads, shards, calls, changes)
    supply = Supply(
        queue,
        lists,
        calls,
        config.keeping.interval_s,
        converter.list_of,
        on_stored=lambda held: certifying.fetched(held),  # noqa: PLW0108
    )
    boards = ChangedBoards(queue.state)
    late = LateChanges(queue, final_reads, scans, shards, supply, boards)
    maker = ListMaker(queue, lists, shards, scans, own, supply)
    expired_bans = ExpiredBans(queue, long_reads, lists, supply)
    certifying: CertifierLoop = CertifierLoop(
        peers,
        shards,
        calls,
        final_reads,
        _confirmed_time(peers, manual_clock),
        cutoff=cutoff,
        changes=boards,
        own=own,
        late=late,
        supply=supply,
        converter=converter,
        maker=maker,
        expired_bans=expired_bans,
    )
    league_reads = _open_readers(stack, store)
    leagues = Leagues(
        queue,
        league_reads,
        shards,
        supply,
        board_now_ms,
        peers,
        calls.unreachable,
        late=late.counts,
        changes=boards,
    )
    previews = Previews(shards, maker, expired_bans, leagues.has_seated)
    collector = Collector(
        queue=queue,
        async_store=_open_readers(stack, store),
        confirmed_ms=partial(_retention_ms, peers, manual_clock),
        interval_s=config.keeping.interval_s,
        shown=partial(_is_projected, projector),
        missing_bytes=partial(missing_bytes, store.path.parent, free_min_bytes, disk_users),
        wall_ms=peers.now_ms,
        cutoff=cutoff,
        needs_names=converter.needs_names,
        schedule=Schedule(config.keeping.rewrite_every_s, peers.now_ms, shards.own, shards.count),
        changes=boards,
        is_converted=certifying.is_converted,
        shared_expiry=certifying.certifier.expiry,
        awaited_seeds=peers.awaited_seeds,
        awaits_first_log=peers.awaits_first_log,
        replacing_bans=partial(row_disqualifications, lists),
    )
    redis_scrubber = _build_redis_scrubber(stack, peers, rank_store, projector)
    exchange_server, snapshots = _build_exchange_server(peers, limits, ranges, calls, bridges)
    services: Services = Services(
        config=config,
        secrets=secrets,
        queue=queue,
        async_store=async_store,
        ranks=ranks,
        standings=standings,
        projector=projector,
        now_ms=ring_clock.now_ms,
        exchange_server=exchange_server,
        peers=peers,
        leaving=Leaving(peers, Handover(peers, calls).lacking, archiver.finish),
        cell_scrubber=cell_scrubber,
        auditor=auditor,
        collector=collector,
        certifier=certifying.certifier,
        final_changes=changes,
        own_part=own,
        late_changes=late,
        supply=supply,
        converter=converter,
        previews=previews,
        reviews=ReviewLoop(certifying, shards, lists, previews, expired_bans, peers.now_ms, boards),
        leagues=leagues,
        redis_scrubber=redis_scrubber,
        backups=BackupSchedule(
            config, queue, async_store, ring_clock.now_ms, peers.joined, len(shards.local)
        ),
        archiver=archiver,
        removed_data=RemovedData(async_store, config.ring.name, peers.joined),
        readers=readers,
        profiles=ProfileLookup(rank_store.reads, async_store, shards, ranks.sets.owners),
        clock=manual_clock,
        shards=shards,
    )
    listeners.of_all += [
        gossip.committed,
        services.counts.committed,
        services.policy.committed,
        projector.committed,
        cutoff.committed,
        boards.committed,
        leagues.committed,
    ]
    listeners.unless_only_scores += [
        services.leaving.committed,
        cell_scrubber.committed,
        collector.committed,
        own.committed,
        late.committed,
        changes.committed,
        certifying.committed,
        services.reviews.committed,
    ]
    loops: dict[str, Loop] = {
        "writer": queue.watch,
        "stalls": queue.watch_stalls,
        "readers": async_store.watch,
        "samples": partial(take_samples, services),
        "projector": partial(_project_once_joined, peers, projector),
        "rank_store": rank_store.run,
        "redis_scrubber": redis_scrubber.run,
        "gossip": gossip.run,
        "bridges": bridges.run,
        "snapshots": snapshots.run,
        "backups": services.backups.run,
        "archive": archiver.run,
        "cell_scrubber": cell_scrubber.run,
        "auditor": auditor.run,
        "removed_data": services.removed_data.run,
        "collector": collector.run,
        "certifier": certifying.run,
        "final_scans": long_reads.watch,
        "previews": services.previews.loop.run,
        "reviews": services.reviews.loop.run,
        "leagues": leagues.run,
        "policy": services.policy.run,
        "overload": services.overload.run,
        "saturation": partial(services.watch_saturation, services.queue.latency.under_load_s),
        "regions": partial(share_regions, services),
        "silent_shards": shards.silent.run,
        "rank_reads": services.watch_reads,
        "disk_room": partial(
            services.disk.watch, async_store, committer, free_min_bytes, disk_users
        ),
        "flush": async_store.flush_when_quiet,
    }
    assembly = Assembly(services, ranges, loops)
    loops["announcer"] = assembly.retry_announcement
    return assembly


async def _project_once_joined(peers: Peers, projector: Projector) -> None:
    """A partial database must not replace the region's ranks, which other processes serve."""
    await finish_joining(peers)
    await projector.run()


def _build_projector(peers: Peers, rank_store: RankStore, clock: ManualClock | None) -> Projector:
    """The projector, which fills the region's Redis."""
    queue = peers.queue
    projector = Projector(
        config=peers.config,
        async_store=peers.async_store,
        state=lambda: queue.state,
        client=rank_store.writes,
        now_ms=peers.now_ms,
        board_now_ms=clock.now_ms if clock else None,
        is_behind_peers=peers.is_behind,
        is_embedded=rank_store.is_embedded,
    )
    projector.siblings.is_in_contact = peers.is_in_contact
    projector.request_turn_of = peers.request_turn_of
    peers.take_turn = projector.wait_for_turn
    peers.turn_taken = projector.recheck
    return projector


def _build_repair(
    stack: AsyncExitStack,
    peers: Peers,
    client: Client,
    rank_store: RankStore,
    projector: Projector,
) -> tuple[Ranges, CellScrubber, Auditor]:
    """The comparison of cells with peers, and the two that use it: scrubber and audit."""
    async_store = _open_readers(stack, peers.async_store.store)
    ranges = Ranges(peers, client, async_store)
    cell_scrubber = CellScrubber(peers, ranges, async_store)
    return ranges, cell_scrubber, Auditor(peers, cell_scrubber, rank_store.reads, projector)


def _build_redis_scrubber(
    stack: AsyncExitStack, peers: Peers, rank_store: RankStore, projector: Projector
) -> RedisScrubber:
    """The scrubber that compares the region's Redis with SQLite."""
    config = peers.config
    return RedisScrubber(
        async_store=_open_readers(stack, peers.async_store.store),
        client=rank_store.reads,
        projector=projector,
        now_ms=peers.now_ms,
        round_s=config.projection.patrol_s,
        scan_s=config.projection.scan_s,
    )


def _is_projected(projector: Projector, lsn: int) -> bool:
    status = projector.status()
    follows = status.phase == Phase.FOLLOWING and status.lsn >= lsn
    return follows or status.phase == Phase.WAITING  # another agent fills this Redis


def _retention_ms(peers: Peers, clock: ManualClock | None) -> int | None:
    """None while an agent may wrongly believe it is alone: it would expire the ring's data."""
    isolated = len(peers.state.ring.agents) <= 1 and peers.awaited_seeds()
    return None if isolated else _confirmed_time(peers, clock)()


def _build_exchange_server(
    peers: Peers, limits: ChunkLimits, ranges: Ranges, finals: FinalCalls, bridges: Bridges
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
            Kind.BRIDGE: bridges.respond,
        },
    )
    return server, snapshots


def _confirmed_time(peers: Peers, clock: ManualClock | None) -> Callable[[], int | None]:
    """The boards' time where it is confirmed. A manual clock always is."""
    return peers.confirmed_ms if clock is None else clock.now_ms


def _open_readers(stack: AsyncExitStack, store: SqliteStore) -> AsyncStore:
    """Open readers for one component, so that its scans block no other."""
    async_store = AsyncStore(store)
    stack.callback(async_store.close)
    return async_store
