"""Measures the latency of a feed of 50 items with one user's likes, while likes arrive."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Iterator
from random import Random

from bench import requests, workload
from bench.figures import Aim, Figure
from bench.load import Clients, Load, LoadError
from bench.rig import Rig
from bench.workload import AGENT

PATH = f"/v1/boards/{workload.BOARD}"
LIKES = {"rule": "distinct", "members": "items"}
LIKES_PER_ITEM, USERS, BATCH_ITEMS = 100, 10_000, 20
FEED_ITEMS = 50
FEEDS_PER_S, LIKES_PER_S = 100, 100
ROUNDS = 3
TURN = 45  # in multiples of `Scale.seconds`; all rounds together include a flush
AIM = Aim(30, at_least=False)


async def feeds(rig: Rig) -> AsyncIterator[Figure]:
    """Measure feeds on one shard and on four."""
    clients = rig.clients(2)
    for shards in (1, 4):
        async with rig.part(str(shards)) as part:
            yield await _feed(part, clients, shards)


async def _feed(rig: Rig, clients: Clients, shards: int) -> Figure:
    """Store `scale.population` likes, and measure the p99 of feeds of random items."""
    items, seconds = rig.scale.population // LIKES_PER_ITEM, TURN * rig.scale.seconds
    agent = (await workload.start_ring(rig, definition=LIKES, shards=shards))[AGENT]
    await _store_likes(agent.url, items)
    await workload.flushed(agent)
    rounds = []
    for seed in range(ROUNDS):
        loads = (
            Load(build, (items, seed), again=False, per_s=per_s, tolerates_busy=True)
            for build, per_s in ((_feeds, FEEDS_PER_S), (_likes, LIKES_PER_S))
        )
        driven = (clients.drive(load.at(agent.port, seconds)) for load in loads)
        rounds.append((await asyncio.gather(*driven))[0])
    note = (
        f"{items * LIKES_PER_ITEM:,} likes stored; {FEEDS_PER_S} feeds and {LIKES_PER_S} likes per"
        f" second; highest p50 {max(each.p50_ms for each in rounds):.1f} ms"
    )
    name = f"feed of {FEED_ITEMS} items, p99, shards: {shards}"
    return Figure(name, "ms", tuple(each.p99_ms for each in rounds), AIM, note=note)


async def _store_likes(url: str, items: int) -> None:
    random = Random(0)
    for first in range(0, items, BATCH_ITEMS):
        members = [*map(str, range(first, min(items, first + BATCH_ITEMS)))]
        entries = [
            {"member": member, "actor": str(user)}
            for member in members
            for user in random.sample(range(USERS), LIKES_PER_ITEM)
        ]
        await workload.call(f"{url}{PATH}/entries", "POST", {"entries": entries})
        rows = (await workload.call(f"{url}{PATH}/lookup", "POST", {"members": members}))["scores"]
        if any(row["score"] != LIKES_PER_ITEM for row in rows):
            raise LoadError(f"expected {LIKES_PER_ITEM} likes per item, got {rows}")


def _feeds(items: int, seed: int) -> Iterator[bytes]:
    random = Random(f"feeds {seed}")
    while True:
        members = [str(random.randrange(items)) for _ in range(FEED_ITEMS)]
        body = json.dumps({"members": members, "actor": str(random.randrange(USERS))})
        yield requests.http("POST", f"{PATH}/lookup", body.encode())


def _likes(items: int, seed: int) -> Iterator[bytes]:
    random = Random(f"likes {seed}")
    while True:
        item, user = random.randrange(items), random.randrange(USERS)
        yield requests.http("PUT", f"{PATH}/actors/{item}/{user}")
