"""Runs one agent: opens its files and ports, builds its parts, and runs their loops."""

from __future__ import annotations

import asyncio
import gc
import logging
import os
import signal
import socket
import sqlite3
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import replace
from functools import partial
from io import FileIO, TextIOWrapper
from pathlib import Path
from random import SystemRandom
from typing import TYPE_CHECKING, NamedTuple

import structlog
from aiohttp import web

from agent import event_loop
from agent.api.history import take_samples
from agent.api.http.tls_site import TlsSite
from agent.api.probes import wait_for_leaving_shards
from agent.api.server import AgentServer
from agent.api.services import Services
from agent.config import Config
from agent.crdt import hybrid_clock
from agent.errors import ConfigError, Indefinite, Refused, StoreError, Unavailable, first_error
from agent.finals.certifier import Certifier, Deadlines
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
from agent.region.known_regions import share_regions
from agent.region.merged_ranks import MergedRanks
from agent.region.shard_client import Shards
from agent.region.shard_windows import windows_elsewhere
from agent.repair.audit import Auditor
from agent.repair.cell_scrubber import CellScrubber
from agent.repair.range_calls import Ranges
from agent.repair.redis_scrubber import RedisScrubber
from agent.replica.exchange import ChunkLimits
from agent.retention.collector import Collector
from agent.ring_clock import RingClock
from agent.startup.begin import begin
from agent.startup.bootstrap import bootstrap
from agent.store.commit_queue import CommitQueue
from agent.store.committer import Commit, Committer
from agent.store.disk import Disk
from agent.store.identity import Identity, identity_of, new_identity
from agent.store.lock import DATABASE, locked
from agent.store.manual_clock import ManualClock
from agent.store.private import UMASK, exposed, make_private
from agent.store.readers import Readers
from agent.store.sqlite import SqliteStore
from agent.store.token import Token, file_id, read_token, write_token
from agent.tls import tls_of

if TYPE_CHECKING:  # optional at run time
    from _typeshed import ReadableBuffer

    from agent.tracing import Tracing

log = structlog.get_logger("tallyring.node")

# The loop and the writer thread hand work to each other many times a second; at Python's default
# of 5 ms each hand-over may wait that long for the interpreter lock.
SWITCH_INTERVAL_S = 0.0005
# Rows, totals and entries are many, short-lived and without cycles: the cycle collector is let run
# less often than by default, and does not look at what was there at the start. The first threshold
# exceeds what merging one chunk allocates, so that a catch-up rarely triggers a collection.
GC_THRESHOLDS = (50_000, 8, 20)
SHUTDOWN_S = 5.0
LISTEN_BACKLOG = 1024
DISK_CHECK_S = 1.0
ANNOUNCE_AGAIN_S = 1.0
TRACES_TO = ("OTEL_EXPORTER_OTLP_ENDPOINT", "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT")


def physical_ms() -> int:
    """The machine's clock, in ms since 1970."""
    return time.time_ns() // 1_000_000


def monotonic_ms() -> int:
    """A clock that is never set. It stands still while the machine is suspended."""
    return time.monotonic_ns() // 1_000_000


def prepare(config: Config, path: Path) -> None:
    """Set up this process and its log, and warn of secrets in files that everybody can read."""
    os.umask(UMASK)
    _configure_logging(config.agent.log_level)
    for event, detail in config.warnings:
        log.warning(event, detail=detail)
    if config.advertises_wildcard:
        hint = "set ring.advertise to a URL that peers can reach before adding another agent"
        log.warning("advertise_missing", url=config.advertise, hint=hint)
    with_password = path if "@" in config.redis.url else None
    secrets = config.ring.secret_file, config.auth.tokens_file, config.tls.key_file, with_password
    for file in exposed(secrets):
        log.warning("secret_readable_by_all", path=str(file), hint="chmod 600")


