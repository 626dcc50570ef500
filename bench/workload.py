"""The workload of the throughput benchmarks: keyed match results counted in three windows."""

from __future__ import annotations

import asyncio
import re
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, ExitStack, suppress
from dataclasses import dataclass, field, replace
from functools import cache, partial
from itertools import islice
from pathlib import Path
from typing import Any, Self, TypeAlias

import aiohttp
from redis.asyncio import Redis
from redis.exceptions import MovedError

from agent.boards.windows.record_buckets import keys_space
from agent.boards.windows.routing import WindowRouting
from agent.crdt import idempotency_record
from agent.crdt.cell import Row, Value, row_of
from agent.crdt.idempotency_record import Effect, IdempotencyRecord
from agent.crdt.slot import Kind, slot_of_key, slot_of_replica
from agent.ranks.keys import Keys
from agent.shards import shard_of
from agent.store.journal import SUFFIX
from agent.store.lock import DATABASE
from bench import rank_servers, requests
from bench.faulty_proxy import FaultyProxy
from bench.figures import Aim, Figure
from bench.filling import fill, state_in
from bench.load import Clients, Driven, Load
from bench.rig import Rig
from cluster.demo.latency import until_included
from cluster.local_ring.agent import LocalAgent
from cluster.local_ring.ring import LocalRing

CHECKOUT = Path(__file__).resolve().parents[1]
AGENT, BOARD = "bench", "match"
SEASON = {"name": "season:1", "start": "2020-01-01T00:00:00Z", "end": "2036-01-01T00:00:00Z"}
DEFINITION = {
    "rule": "sum",
    "grow_only": True,
    "windows": [SEASON, {"name": "day"}, {"name": "week"}],  # reads default to the first
}
BATCH = 100
CONNECTIONS = {BATCH: 4, 1: 16}
START_S = 1_800.0  # enough to project ten million players
POLL_S = 0.1
MIB = 2**20
UNFLUSHED_BYTES_MAX = 4096  # of a journal that holds no results
SCORE_STEP, SCORES = 7_919, 10_007

Owns: TypeAlias = Callable[[bytes], bool]
"""Whether a member belongs to a shard."""
ShardRows: TypeAlias = Callable[[Path, Owns], Iterator[Row]]
"""Yields the new rows for a shard's database."""


def first_score(player: int) -> int:
    """Return the score with which a player is stored before a benchmark."""
    return 1 + player * SCORE_STEP % SCORES


def match_results(players: int, seed: int, size: int = BATCH) -> Load:
    """Return an endless load of results, `size` per request."""
    results = requests.Results(BOARD, size, players, seed)
    return Load(results.requests, (), CONNECTIONS[size], again=False, tolerates_busy=True)


def batches(players: int, seed: int, count: int) -> Iterator[bytes]:
    """Return so many batches of results, for a `Load` that ends."""
    return islice(requests.Results(BOARD, BATCH, players, seed).requests(), count)


async def call(url: str, method: str = "GET", body: object = None) -> Any:
    """Return the JSON of a request, retrying while the server is starting or busy."""
    async with asyncio.timeout(START_S), aiohttp.ClientSession() as session:
        while True:
            with suppress(aiohttp.ClientConnectorError):
                async with session.request(method, url, json=body) as response:
                    if response.status != 503:
                        response.raise_for_status()
                        return await response.json()
            await asyncio.sleep(POLL_S)


async def poll(
    url: str, is_done: Callable[[Any], object], pause_s: float = POLL_S, within_s: float = START_S
) -> None:
    """Repeat a request until `is_done` accepts its JSON."""
    async with asyncio.timeout(within_s):
        while not is_done(await call(url)):  # noqa: ASYNC110 -- another process
            await asyncio.sleep(pause_s)


async def define(agent: LocalAgent, board: str, definition: object) -> None:
    """Create or replace a board's definition."""
    await call(f"{agent.url}/v1/boards/{board}", "PUT", definition)


async def write(agent: LocalAgent, body: object, board: str = BOARD) -> Any:
    """Write an entry or a batch, and return the response."""
    return await call(f"{agent.url}/v1/boards/{board}/entries", "POST", body)


async def write_all(agent: LocalAgent, board: str, entries: Iterable[object], size: int) -> None:
    """Write entries in batches of `size`, one batch at a time."""
    remaining = iter(entries)
    while batch := [*islice(remaining, size)]:
        await write(agent, {"entries": batch}, board)


