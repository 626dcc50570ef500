"""Agents in this process with real files, sockets and gossip, but no API and no Redis."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from random import Random
from types import SimpleNamespace

from aiohttp import web

from agent.assembly import Resources, assemble
from agent.boards.rules.base import Group
from agent.config import Config, parse
from agent.crdt.incarnation import new_incarnation
from agent.entry import Entry
from agent.finals.certifier import Certifier
from agent.gossip.exchange_server import ExchangeServer
from agent.gossip.peer_call import PATH
from agent.gossip.peers import Peers
from agent.gossip.ring_secret import Secrets
from agent.limits import INT64_MAX
from agent.ranks.rank_store import RankStore
from agent.repair.cell_scrubber import CellScrubber
from agent.repair.range_calls import Ranges
from agent.replica.entries import Write
from agent.replica.exchange import ChunkLimits
from agent.replica.membership import Cause, Retirement
from agent.replica.operation import Operation
from agent.retention.collector import Collector
from agent.ring_clock import RingClock
from agent.store.commit_queue import CommitQueue
from agent.store.committer import Committer
from agent.store.identity import Identity, new_identity
from agent.store.readers import Readers
from agent.store.sqlite import SqliteStore
from tests.integration.loops import running_loops

SECRET = b"the secret of a test's ring"
POLL_S = 0.005  # a loop that never rests would starve the readers' threads
TAKEN_TURNS = 5  # of the event loop, in which a server has taken a connection


def now_ms() -> int:
    """The machine's clock."""
    return time.time_ns() // 1_000_000


@dataclass(frozen=True)
class Options:
    """How an agent runs.

    collects: whether it closes, certifies and collects windows.
    clock: decides which windows take an entry. records_max: how many records it stores.
    put_back: its file is an old copy, as the start of a process would find out.
    shown: see Collector. chunks: replaces the configuration's small limits.
    """

    collects: bool = False
    clock: Callable[[], int] = now_ms
    records_max: int = INT64_MAX
    put_back: bool = False
    shown: Callable[[int], bool] = lambda _lsn: True
    chunks: ChunkLimits | None = None


@dataclass
class Agent:
    """One running agent. `inbox` has every message that its peers sent to it."""

    name: str
    url: str
    config: Config
    queue: CommitQueue
    readers: Readers
    peers: Peers
    answering: ExchangeServer
    cell_scrubber: CellScrubber
    ranges: Ranges
    collector: Collector
    certifier: Certifier
    inbox: list[bytes] = field(default_factory=list)

    async def do(self, operation: Operation) -> object:
        """Have an operation committed; its answer."""
        return (await self.queue.submit(operation)).answer

    async def add(self, member: str, amount: int, board: str = "counters") -> None:
        """One increment."""
        await self.do(Write((Group(board, [Entry(member, add=amount)], range(1)),)))

    async def total(self, member: str, board: str = "counters") -> int | None:
        """A member's total as it is durable here; None while the board is not known."""
        known = self.queue.state.catalog.find(board)
        if known is None or known.definition is None:
            return None
        key = (known.space, member.encode())
        found = await self.readers.read(lambda snapshot: snapshot.totals_of([key]))
        return found[key].score if key in found else 0

    async def root(self) -> int:
        """The fingerprint of all cells, once a flush has brought all into the tables."""
        root = 0
        while not root:
            await asyncio.sleep(POLL_S)
            root = await self.readers.read(lambda snapshot: snapshot.root)
        return root


async def same_cells(*agents: Agent) -> bool:
    """Whether agents hold the same cells."""
    return len({await agent.root() for agent in agents}) == 1


def config_of(folder: Path, name: str, url: str, ring: str, seeds: list[str]) -> Config:
    """An agent's configuration: quick rounds, small chunks."""
    return parse(
        {
            "agent": {"region": name, "name": name, "data_dir": str(folder / name)},
            "ring": {
                "name": ring,
                "secret_file": str(folder / "ring.secret"),
                "advertise": url,
                "seeds": seeds,
            },
            "gossip": {
                "interval_s": 0.05,
                "poke_s": 0.005,
                "backoff_max_s": 0.1,
                "chunk_rows_max": 7,
                "chunk_bytes_max": 1024,
            },
            "repair": {"cells_per_s": 5_000, "rest_s": 0.05, "recount_s": 3_600},
            "keeping": {"interval_s": 0.05},
        },
        folder,
        {},
    )