def run_agent(config: Config, local_shards: Sequence[int]) -> bool:
    """Run one agent until SIGTERM or SIGINT, or raise why it can't run.

    `local_shards` are all shards of this machine. Returns whether the agent has left the ring.
    """
    sys.setswitchinterval(SWITCH_INTERVAL_S)
    gc.freeze()
    gc.set_threshold(*GC_THRESHOLDS)
    return event_loop.run(_run_until_stopped(config, local_shards))


async def _run_until_stopped(config: Config, local_shards: Sequence[int]) -> bool:
    running = asyncio.current_task()
    assert running is not None

    def stop() -> None:
        if not running.cancelling():  # a second signal would cut short how the first one ends it
            running.cancel()

    for number in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(number, stop)
    failure: StoreError | None = None
    left = asyncio.Event()
    try:
        with suppress(asyncio.CancelledError):  # a signal is how an agent is meant to end
            await _run(config, local_shards, left)
    except* StoreError as group:
        failure = first_error(group)
    if failure is not None:  # not above: what is raised there is put into a group again
        raise failure
    log.info("agent_stopped", agent=config.name)
    return left.is_set()


class _Opened(NamedTuple):
    """The files, ports and connections of an agent, before its parts are built."""

    config: Config
    clock: RingClock
    server: AgentServer
    runner: web.ServerRunner
    secrets: Secrets
    rank_store: RankStore
    store: SqliteStore
    disk: Disk
    tracing: Tracing | None


async def _open(stack: AsyncExitStack, config: Config, first_shard: int) -> _Opened:
    """Lock the data folder, listen, and settle which identity this agent has."""
    tracing = start_tracing(config.name)
    if tracing is not None:
        stack.push_async_callback(asyncio.to_thread, tracing.close)
    folder = config.agent.data_dir
    stack.enter_context(locked(folder, on_wait=partial(log.info, "waiting_for_flush_process")))
    make_private(folder)
    ring_secrets = Secrets(config.ring.secret_file, time.monotonic)
    rank_store = await RankStore.open(config)
    stack.push_async_callback(rank_store.close)
    listeners = [stack.enter_context(_listening(config))]
    if config.agent.listen_base and 0 < first_shard == config.served[0]:
        base = _with_port(config, config.listen[1] - first_shard)
        listeners.append(stack.enter_context(_listening(base)))
    config = _with_port(config, listeners[0].getsockname()[1])
    settle_ms = round(config.keeping.clock_settle_s * 1000)
    clock = RingClock(_machine_clock(config), monotonic_ms, settle_ms)
    fresh = partial(_fresh_identity, config, clock)
    server = AgentServer(config.api.origins, tracing)
    runner = web.ServerRunner(server, shutdown_timeout=SHUTDOWN_S)
    stack.push_async_callback(runner.cleanup)
    await runner.setup()
    for listener in listeners:
        if config.tls.cert_file:
            await TlsSite(runner, listener, tls_of(config.tls)).start()
        else:
            await web.SockSite(runner, listener, backlog=LISTEN_BACKLOG).start()
    await bootstrap(config, ring_secrets, folder / DATABASE, fresh, server.tell)
    server.tell("joining the ring")
    store = await asyncio.to_thread(SqliteStore, folder / DATABASE, fresh(0))
    stack.callback(store.close)
    await begin(config, store, ring_secrets, rank_store.writes, fresh, clock)
    disk = Disk(store.path, config.agent.disk_free_min_bytes)
    stack.push(_ending(folder, store, disk))
    return _Opened(config, clock, server, runner, ring_secrets, rank_store, store, disk, tracing)


