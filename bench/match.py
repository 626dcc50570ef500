"""Measures match results, counted once in three windows, beside PostgreSQL.

Both sides hold millions of players and keys before the clock starts, and a round is long enough for
several flushes.
"""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Iterator
from contextlib import AsyncExitStack, suppress
from itertools import count
from pathlib import Path
from typing import Any, NamedTuple

import aiohttp

from agent.boards.windows.record_buckets import keys_space
from agent.boards.windows.routing import WindowRouting
from agent.crdt import idempotency_record
from agent.crdt.cell import Row
from agent.crdt.idempotency_record import Effect, IdempotencyRecord
from agent.crdt.slot import Kind, slot_of_key, slot_of_replica
from agent.store.journal import SUFFIX
from agent.store.lock import DATABASE
from bench import requests
from bench.figures import Aim, Figure
from bench.filling import fill, state_in
from bench.load import Clients, Driven, Load
from bench.postgres import postgres
from bench.world import Scale
from cluster.local_ring.agent import LocalAgent
from cluster.local_ring.latency import until_included
from cluster.local_ring.rank_servers import start_server
from cluster.local_ring.ring import LocalRing

BOARD = "match"
DEFINITION: dict[str, Any] = {
    "rule": "sum",
    "grow_only": True,
    "windows": [
        {"name": "day"},
        {"name": "week"},
        {"name": "season:1", "start": "2020-01-01T00:00:00Z", "end": "2036-01-01T00:00:00Z"},
    ],
}
KEYS_A_PLAYER = 4
BATCH = 100
CONNECTIONS = {BATCH: 4, 1: 16}
RESULTS_A_S = 15_000  # prepared: more than any agent takes
# Times those of other groups: by batches an agent fills its memtable about three times in a round.
SECONDS = {BATCH: 18, 1: 6}
ROUNDS_MAX = 3
PART_S = 0.5  # shorter than a flush
OTHER = "postgresql"


class Spent(NamedTuple):
    """What an agent and its flushes have used: seconds of processor time, and bytes written."""

    agent_s: float
    flush_s: float
    written: int


def match_results(
    players: int, seed: int, seconds: float, size: int = BATCH, shard: int | None = None
) -> Load:
    """Match results, `size` a request, for some seconds; each seed has other keys.

    shard: see bench.requests.results.
    """
    requests_max = int(seconds * RESULTS_A_S) // size
    arguments = (BOARD, size, players, seed, requests_max, shard)
    return Load(requests.results, arguments, CONNECTIONS[size], again=False)