@asynccontextmanager
async def running(
    folder: Path,
    name: str,
    seeds: list[str] | None = None,
    *,
    ring: str = "test",
    secret: bytes = SECRET,
    calls: bool = True,
    repairs: bool = False,
    options: Options = Options(),
) -> AsyncIterator[Agent]:
    """An agent until the end of the block. `calls=False`: it only answers.

    `repairs`: it also looks for what is wrong and mends it.
    """
    (folder / name).mkdir(exist_ok=True)
    path = folder / name / "tallyring.db"
    random = Random(f"{path} {time.time_ns()}")  # each file has another identity
    inc, log = new_incarnation(now_ms(), random.getrandbits(22)), random.getrandbits(62) + 1
    inbox: list[bytes] = []

    async def exchange(request: web.Request) -> web.Response:
        inbox.append(await request.read())
        status, kind, body = await services.exchange_server.answer(inbox[-1])
        return web.Response(status=status, content_type=kind, body=body)

    async with AsyncExitStack() as stack:
        store = SqliteStore(path, Identity(ring, name, name, inc, log))
        stack.callback(store.close)
        _begin(store, random.getrandbits(62) + 1, put_back=options.put_back)
        no_redis = RankStore(f"unix://{folder}/absent.sock", 1.0, None)
        stack.push_async_callback(no_redis.close)
        components = await stack.enter_async_context(AsyncExitStack())  # closed after the server
        app = web.Application(client_max_size=2**24)
        app.router.add_post(PATH, exchange)
        runner, url = await _serve(app)
        stack.push_async_callback(_close, runner)
        config = config_of(folder, name, url, ring, seeds or [])
        if limits := options.chunks:
            sizes = {"chunk_rows_max": limits.rows_max, "chunk_bytes_max": limits.bytes_max}
            config = replace(config, gossip=replace(config.gossip, **sizes))
        committer = Committer(store, new_identity, options.records_max)
        secrets, ring_clock = _secrets(folder / name, secret), RingClock(now_ms, now_ms, 0)
        resources = Resources(store, committer, no_redis, secrets, ring_clock)
        board_clock = SimpleNamespace(now_ms=options.clock)
        agent = assemble(components, config, resources, manual_clock=board_clock)
        services = agent.services
        services.collector._eraser._shown = options.shown  # there is no Redis to wait for
        await services.queue.submit(services.peers.announcement())
        loops = agent.loops | {"flush": partial(services.readers.flush_when_quiet, 0.02)}
        stopped = ["announcer", "projector", "rank_health", "redis_scrubber"]
        stopped += [] if calls else ["gossip"]
        stopped += [] if repairs else ["cell_scrubber"]
        stopped += [] if options.collects else ["collector", "certifier"]
        async with running_loops(loops, stopped):
            yield Agent(
                name,
                url,
                config,
                services.queue,
                services.readers,
                services.peers,
                services.exchange_server,
                services.cell_scrubber,
                agent.ranges,
                services.collector,
                services.certifier,
                inbox,
            )


def _secrets(folder: Path, secret: bytes) -> Secrets:
    (folder / "ring.secret").write_bytes(secret)
    return Secrets(folder / "ring.secret", time.monotonic)


def _begin(store: SqliteStore, nonce: int, *, put_back: bool) -> None:
    if put_back:
        retirement = Retirement(Cause.FILE, "the file was put back")
        store.begin(nonce, time.time_ns(), retirement, incomplete=True)
    else:
        store.begin(nonce)


async def _serve(app: web.Application) -> tuple[web.AppRunner, str]:
    """A server on a free port, and its URL."""
    runner = web.AppRunner(app, access_log=None)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    return runner, f"http://127.0.0.1:{runner.addresses[0][1]}"


async def _close(runner: web.AppRunner) -> None:
    """End a server, and a connection that it was just about to take."""
    server = runner.server
    await runner.cleanup()
    for _ in range(TAKEN_TURNS):
        await asyncio.sleep(0)
    if server is not None:
        await server.shutdown(0)