async def _run(config: Config, local_shards: Sequence[int], left: asyncio.Event) -> None:
    """Build the parts, run their loops until cancelled, and close everything in reverse order."""
    async with AsyncExitStack() as stack:
        opened = await _open(stack, config, local_shards[0])
        config, ring_clock, server, runner, ring_secrets, rank_store, store, disk, tracing = opened
        now_ms = ring_clock.now_ms
        readers, counting = Readers(store), Readers(store)
        stack.callback(readers.close)
        stack.callback(counting.close)
        committer = Committer(store, new_identity, config.agent.facts_max)
        clock = _manual_clock(config, committer)
        listeners: list[Callable[[Commit], None]] = []
        tell = partial(_tell, listeners)
        queue = CommitQueue(committer, clock.now_ms if clock else now_ms, tell, counting)
        queue.start()
        stack.push_async_callback(queue.stop)
        peers = Peers(config, ring_secrets, queue, readers, ring_clock)
        projector = build_projector(peers, rank_store, clock)
        limits = ChunkLimits(config.gossip.chunk_rows_max, config.gossip.chunk_bytes_max)
        client = Client.for_agent(config, tracing)
        stack.push_async_callback(client.close)
        gossip = Gossip(peers, client, limits, SystemRandom())
        ranges, cell_scrubber, auditor = build_repair(stack, peers, client, rank_store, projector)
        collector = build_collector(stack, peers, clock, projector)
        shards, ranks = build_ranks(stack, peers, rank_store, projector, local_shards)
        certifier, finals = build_certifier(stack, peers, client, clock, shards)
        certifier.cutoff = collector.cutoff
        redis_scrubber = build_redis_scrubber(stack, peers, rank_store, projector)
        exchange_server, snapshots = build_exchange_server(peers, limits, ranges, finals)
        services = Services(
            config=config,
            queue=queue,
            readers=readers,
            ranks=ranks,
            projector=projector,
            now_ms=now_ms,
            answer=exchange_server.answer,
            peers=peers,
            leaving=Leaving(peers),
            cell_scrubber=cell_scrubber,
            auditor=auditor,
            collector=collector,
            certifier=certifier,
            redis_scrubber=redis_scrubber,
            clock=clock,
            shards=shards,
        )
        listeners += [
            gossip.committed,
            services.leaving.committed,
            services.counts.committed,
            services.policy.committed,
            projector.committed,
            cell_scrubber.committed,
            collector.committed,
            certifier.committed,
        ]
        announced = await _announce(peers, cell_scrubber)
        server.serve(services)
        stack.push_async_callback(runner.cleanup)  # ends before what it needs
        log.info("agent_started", agent=config.name, ring=config.ring.name, url=config.advertise)
        async with asyncio.TaskGroup() as loops:
            for loop in (
                *(queue.watch(), readers.watch(), _watch_disk(disk, queue), take_samples(services)),
                *(projector.run(), rank_store.run(), services.live.run(), redis_scrubber.run()),
                *(gossip.run(), snapshots.run(), cell_scrubber.run(), auditor.run()),
                *(collector.run(), certifier.run(), _end_when_left(services, left)),
                *(services.policy.run(), services.overload.run(), share_regions(services)),
                ranks.sets.health.run(),
                services.disk.watch(
                    readers, committer, config.agent.disk_free_min_bytes, len(local_shards)
                ),
                *(_announce_again(peers, cell_scrubber, announced), readers.flush_when_quiet()),
            ):
                loops.create_task(loop)


def _tell(listeners: Sequence[Callable[[Commit], None]], commit: Commit) -> None:
    for listener in listeners:
        listener(commit)


def start_tracing(agent: str) -> Tracing | None:
    """Trace requests and exchanges where the environment names a collector for it."""
    wanted = any(map(os.environ.get, TRACES_TO))
    if not wanted or os.environ.get("OTEL_TRACES_EXPORTER") == "none":
        return None
    try:
        from agent.tracing import Tracing  # noqa: PLC0415 -- its libraries are optional
    except ImportError:
        log.warning("no_traces", hint="install the 'otel' extra")
        return None
    return Tracing(agent)


async def _announce(peers: Peers, cell_scrubber: CellScrubber) -> bool:
    """Write this agent's own cell in the ring; returns whether that was possible."""
    try:
        await cell_scrubber.set_own_aside()
        await peers.queue.submit(peers.announcement())
    except (Refused, Indefinite) as error:
        log.warning("announcement_failed", error=str(error))
        return False
    return True


