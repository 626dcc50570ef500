"""Measures the storage and read costs that `tallyring size` needs besides `match` and `peer`."""

from __future__ import annotations

import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from pathlib import Path
from random import Random

from redis.asyncio import Redis

from agent.boards.final_rows import CHUNK_ROWS, pack_chunk, ranked_rows
from bench import requests, workload
from bench.figures import Figure
from bench.load import Clients, Load
from bench.scale import Scale
from bench.usage import listener_of, usage_of
from cluster.local_ring.ring import LocalRing

PLAYERS_MAX = 100_000
WINDOWS = 3  # in workload.DEFINITION
BATCH = 1_000
SHARDS = 8


async def footprint(folder: Path, scale: Scale) -> AsyncIterator[Figure]:
    """Measure bytes per score, key and final row, and CPU time per rank update and read."""
    players = min(scale.population, PLAYERS_MAX)
    async with AsyncExitStack() as stack:
        clients = stack.enter_context(Clients())
        ring, redis = await _populated(stack, folder / "one", players, 1)
        scores = players * WINDOWS
        memory = (await redis.info("memory"))["used_memory"]
        yield Figure("Redis memory per score", "bytes", (memory / scores,))
        unkeyed_bytes = await _database_bytes(ring)
        yield Figure("disk per score and writing region", "bytes", (unkeyed_bytes / scores,))

        before_s, load = await _cpu_s(redis), workload.match_results(players, seed=1)
        driven = await clients.drive(load.at(ring["bench"].port, 5 * scale.seconds))
        await workload.drain(ring["bench"])
        keys = driven.requests * workload.BATCH
        update_us = (await _cpu_s(redis) - before_s) * 1e6 / keys / WINDOWS
        yield Figure("Redis CPU per rank update", "µs", (update_us,))
        key_bytes = (await _database_bytes(ring) - unkeyed_bytes) / keys
        yield Figure("disk per idempotency key", "bytes", (key_bytes,))

        single = await _read_us(ring, redis, clients, players, scale)
        ring, redis = await _populated(stack, folder / "many", players, SHARDS)
        sharded = await _read_us(ring, redis, clients, players, scale)
    for name, one, many in zip(("agent", "Redis"), single, sharded, strict=True):
        yield Figure(f"{name} CPU per rank read", "µs", (one,))
        extra_us = max(0.0, many - one) / (SHARDS - 1)
        yield Figure(f"{name} CPU per rank read and additional shard", "µs", (extra_us,))
    yield Figure("disk per row of final standings", "bytes", (_final_row_bytes(),))


async def _populated(
    stack: AsyncExitStack, folder: Path, players: int, shards: int
) -> tuple[LocalRing, Redis]:
    ring = await workload.start_ring(
        stack, folder, ("bench",), settings={"ring": {"shards": shards}}
    )
    url = f"{ring['bench'].url}/v1/boards/{workload.BOARD}/entries"
    numbers = Random(0).sample(range(players), players)
    for start in range(0, players, BATCH):
        entries = [
            {"member": requests.member(n), "add": n + 1} for n in numbers[start : start + BATCH]
        ]
        await workload.call(url, "POST", {"entries": entries})
    await workload.drain(ring["bench"])
    await _database_bytes(ring)  # a pending flush would be charged to the next measurement
    return ring, await stack.enter_async_context(Redis.from_url(ring["bench"].redis_url))


async def _database_bytes(ring: LocalRing) -> int:
    """Restart the agent, which flushes its journal, and return the size of its databases."""
    await ring.stop("bench")
    size = sum(path.stat().st_size for path in ring["bench"].databases)
    await ring.start("bench", workload.START_S)
    return size


async def _cpu_s(redis: Redis) -> float:
    info = await redis.info("cpu")
    return float(info["used_cpu_sys"] + info["used_cpu_user"])


async def _read_us(
    ring: LocalRing, redis: Redis, clients: Clients, players: int, scale: Scale
) -> tuple[float, float]:
    """Return the CPU time of an exact rank read in the process that serves it and in Redis."""
    agent = ring["bench"]
    pid = listener_of(workload.pid_of(agent), agent.port)
    load = Load(requests.ranks_at, (workload.BOARD, players, (0, players), "", 20_000))
    await clients.drive(load.at(agent.port, scale.seconds))  # warm up
    before, redis_before_s = usage_of(pid), await _cpu_s(redis)
    reads = (await clients.drive(load.at(agent.port, 2 * scale.seconds))).requests
    redis_s = await _cpu_s(redis) - redis_before_s
    return usage_of(pid).per(reads, before).main_s * 1e6, redis_s * 1e6 / reads


def _final_row_bytes() -> float:
    random, now_ms = Random(0), time.time_ns() // 1_000_000
    standings = [
        (
            score,
            now_ms - random.randrange(86_400_000),
            requests.member(random.randrange(10**7)).encode(),
        )
        for score in range(CHUNK_ROWS, 0, -1)
    ]
    return len(pack_chunk(ranked_rows(standings, b"space", b"key", shared=False))) / CHUNK_ROWS