async def metric(agent: LocalAgent, name: str) -> float:
    """Return the sum of a metric's samples."""
    async with aiohttp.request("GET", f"{agent.url}/metrics", raise_for_status=True) as response:
        lines = (await response.text()).splitlines()
    samples = [line for line in lines if line.startswith((f"{name} ", f"{name}{{"))]
    assert samples, name
    return sum(float(line.split()[-1]) for line in samples)


async def drain(*agents: LocalAgent, board: str = BOARD) -> float:
    """Wait until every region's Valkey has all results; returns the seconds that took."""
    began = time.monotonic()
    await until_included(agents, requests.now_ms(), board)
    return time.monotonic() - began


async def rank_lag_s(agent: LocalAgent) -> float:
    """Return the time until one more write is ranked; finer than `drain`, for one region."""
    began, url, member = time.monotonic(), f"{agent.url}/v1/boards/{BOARD}/entries", "last"
    position = (await call(url, "POST", {"member": member, "add": 1}))["position"]
    await call(f"{url}/{member}?window={SEASON['name']}&after={position}")
    return time.monotonic() - began


async def drive_until_ranked(
    clients: Clients, agent: LocalAgent, load: Load, seconds: float
) -> Driven:
    """Run a load of writes. Its duration includes the time until the last one is ranked."""
    driven = await clients.drive(load.at(agent.port, seconds))
    return replace(driven, seconds=driven.seconds + await rank_lag_s(agent))


def pid_of(agent: LocalAgent) -> int:
    """Return the process id of a running agent."""
    assert agent.process is not None
    return agent.process.pid


def segments_of(agent: LocalAgent) -> list[Path]:
    """Return the journal's files: more than one while a flush is pending."""
    return sorted(agent.data_dir.rglob(f"{DATABASE}{SUFFIX}*"))


def journal_bytes(agent: LocalAgent) -> int:
    """Return the size of the journal."""
    size = 0
    for path in segments_of(agent):
        with suppress(FileNotFoundError):  # flushed meanwhile
            size += path.stat().st_size
    return size


async def flushed(agent: LocalAgent) -> None:
    """Wait until an idle agent has flushed its journal to SQLite."""
    while journal_bytes(agent) > agent.shards * UNFLUSHED_BYTES_MAX:  # noqa: ASYNC110 -- no event
        await asyncio.sleep(POLL_S)


async def flushing(agent: LocalAgent) -> None:
    """Wait until an idle agent has at least started that flush."""
    while journal_bytes(agent) > agent.shards * UNFLUSHED_BYTES_MAX:
        if len(segments_of(agent)) > agent.shards:
            return
        await asyncio.sleep(POLL_S)


async def start_ring(
    rig: Rig,
    names: Sequence[str] = (AGENT,),
    definition: Mapping[str, object] = DEFINITION,
    settings: Mapping[str, Mapping[str, Any]] | None = None,
    *,
    shards: int | None = None,
    links: bool = False,
    cluster: bool = False,
) -> LocalRing:
    """Start agents that know the board. Each has an external Valkey, which outlives restarts."""
    if shards is not None:
        settings = {**(settings or {}), "ring": {"shards": shards}}
    urls = {}
    for name in names:
        if cluster:
            servers = await rig.enter_async_context(rank_servers.cluster(rig.folder / name))
            urls[name] = servers.url
        else:
            urls[name] = (await rig.valkey(name)).url
    folder = rig.folder / "ring"
    ring = LocalRing(
        names,
        folder=folder,
        links=links,
        proxy_type=FaultyProxy,
        redis_urls=urls,
        settings=settings,
    )
    await enter_ring(rig, ring)
    await define(ring[names[0]], BOARD, definition)
    await drain(*ring.agents.values())
    return ring


async def enter_ring(stack: AsyncExitStack, ring: LocalRing) -> LocalRing:
    """Start a ring that ends with a kill: a clean stop would flush data that is then deleted."""
    await stack.enter_async_context(ring)
    stack.callback(_kill_agents, ring)
    return ring


def _kill_agents(ring: LocalRing) -> None:
    for name, agent in ring.agents.items():
        if agent.process is not None:
            ring.kill(name)


