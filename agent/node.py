"""Runs one agent process: opens its files and ports, assembles it, and runs its loops."""

from __future__ import annotations

import asyncio
import gc
import os
import signal
import socket
import sqlite3
import sys
import time
from collections.abc import Callable, Coroutine, Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

import structlog
from aiohttp import web

from agent.api.frontend import Frontend
from agent.api.http.listener import Listener
from agent.api.server import AgentServer
from agent.assembly import Loop, Resources, assemble
from agent.config import Config
from agent.crdt import hybrid_clock
from agent.errors import ConfigError, StoreError, Unavailable, first_error
from agent.gossip.ring_secret import Secrets
from agent.host import event_loop
from agent.host.log import configure_logging
from agent.host.stopping import cancelled_by_signals, ignore_stray_signals, run_loops
from agent.host.text_files import TextFileError, parse_toml, read_text
from agent.ranks.rank_store import RankStore
from agent.ranks.saved_copy import save
from agent.region.reader_reports import ReaderReports
from agent.scheduling.ring_clock import RingClock
from agent.service.admin.readiness import wait_for_leaving_shards
from agent.service.services import Services
from agent.startup.begin import begin
from agent.startup.bootstrap import any_seed_responds, bootstrap
from agent.startup.joining import begin_joining
from agent.startup.restored import complete_restore, plan_merge, restore_empty
from agent.startup.saved_ranks import SavedRanks
from agent.store.commit_queue import CommitQueue
from agent.store.committer import Committer
from agent.store.disk import Disk
from agent.store.identity import Identity, identity_of, new_identity
from agent.store.lock import DATABASE, locked, wait_for_flush
from agent.store.manual_clock import ManualClock
from agent.store.private import UMASK, exposed, make_private
from agent.store.sqlite import SqliteStore
from agent.store.token import Token, file_id, read_token, write_token
from agent.tls import tls_of

if TYPE_CHECKING:  # optional at run time
    from agent.host.tracing import Tracing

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
TRACES_TO = ("OTEL_EXPORTER_OTLP_ENDPOINT", "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT")


def physical_ms() -> int:
    """The machine's clock, in ms since 1970."""
    return time.time_ns() // 1_000_000


def monotonic_ms() -> int:
    """A clock that is never set. It stands still while the machine is suspended."""
    return time.monotonic_ns() // 1_000_000


def prepare(config: Config, path: Path) -> None:
    """Set up this process and its log, and warn of exposed secrets."""
    ignore_stray_signals()
    os.umask(UMASK)
    configure_logging(config.agent.log_level)
    with_password = path if _contains_password(path) else None
    secrets = config.ring.secret_file, config.auth.tokens_file, config.tls.key_file, with_password
    for file in exposed(secrets):
        log.warning("secret_readable_by_all", path=str(file), hint="chmod 600")


def _contains_password(path: Path) -> bool:
    """Whether a configuration file's own `redis.url` has a password, whatever overrides it."""
    if not path.is_file():  # a pipe cannot be read again
        return False
    try:
        document = parse_toml(read_text(path), str(path))
    except TextFileError:
        return False
    url = str(document.get("redis", {}).get("url", ""))
    login = url.partition("://")[2].rpartition("@")[0]
    return ":" in login or "password=" in url


def warn_of_agent_settings(config: Config) -> None:
    """Log the settings that may keep an agent from its data or its peers."""
    for event, detail in config.warnings:
        log.warning(event, detail=detail)
    if config.advertises_wildcard:
        hint = "set ring.advertise to a URL that peers can reach before adding another agent"
        log.warning("advertise_missing", url=config.advertise, hint=hint)


class Machine(NamedTuple):
    """What an agent knows of the processes that were started with it.

    shards: all shards of this machine.
    is_embedded: Redis is the embedded server, which another process may run.
    report_started: called when the agent serves, which may be before it has reached a seed.
    inherits_lock: the agent already holds its data folder's lock, together with the supervisor.
    watch_removal: with `agent.rejoin`, a further loop of the machine's first shard.
    """

    shards: Sequence[int]
    is_embedded: bool
    report_started: Callable[[], None]
    inherits_lock: bool = False
    readers: ReaderReports | None = None
    watch_removal: Callable[[Services], Coroutine[Any, Any, None]] | None = None


def run_agent(config: Config, machine: Machine) -> bool:
    """Run one agent until SIGTERM or SIGINT, or raise why it can't run.

    Returns whether the agent has left the ring.
    """
    tune_interpreter()
    return event_loop.run(_run_until_stopped(config, machine))


def log_flush_wait() -> None:
    """Explain why a start is delayed."""
    log.info("waiting_for_flush_process")


def tune_interpreter() -> None:
    """Set the thread switch interval and the garbage collector for serving requests."""
    sys.setswitchinterval(SWITCH_INTERVAL_S)
    gc.freeze()
    gc.set_threshold(*GC_THRESHOLDS)


async def _run_until_stopped(config: Config, machine: Machine) -> bool:
    failure: StoreError | None = None
    left = asyncio.Event()
    try:
        with suppress(asyncio.CancelledError):  # a signal is how an agent is meant to end
            await _run(config, machine, left)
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
    saved: SavedRanks


async def start_server(
    stack: AsyncExitStack,
    config: Config,
    listeners: Sequence[socket.socket],
    tracing: Tracing | None,
) -> tuple[AgentServer, web.ServerRunner]:
    """Accept connections until `stack` closes. Requests wait for the server's `serve`."""
    server = AgentServer(config.api.origins, tracing)
    runner = web.ServerRunner(server, shutdown_timeout=SHUTDOWN_S)
    stack.push_async_callback(runner.cleanup)
    await runner.setup()
    tls = tls_of(config.tls) if config.tls.cert_file else None
    for listener in listeners:
        await Listener(runner, listener, tls).start()
    return server, runner


