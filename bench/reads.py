"""Rank read throughput by shard count, on one Valkey and on a cluster."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import aiohttp

from agent.store.async_store import FLUSH_QUIET_S
from bench import requests, workload
from bench.delayed_ring import start_agent_of
from bench.direct_reader import direct_reader
from bench.figures import Aim, Figure
from bench.load import Load
from bench.rig import Rig
from bench.workload import AGENT
from cluster.local_ring.agent import LocalAgent
from cluster.local_ring.rank_servers import cluster
from cluster.local_ring.ring import LocalRing, RingError

BOARD = "season"
MEMBERS, CONNECTIONS, BATCH = 200_000, 64, 10_000
ROUNDS, WARM_UP_S, START_S = 3, 0.3, 30
QUERIES = {"exact": "?exact=true", "estimated": "?exact=false"}
AIMS = {4: {"exact": 0.7}, 16: {"exact": 0.4, "estimated": 0.6}}
CLUSTER, WITH_DETAILS = "Cluster", "one Valkey with details"


async def reads(rig: Rig) -> AsyncIterator[Figure]:
    """Measure each configuration in alternating rounds with one shard on one Valkey."""
    members, clients = min(MEMBERS, rig.scale.population), rig.clients()

    async def measure(*targets: tuple[LocalAgent, str]) -> list[tuple[float, ...]]:
        rounds = []
        for seconds in (WARM_UP_S, *[rig.scale.seconds / 2] * ROUNDS):
            rates = []
            for agent, query in targets:
                path = f"/v1/boards/{BOARD}/entries/{{}}{query}"
                load = Load(requests.member_reads, (path, members), CONNECTIONS)
                rates.append((await clients.drive(load.at(agent.port, seconds))).per_s)
            rounds.append(rates)
        return list(zip(*rounds[1:], strict=True))

    single = await filled_region(rig.at("1"), members, 1)
    reference, name = (single, QUERIES["exact"]), "rank reads, 1 shard"
    if (source := rig.scale.compare_with) is not None:
        async with rig.part("baseline") as part:
            old = await _baseline(part, source, members)
            now, then = await measure(reference, (old, QUERIES["exact"]))
        yield Figure(name, "reads/s", now, Aim(1.5), {source.name: then}, source.name)
    else:
        yield Figure(name, "reads/s", (await measure(reference))[0])
    yield await direct_reader(single.redis_url, BOARD, members, rig.scale.seconds / 2)
    for servers in ("one Valkey", WITH_DETAILS, CLUSTER):
        for shards, aims in AIMS.items():
            queries = {mode: QUERIES[mode] for mode in aims}
            for mode in () if servers == WITH_DETAILS else aims:
                queries[f"{mode}, details=false"] = f"{QUERIES[mode]}&details=false"
            async with rig.part(f"{servers}-{shards}") as part:
                agent = await filled_region(part, members, shards, servers)
                one, *rates = await measure(
                    reference, *((agent, query) for query in queries.values())
                )
            for mode, rate in zip(queries, rates, strict=True):
                aim = Aim(aims[mode]) if mode in aims and servers != CLUSTER else None
                name = f"rank reads, {shards} shards, {servers}, {mode}"
                baseline, ratio_to = {"1 shard": one}, "1 shard" if aim else None
                yield Figure(name, "reads/s", rate, aim, baseline, ratio_to)


async def filled_region(rig: Rig, members: int, shards: int, servers: str = "") -> LocalAgent:
    """Start one region whose board BOARD has this many members."""
    urls = {}
    if servers == CLUSTER:
        urls[AGENT] = (await rig.enter_async_context(cluster(rig.folder / "redis"))).url
    settings: dict[str, dict[str, Any]] = {"ring": {"shards": shards}}
    settings["redis"] = {"details": servers == WITH_DETAILS}
    ring = LocalRing([AGENT], folder=rig.folder / "ring", redis_urls=urls, settings=settings)
    await rig.enter_async_context(ring)
    await _fill(ring[AGENT], members)
    return ring[AGENT]


async def _baseline(rig: Rig, source: Path, members: int) -> LocalAgent:
    ring = LocalRing([], folder=rig.folder, settings={"ring": {"shards": 1}})
    await rig.enter_async_context(ring)
    agent = await ring.add(AGENT, start=False)
    await start_agent_of(rig, source, agent)
    deadline_s = time.monotonic() + START_S
    async with aiohttp.ClientSession() as session:
        while await agent.why_not_ready(session):
            if time.monotonic() > deadline_s:
                raise RingError(f"the agent in {source} did not start:\n{agent.end_of_log}")
            await asyncio.sleep(0.1)
    await _fill(agent, members)
    return agent


async def _fill(agent: LocalAgent, members: int) -> None:
    """Create a default `sum` board on which every member has a different score."""
    await workload.define(agent, BOARD, {"rule": "sum"})
    entries = (
        {"member": requests.member(n), "add": members - requests.place_of(n, members)}
        for n in range(members)
    )
    await workload.write_all(agent, BOARD, entries, BATCH)
    await workload.drain(agent, board=BOARD)
    await asyncio.sleep(3 * FLUSH_QUIET_S)  # reads then come from the tables, not the memtable