async def populate(ring: LocalRing, players: int, keys: int) -> None:
    """Restart the agents with a score for every player in every window, and with stored keys.

    Player n is written by agent n modulo the number of agents, and replicated to the others.
    """
    agents, at_ms = [*ring.agents.values()], requests.now_ms()
    await asyncio.gather(*map(ring.stop, ring.agents))
    for home, agent in enumerate(agents):
        own = range(home, players, len(agents))
        await fill_shards(ring, agent.name, partial(_rows, own, keys // len(agents), at_ms))
    await asyncio.gather(*(ring.start(name, START_S) for name in ring.agents))
    await drain(*agents)


async def fill_shards(ring: LocalRing, name: str, rows: ShardRows) -> None:
    """Stop an agent, and write rows into its databases with one process per shard."""
    agent = ring[name]
    await ring.stop(name)
    with Clients(agent.shards) as clients:
        tasks = ((rows, each, shard, agent.shards) for shard, each in enumerate(agent.databases))
        await asyncio.gather(*(clients.run(_fill_shard, task) for task in tasks))
    for port in valkey_ports(agent):  # a rebuild is faster than the log
        async with Redis(host="127.0.0.1", port=port) as redis:
            for shard in range(agent.shards):
                with suppress(MovedError):
                    await redis.delete(Keys(shard).watermark)


def valkey_ports(agent: LocalAgent) -> list[int]:
    """Return the ports of an agent's Valkey servers."""
    return [*map(int, re.findall(r":(\d+)", agent.redis_url))]


def _fill_shard(task: tuple[ShardRows, Path, int, int]) -> None:
    rows, database, shard, shards = task
    fill(database, rows(database, lambda name: shard_of(name, shards) == shard))


def _rows(players: range, keys: int, at_ms: int, database: Path, owns: Owns) -> Iterator[Row]:
    state = state_in(database)
    board = state.catalog.board(BOARD)
    routes = WindowRouting(board.counted, state.marks, state.agent, at_ms).at(at_ms).open
    inc, seq = state.inc, state.seq + 1
    scores = {requests.member(n).encode(): first_score(n) for n in players}
    space = keys_space(BOARD, at_ms, board.generation)

    @cache
    def record_of(score: int) -> Value:
        """Peers derive slots from a record, so it must name the values that are stored here."""
        effects = tuple(Effect(route.shape, route.window, 1, score, at_ms) for route in routes)
        record = IdempotencyRecord(state.hlc, at_ms, bytes(8), board.generation, effects)
        return idempotency_record.pack(record)

    for first in range(0, keys, len(players)):
        slot = slot_of_key(Kind.RECORD, b"old-%012d" % first, inc)
        for name in filter(owns, islice(scores, keys - first)):
            yield row_of((space, name, slot, *record_of(scores[name]), inc, seq))
    slot = slot_of_replica(Kind.UP, inc)
    for route in routes:
        for name in filter(owns, scores):
            yield row_of((route.space, name, slot, scores[name], at_ms, b"", inc, seq))


@dataclass(slots=True)
class Monitor:
    """Samples an agent's memory and journal in the background."""

    agent: LocalAgent
    peak_bytes: int = 0
    peak_journal_bytes: int = 0
    segments: set[Path] = field(default_factory=set)

    @classmethod
    def start(cls, stack: ExitStack | AsyncExitStack, agent: LocalAgent) -> Self:
        """Sample until `stack` closes."""
        monitor = cls(agent)
        stack.callback(asyncio.create_task(monitor._run()).cancel)
        return monitor

    async def _run(self) -> None:
        while True:
            self.peak_bytes = max(self.peak_bytes, self.agent.resident_bytes)
            self.peak_journal_bytes = max(self.peak_journal_bytes, journal_bytes(self.agent))
            self.segments.update(segments_of(self.agent))
            await asyncio.sleep(POLL_S)

    @property
    def flushes(self) -> int:
        """The number of journal segments that were flushed since sampling began."""
        return len(self.segments.difference(segments_of(self.agent)))

    def memory(self, name: str, keys: float) -> Figure:
        """Return the peak memory, against its budget of 400 MiB plus 12 bytes per live key."""
        budget = Aim(400 + 12 * keys / MIB, at_least=False)
        return Figure(name, "MiB", (self.peak_bytes / MIB,), budget, note=f"{keys:,.0f} live keys")