def listening_sockets(
    stack: AsyncExitStack, config: Config, first_shard: int
) -> list[socket.socket]:
    """Open a shard's own port and, with `agent.listen_base`, the machine's base port."""
    listeners = [stack.enter_context(_listening(config))]
    if config.agent.listen_base and 0 < first_shard == config.served[0]:
        base = _with_port(config, config.listen[1] - first_shard)
        listeners.append(stack.enter_context(_listening(base)))
    return listeners


async def _open(stack: AsyncExitStack, config: Config, machine: Machine) -> _Opened:
    """Lock the data folder, listen, and settle which identity this agent has."""
    tracing = start_tracing(config.name)
    if tracing is not None:
        stack.push_async_callback(asyncio.to_thread, tracing.close)
    folder, first_shard = config.agent.data_dir, machine.shards[0]
    if machine.inherits_lock:
        wait_for_flush(folder, log_flush_wait)
    else:
        stack.enter_context(locked(folder, on_wait=log_flush_wait))
    make_private(folder)
    ring_secrets = Secrets(config.ring.secret_file, time.monotonic)
    rank_store = await RankStore.open(config, is_embedded=machine.is_embedded)
    stack.push_async_callback(rank_store.close)
    if rank_store.embedded is not None:  # after the database is closed, so that a kill is harmless
        stack.push_async_callback(save, config, rank_store.embedded.url)
    listeners = listening_sockets(stack, config, first_shard)
    config = _with_port(config, listeners[0].getsockname()[1])
    settle_ms = round(config.keeping.clock_settle_s * 1000)
    clock = RingClock(_machine_clock(config), monotonic_ms, settle_ms)
    fresh = partial(_fresh_identity, config, clock)
    server, runner = await start_server(stack, config, listeners, tracing)
    plan_merge(config)
    await bootstrap(config, ring_secrets, folder / DATABASE, fresh, server.tell)
    is_wanted = config.backup.restores_at_startup and not (folder / DATABASE).exists()
    if is_wanted and not await any_seed_responds(config, ring_secrets, fresh(0).inc):
        await restore_empty(config, clock.now_ms(), server.tell)
    server.tell("joining the ring")
    free_min_bytes = config.agent.disk_free_min_bytes
    store = await asyncio.to_thread(SqliteStore, folder / DATABASE, fresh(0), free_min_bytes)
    stack.callback(store.close)
    saved = SavedRanks(store, rank_store.writes, config.agent.clock)
    stack.push_async_callback(saved.seal)
    await begin(config, store, ring_secrets, rank_store.writes, fresh, clock)
    disk = Disk(store.path, free_min_bytes)
    stack.push(_ending(folder, store, disk))
    return _Opened(
        config, clock, server, runner, ring_secrets, rank_store, store, disk, tracing, saved
    )


async def _run(config: Config, machine: Machine, left: asyncio.Event) -> None:
    """Assemble the agent, run its loops until cancelled, and close everything in reverse order."""
    async with cancelled_by_signals() as stack:
        opened = await _open(stack, config, machine)
        config = opened.config
        committer = Committer(opened.store, new_identity, config.agent.facts_max)
        agent = assemble(
            stack,
            config,
            Resources(opened.store, committer, opened.rank_store, opened.secrets, opened.clock),
            manual_clock=_manual_clock(config, committer),
            local_shards=machine.shards,
            readers=machine.readers,
            tracing=opened.tracing,
        )
        services, frontend = agent.services, Frontend(agent.services)
        if machine.is_embedded:
            project = agent.loops["projector"]
            agent.loops["projector"] = partial(_keep_ranks, opened.saved, project, services, left)
        await begin_joining(services.peers)
        await agent.announce()
        await complete_restore(config, services.queue)
        await services.backups.merge_before_serving(opened.server.tell)
        opened.server.serve(frontend)
        stack.push_async_callback(opened.runner.cleanup)  # ends before what it needs
        log.info("agent_started", agent=config.name, ring=config.ring.name, url=config.advertise)
        machine.report_started()
        loops: list[Loop] = [
            *agent.loops.values(),
            frontend.live.run,
            partial(_watch_disk, opened.disk, services.queue),
            partial(_end_when_left, services, left),
        ]
        if machine.readers is not None:
            loops.append(partial(machine.readers.expect_after, services.peers.joined))
        if machine.watch_removal is not None:
            loops.append(partial(machine.watch_removal, services))
        await run_loops(loops)


async def _keep_ranks(
    saved: SavedRanks, project: Loop, services: Services, left: asyncio.Event
) -> None:
    """Run the projector from the saved copy, and allow the next copy unless the agent has left."""
    await saved.adopt(services.projector.report_loading)
    try:
        await project()
    finally:
        saved.projector = None if left.is_set() else services.projector


def start_tracing(agent: str) -> Tracing | None:
    """Trace requests and exchanges where the environment names a collector for it."""
    wanted = any(map(os.environ.get, TRACES_TO))
    if not wanted or os.environ.get("OTEL_TRACES_EXPORTER") == "none":
        return None
    try:
        from agent.host.tracing import Tracing  # noqa: PLC0415 -- its libraries are optional
    except ImportError:
        log.warning("no_traces", hint="install the 'otel' extra")
        return None
    return Tracing(agent)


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