async def _announce_again(peers: Peers, cell_scrubber: CellScrubber, done: bool) -> None:
    """Announce again until the disk has room, or the agent's own damaged cell is repaired."""
    while not done:
        await asyncio.sleep(ANNOUNCE_AGAIN_S)
        done = await _announce(peers, cell_scrubber)


async def _end_when_left(services: Services, left: asyncio.Event) -> None:
    """End the process once the agent has left the ring: as after a signal, with exit code 0."""
    await services.leaving.run()
    left.set()
    await wait_for_leaving_shards(services)
    signal.raise_signal(signal.SIGTERM)


def _machine_clock(config: Config) -> Callable[[], int]:
    """The machine's clock; a test can shift it until it sends SIGUSR1."""
    if not config.agent.clock_shift_ms:
        return physical_ms
    shifts = [config.agent.clock_shift_ms]
    asyncio.get_running_loop().add_signal_handler(signal.SIGUSR1, shifts.clear)
    return lambda: physical_ms() + sum(shifts)


def _fresh_identity(config: Config, clock: RingClock, above: int) -> Identity:
    """The identity for a new file; its incarnation is greater than `above`."""
    return identity_of(config, clock.now_ms(), above)


def _ending(
    folder: Path, store: SqliteStore, disk: Disk
) -> Callable[[type[BaseException] | None, object, object], None]:
    """The exit callback that records a clean end in the file and in the token beside it."""

    def end(kind: type[BaseException] | None, _error: object, _trace: object) -> None:
        if kind is None or issubclass(kind, asyncio.CancelledError):
            try:
                store.end()
                life = store.life
                written = disk.write_back(store.copy_to)
                if written is not None:
                    log.warning("removed_database_written_back", file=str(written))
                token = read_token(folder) or Token(0, 0, "")
                write_token(
                    folder, replace(token, log=life.log, boot=life.boot, file=file_id(store.path))
                )
            except (OSError, sqlite3.Error) as error:
                lost = "the data files are missing; unreplicated writes are lost"
                effect = "new incarnation" if store.path.exists() else lost
                log.warning("clean_end_not_recorded", error=str(error), effect=effect)

    return end


def _manual_clock(config: Config, committer: Committer) -> ManualClock | None:
    """The manual clock of tests. It goes on where it was, never before the hybrid clock."""
    if config.agent.clock == "system":
        return None
    return ManualClock.open(config.agent.data_dir, hybrid_clock.ms_of(committer.state.hlc))


def _listening(config: Config) -> socket.socket:
    host, port = config.listen
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        return socket.create_server((host, port), family=family, backlog=LISTEN_BACKLOG)
    except OSError as error:
        raise ConfigError("agent.listen", f"{config.agent.listen}: {error.strerror}") from error


def _with_port(config: Config, port: int) -> Config:
    """The configuration with the port that port 0 became."""
    if config.listen[1] == port:
        return config
    listen = f"{config.agent.listen.rpartition(':')[0]}:{port}"
    return replace(config, agent=replace(config.agent, listen=listen))


async def _watch_disk(disk: Disk, queue: CommitQueue) -> None:
    """Refuse writes while the disk does not keep them; reads go on."""
    while True:
        fault = await asyncio.to_thread(disk.fault)
        if fault is None:
            queue.refusing.pop("disk", None)
        else:
            if "disk" not in queue.refusing:
                log.error("writes_refused", reason=fault.detail, hint=fault.hint)
            queue.refusing["disk"] = partial(Unavailable, "busy", fault.detail, hint=fault.hint)
        await asyncio.sleep(DISK_CHECK_S)


class _StandardError(FileIO):
    """Standard error, where a line is left out that its disk does not take: it may be full."""

    def write(self, data: ReadableBuffer, /) -> int:
        """Write a line."""
        with suppress(OSError):
            super().write(data)
        return len(memoryview(data))


