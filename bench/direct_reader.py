"""Rank reads through the direct reader, compared with redis-py's `ZREVRANK` on the same set."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from functools import partial
from itertools import cycle
from random import Random

from redis.asyncio import Redis
from tallyring.redis import AsyncReader

from agent.ranks.keys import Keys
from bench import requests
from bench.figures import Aim, Figure

TASKS, NAMES, ROUNDS, WARM_UP_S = 64, 20_000, 3, 0.3
BASELINE = "redis-py ZREVRANK"


async def direct_reader(redis_url: str, board: str, members: int, seconds: float) -> Figure:
    """Measure both in alternating rounds on window `all` of a filled, unsharded board."""
    random = Random(0)
    names = cycle([requests.member(random.randrange(members)) for _ in range(NAMES)])

    async def rate(read: Callable[[str], Awaitable[object]], duration_s: float) -> float:
        start_s = time.perf_counter()

        async def run() -> int:
            reads = 0
            while time.perf_counter() < start_s + duration_s:
                await read(next(names))
                reads += 1
            return reads

        counts = await asyncio.gather(*(run() for _ in range(TASKS)))
        return sum(counts) / (time.perf_counter() - start_s)

    async with AsyncReader(redis_url) as reader, Redis.from_url(redis_url) as redis:
        rank = partial(reader.rank, board)
        zrevrank = partial(redis.zrevrank, Keys().board(board, "all"))
        rounds = [
            (await rate(rank, duration_s), await rate(zrevrank, duration_s))
            for duration_s in (WARM_UP_S, *[seconds] * ROUNDS)
        ]
    ours, baseline = zip(*rounds[1:], strict=True)
    name = f"rank reads, direct reader, 1 shard, {TASKS} tasks"
    return Figure(name, "reads/s", ours, Aim(0.8), {BASELINE: baseline}, BASELINE)
