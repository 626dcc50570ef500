"""Measures the storage costs that `tallyring size` needs besides `match` and `peer`."""

from __future__ import annotations

import sqlite3
import time
from collections.abc import AsyncIterator
from contextlib import closing
from random import Random
from typing import NamedTuple

import msgpack
import msgspec
from redis.asyncio import Redis

from agent.boards.finals.rows import NO_HEADER, Ranked, ranked_rows
from agent.crdt.group import division_name
from agent.store.lists.list_file import write_list
from bench import requests, workload
from bench.commands import measure
from bench.figures import Figure
from bench.load import Clients
from bench.rig import Rig
from bench.scale import Scale
from bench.workload import AGENT
from cluster.local_ring.agent import LocalAgent
from cluster.local_ring.ring import LocalRing

PLAYERS_MAX = 100_000
WINDOWS = 3  # in workload.DEFINITION
BATCH = 1_000
PROFILES_BATCH = 10_000
DIVISIONS = {"name": "league", "size": 30}  # needs more memory and disk than a few large groups
FINAL_ROWS = 30_000


class _Scores(NamedTuple):
    """The costs of one score."""

    redis_bytes: float
    disk_bytes: float
    update_us: float


async def footprint(rig: Rig) -> AsyncIterator[Figure]:
    """Measure bytes per score, key, profile and final row, and CPU time per update."""
    players = min(rig.scale.population, PLAYERS_MAX)
    clients = rig.clients()
    ring, redis = await _populated(rig.at("one"), players)
    plain, key_bytes = await _score_costs(ring, redis, clients, players, rig.scale)
    yield Figure("Redis memory per score", "bytes", (plain.redis_bytes,))
    yield Figure("disk per score and writing region", "bytes", (plain.disk_bytes,))
    yield Figure("Redis CPU per rank update", "µs", (plain.update_us,))
    yield Figure("disk per idempotency key", "bytes", (key_bytes,))
    backup = rig.folder / "backup"
    await measure("backup", str(backup), "--config", str(ring[AGENT].config))
    percent = 100 * backup.stat().st_size / await _database_bytes(ring)
    yield Figure("size of a backup, relative to the database", "%", (percent,))

    async with rig.part("grouped") as part:
        other = await _populated(part, players, is_grouped=True)
        grouped, _ = await _score_costs(*other, clients, players, rig.scale)
        memory, disk, update_us = (a - b for a, b in zip(grouped, plain, strict=True))
        yield Figure("Redis memory per score and grouping", "bytes", (memory,))
        yield Figure("disk per score and grouping", "bytes", (disk,))
        yield Figure("Redis CPU per rank update and grouping", "µs", (update_us,))
        memory, disk = await _profile_overhead(*other, players)
        yield Figure("Redis memory per profile, besides its JSON", "bytes", (memory,))
        yield Figure("disk per profile, besides its JSON", "bytes", (disk,))

    async with rig.part("details") as part:
        _, other_redis = await _populated(part, players, details=True)
        (key,) = await other_redis.keys(f"*:{workload.SEASON['name']}:details")
        memory = (await other_redis.memory_usage(key, samples=0) or 0) / players
        yield Figure("Redis memory per score for details, besides data", "bytes", (memory,))
    (row, index), with_groups = _final_bytes(is_grouped=False), _final_bytes(is_grouped=True)
    yield Figure("disk per row of final standings", "bytes", (row,))
    yield Figure("index per row of final standings", "bytes", (index,))
    added = sum(with_groups) - row - index
    yield Figure("disk per row of final standings and grouping, with its index", "bytes", (added,))


async def _score_costs(
    ring: LocalRing, redis: Redis, clients: Clients, players: int, scale: Scale
) -> tuple[_Scores, float]:
    """Return the costs of a score, and the disk bytes of an idempotency key."""
    scores, memory = players * WINDOWS, await _memory_bytes(redis)
    unkeyed_bytes = await _database_bytes(ring)
    before_s, load = await _cpu_s(redis), workload.match_results(players, seed=1)
    driven = await clients.drive(load.at(ring[AGENT].port, 5 * scale.seconds))
    await workload.drain(ring[AGENT])
    keys = driven.requests * workload.BATCH
    update_us = (await _cpu_s(redis) - before_s) * 1e6 / keys / WINDOWS
    key_bytes = (await _database_bytes(ring) - unkeyed_bytes) / keys
    return _Scores(memory / scores, unkeyed_bytes / scores, update_us), key_bytes