def _configure_logging(level: str) -> None:
    """One JSON object a line on standard error."""
    errors = None  # it was closed: then to standard output
    if sys.stderr is not None:
        output = _StandardError(sys.stderr.fileno(), "wb", closefd=False)
        errors = TextIOWrapper(output, "utf-8", write_through=True)
    structlog.configure(
        processors=[
            structlog.processors.add_log_level,
            structlog.processors.TimeStamper(fmt="iso", utc=True),
            structlog.processors.format_exc_info,
            structlog.processors.JSONRenderer(),
        ],
        wrapper_class=structlog.make_filtering_bound_logger(getattr(logging, level.upper())),
        logger_factory=structlog.WriteLoggerFactory(errors),
        cache_logger_on_first_use=True,
    )


def build_projector(peers: Peers, rank_store: RankStore, clock: ManualClock | None) -> Projector:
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


def build_ranks(
    stack: AsyncExitStack,
    peers: Peers,
    rank_store: RankStore,
    projector: Projector,
    local_shards: Sequence[int] = (),
) -> tuple[Shards, Ranks]:
    """The region's shards, and the rank reads over all of them."""
    shards = Shards(peers.config, peers.secrets.current, local_shards)
    stack.push_async_callback(shards.close)
    parts = peers.config, rank_store.reads, peers.readers, projector, rank_store.replica
    return shards, Ranks(*parts) if shards.count == 1 else MergedRanks(shards, *parts)


def build_repair(
    stack: AsyncExitStack,
    peers: Peers,
    client: Client,
    rank_store: RankStore,
    projector: Projector,
) -> tuple[Ranges, CellScrubber, Auditor]:
    """The comparison of cells with peers, and the two that use it: scrubber and audit."""
    readers = _open_readers(stack, peers)
    ranges = Ranges(peers, client, readers)
    cell_scrubber = CellScrubber(peers, ranges, readers)
    return ranges, cell_scrubber, Auditor(peers, cell_scrubber, rank_store.reads, projector)


def build_redis_scrubber(
    stack: AsyncExitStack, peers: Peers, rank_store: RankStore, projector: Projector
) -> RedisScrubber:
    """The scrubber that compares the region's Redis with SQLite."""
    config = peers.config
    return RedisScrubber(
        readers=_open_readers(stack, peers),
        client=rank_store.reads,
        projector=projector,
        now_ms=peers.now_ms,
        round_s=config.projection.patrol_s,
        scan_s=config.projection.scan_s,
    )


def build_collector(
    stack: AsyncExitStack, peers: Peers, clock: ManualClock | None, projector: Projector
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

    collector = Collector(
        queue=peers.queue,
        readers=_open_readers(stack, peers),
        confirmed_ms=retention_ms,
        interval_s=peers.config.keeping.interval_s,
        shown=shown,
        has_shards=peers.config.ring.shards > 1,
        awaited_seeds=peers.awaited_seeds,
    )
    peers.dropping = collector.dropping
    return collector


def build_certifier(
    stack: AsyncExitStack, peers: Peers, client: Client, clock: ManualClock | None, shards: Shards
) -> tuple[Certifier, FinalCalls]:
    """The certifier of finals, and the calls by which it fetches them from peers."""
    calls = FinalCalls(peers, client, peers.readers)
    confirmed_ms = _confirmed_time(peers, clock)
    certifier = Certifier(
        queue=peers.queue,
        readers=_open_readers(stack, peers),
        promises=lambda: confirmed_ms() is not None,
        fetch=calls.fetch,
        interval_s=peers.config.keeping.interval_s,
        awaited_seeds=peers.awaited_seeds,
        has_shards=peers.config.ring.shards > 1,
        deadlines=Deadlines(
            confirmed_ms, calls.unreachable, partial(windows_elsewhere, shards, peers.queue)
        ),
    )
    return certifier, calls


def build_exchange_server(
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


def _open_readers(stack: AsyncExitStack, peers: Peers) -> Readers:
    """Readers of the agent's file for one part alone: its scans hold up no other part."""
    readers = Readers(peers.readers.store)
    stack.callback(readers.close)
    return readers