async def match(folder: Path, scale: Scale) -> list[Figure]:
    """Measure keyed results, in batches and one a request."""
    players = scale.population
    rates: dict[int, list[float]] = {BATCH: [], 1: []}
    others: dict[int, list[float]] = {BATCH: [], 1: []}
    costs: list[tuple[float, ...]] = []
    with Clients() as clients, postgres(folder / "pg", players, KEYS_A_PLAYER * players) as other:
        # Its Redis goes on when the agent starts again, as in production: so it goes on with the
        # counters that are there.
        async with AsyncExitStack() as stack:
            redis = await start_server(stack, folder / "valkey", "--save", "")
            urls = {"bench": redis.url}
            ring = LocalRing(("bench",), folder=folder / "ring", redis_urls=urls)
            await stack.enter_async_context(ring)
            agent = ring["bench"]
            async with aiohttp.ClientSession() as session:
                url = f"{agent.url}/v1/boards/{BOARD}"
                async with session.put(url, json=DEFINITION) as response:
                    response.raise_for_status()
            await ring.stop("bench")
            database = agent.data_dir / DATABASE
            fill(database, _rows(database, players))
            await ring.start("bench")
            await until_included([agent], time.time_ns() // 1_000_000, BOARD)
            for number in range(min(scale.rounds, ROUNDS_MAX)):
                for size, connections in CONNECTIONS.items():
                    seconds = SECONDS[size] * scale.seconds
                    load = match_results(players, 1_000 * number + size, seconds, size)
                    before = _spent(agent)
                    driven = await clients.drive(load.at(agent.port, seconds))
                    rates[size].append(driven.per_s * size)
                    if size == BATCH:
                        used = zip(_spent(agent), before, strict=True)
                        results = driven.requests * size
                        costs.append(tuple((now - then) / results for now, then in used))
                    await until_included([agent], time.time_ns() // 1_000_000, BOARD)
                    if other is not None:
                        others[size].append(other.results_per_s(size, connections, seconds))
            flushes = await _beside_flushes(ring, clients, scale)
    return [*_rates(rates, others), *_costs(costs), *flushes]


async def _beside_flushes(ring: LocalRing, clients: Clients, scale: Scale) -> list[Figure]:
    """Measure single results while a full memtable is flushed, memory, and a start after a kill."""
    agent, seeds, latencies, starts = ring["bench"], count(10_000), [], []

    async def drive(size: int) -> Driven:
        load = match_results(scale.population, next(seeds), PART_S, size)
        return await clients.drive(load.at(agent.port, PART_S))

    async def until_flushing() -> None:
        """Send results until a full part of the journal waits to be flushed, and more came."""
        while len(list(agent.data_dir.glob(f"{DATABASE}{SUFFIX}*"))) < 2:
            await drive(BATCH)

    for _ in range(min(scale.rounds, ROUNDS_MAX)):
        await until_flushing()
        latencies.append((await drive(1)).p99_ms)
    memory = agent.resident_bytes / 2**20
    for _ in range(min(scale.rounds, ROUNDS_MAX)):
        await until_flushing()
        ring.kill("bench")
        began = time.monotonic()
        async with asyncio.TaskGroup() as group:
            group.create_task(ring.start("bench"))
            starts.append(await _ready(agent) - began)
    name = "p99 of a result, one a request, during a flush"
    return [
        Figure(name, "ms", tuple(latencies), Aim(50, at_least=False)),
        Figure("resident memory after match results", "MiB", (memory,), Aim(300, at_least=False)),
        Figure("ready after kill -9 during a flush", "s", tuple(starts), Aim(5, at_least=False)),
    ]


async def _ready(agent: LocalAgent) -> float:
    """Wait until an agent takes writes; returns when it did."""
    async with aiohttp.ClientSession() as session:
        while True:
            with suppress(aiohttp.ClientConnectionError):
                async with session.get(f"{agent.url}/readyz") as response:
                    if response.status == 200:
                        return time.monotonic()
            await asyncio.sleep(0.01)


def _rates(rates: dict[int, list[float]], others: dict[int, list[float]]) -> Iterator[Figure]:
    for size, name, aim in ((BATCH, f"{BATCH} a request", 1.0), (1, "one a request", 2.0)):
        beside = {OTHER: tuple(others[size])} if others[size] else {}
        note = "" if beside else "PostgreSQL is not installed here"
        yield Figure(
            f"match results, {name}",
            "results/s",
            tuple(rates[size]),
            Aim(aim) if beside else None,
            beside,
            OTHER if beside else None,
            note,
        )


def _costs(costs: list[tuple[float, ...]]) -> Iterator[Figure]:
    agent, flushes, written = zip(*costs, strict=True)
    both = tuple(sum(each) * 1e6 for each in zip(agent, flushes, strict=True))
    for name, unit, values, aim in (
        ("processor time for a result, the agent", "µs", tuple(s * 1e6 for s in agent), 60),
        ("processor time for a result, with flushes", "µs", both, 120),
        ("written to disk for a result", "bytes", written, 6_000),
    ):
        yield Figure(name, unit, values, Aim(aim, at_least=False))


def _spent(agent: LocalAgent) -> Spent:
    """What the agent's process and those that it has started have used so far."""
    assert agent.process is not None
    pid = agent.process.pid
    threads = Path(f"/proc/{pid}/task").glob("*/children")
    flushers = [
        int(child)
        for thread in threads
        for child in thread.read_text().split()
        if b"agent.store.flush" in Path(f"/proc/{child}/cmdline").read_bytes()
    ]
    written = [_written(process) for process in (pid, *flushers)]
    return Spent(_processor_s(pid), sum(map(_processor_s, flushers)), sum(written))


def _processor_s(pid: int) -> float:
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def _written(pid: int) -> int:
    lines = Path(f"/proc/{pid}/io").read_text().splitlines()
    return int(next(line for line in lines if line.startswith("write_bytes")).split()[1])


def _rows(database: Path, players: int) -> Iterator[Row]:
    """A `+` slot of each player in each window, and the records of their keys."""
    state = state_in(database)
    board, now_ms = state.catalog.board(BOARD), time.time_ns() // 1_000_000
    routes = WindowRouting(board.counted, state.marks, state.agent, now_ms).at(now_ms).open
    inc, stamp = state.inc, (state.inc, state.seq + 1)
    names = [requests.member(number).encode() for number in range(players)]
    for route in routes:
        for name in names:
            yield Row(route.space, name, slot_of_replica(Kind.UP, inc), 100, now_ms, b"", *stamp)
    effects = tuple(Effect(route.shape, route.window, 1, 100, now_ms) for route in routes)
    record = IdempotencyRecord(state.hlc, now_ms, b"\0" * 8, board.generation, effects)
    value = idempotency_record.pack(record)
    space = keys_space(BOARD, now_ms, board.generation)
    for name in names:
        for number in range(KEYS_A_PLAYER):
            slot = slot_of_key(Kind.RECORD, b"old-%012d" % number, inc)
            yield Row(space, name, slot, *value, *stamp)