def _profile_of(number: int) -> dict[str, object]:
    """A member's name and avatar URL."""
    avatar = f"https://example.com/avatars/{number}.png"
    return {"name": f"Player {number}", "data": {"avatar": avatar}}


async def _name_all(agent: LocalAgent, members: int) -> None:
    """Give every member a profile."""
    for first in range(0, members, PROFILES_BATCH):
        numbers = range(first, min(first + PROFILES_BATCH, members))
        rows = [{"member": requests.member(number), **_profile_of(number)} for number in numbers]
        await workload.call(f"{agent.url}/v1/profiles", "POST", {"profiles": rows})


async def _profile_overhead(ring: LocalRing, redis: Redis, players: int) -> tuple[float, float]:
    """Return the bytes that a profile needs in Redis and on disk, minus those of its JSON."""
    disk, memory = await _database_bytes(ring), await _memory_bytes(redis)
    await _name_all(ring[AGENT], players)
    await workload.drain(ring[AGENT])
    text = sum(len(msgspec.json.encode(_profile_of(n))) for n in range(players))
    memory, disk = await _memory_bytes(redis) - memory, await _database_bytes(ring) - disk
    return (memory - text) / players, (disk - text) / players


async def _populated(
    rig: Rig, players: int, *, is_grouped: bool = False, details: bool = False
) -> tuple[LocalRing, Redis]:
    definition = workload.DEFINITION | {"groups": [DIVISIONS] if is_grouped else []}
    groups = {DIVISIONS["name"]: "bronze"} if is_grouped else {}
    settings = {"redis": {"details": details}}
    ring = await workload.start_ring(rig, (AGENT,), definition, settings, shards=1)
    numbers = Random(0).sample(range(players), players)
    entries = ({"member": requests.member(n), "add": n + 1, "groups": groups} for n in numbers)
    await workload.write_all(ring[AGENT], workload.BOARD, entries, BATCH)
    await workload.drain(ring[AGENT])
    await _database_bytes(ring)  # a pending flush would be charged to the next measurement
    return ring, await rig.enter_async_context(Redis.from_url(ring[AGENT].redis_url))


async def _database_bytes(ring: LocalRing) -> int:
    """Restart the agent, which flushes its journal, and return the size of its databases."""
    await ring.stop(AGENT)
    size = sum(path.stat().st_size for path in ring[AGENT].databases)
    await ring.start(AGENT, workload.START_S)
    return size


async def _memory_bytes(redis: Redis) -> int:
    return int((await redis.info("memory"))["used_memory"])


async def _cpu_s(redis: Redis) -> float:
    info = await redis.info("cpu")
    return float(info["used_cpu_sys"] + info["used_cpu_user"])


def _final_bytes(*, is_grouped: bool) -> tuple[float, float]:
    """Return the bytes per row of a list of final standings: its chunks, and the remainder."""
    random, now_ms = Random(0), time.time_ns() // 1_000_000
    inc, standings = random.getrandbits(60), list[Ranked]()
    for score, seat in zip(
        range(FINAL_ROWS, 0, -1), random.sample(range(FINAL_ROWS), FINAL_ROWS), strict=True
    ):
        division = division_name(b"bronze", inc, seat // 30 + 1).decode()
        member = requests.member(random.randrange(10**7)).encode()
        groups = msgpack.packb({DIVISIONS["name"]: division}) if is_grouped else None
        standings.append((score, 0, member, now_ms - random.randrange(86_400_000), groups))
    space = random.randbytes(32)
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as db:
        write_list(db, space, NO_HEADER, ranked_rows(standings, space, b"key", shared=False))
        (chunk_bytes,) = db.execute("SELECT sum(length(body)) FROM chunks").fetchone()
        return chunk_bytes / FINAL_ROWS, (len(db.serialize()) - chunk_bytes) / FINAL_ROWS
