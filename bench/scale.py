"""Measures what shards bring on one machine, and what it costs to send entries to the wrong one."""

from __future__ import annotations

import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import aiohttp

from bench import requests
from bench.figures import Figure
from bench.game import BATCH, BOARD, DEFINITION, match_results, pid_of
from bench.load import Clients, Load
from bench.usage import usage_of
from bench.world import Scale
from cluster.local_ring.agent import LocalAgent
from cluster.local_ring.latency import until_included
from cluster.local_ring.ring import LocalRing

SHARDS = (1, 2, 4)
SECONDS, RANK_CLIENTS = 5.0, 32
PLAYERS = 20_000  # in the board before ranks are read
ROUNDS_MAX = 3


async def scale(folder: Path, size: Scale) -> list[Figure]:
    """Measure rings of one region with 1, 2 and 4 shards, in turns."""
    results: dict[int, list[float]] = {shards: [] for shards in SHARDS}
    ranks: dict[int, list[float]] = {shards: [] for shards in SHARDS}
    costs: dict[str, list[float]] = {"to its shard": [], "to another shard": []}
    idle: dict[int, int] = {}
    with Clients() as clients:
        for number in range(min(size.rounds, ROUNDS_MAX)):
            for shards in SHARDS:
                settings = {"ring": {"shards": shards}}
                place = folder / f"{number}-{shards}"
                async with LocalRing(("bench",), folder=place, settings=settings) as ring:
                    agent = ring["bench"]
                    idle[shards] = sum(map(memory_of, processes_of(agent)))
                    await _define(agent)
                    seconds = SECONDS * size.seconds
                    load = match_results(size.population, 10 * number)
                    driven = await clients.drive(load.at(agent.port, seconds))
                    results[shards].append(driven.per_s * BATCH)
                    await until_included([agent], time.time_ns() // 1_000_000, BOARD)
                    if shards == 2:
                        for at, name in enumerate(costs):
                            seed = 10 * number + 1 + at
                            load = match_results(size.population, seed, shard=1)
                            before = _spent(agent)
                            driven = await clients.drive(load.at(agent.port + 1 - at, seconds))
                            spent = _spent(agent) - before
                            costs[name].append(spent * 1e6 / (driven.requests * BATCH))
                    ranks[shards].append(await _ranks(agent, clients, number, seconds))
    return [*_figures(results, ranks, costs), _per_shard(idle)]


def _figures(
    results: dict[int, list[float]], ranks: dict[int, list[float]], costs: dict[str, list[float]]
) -> Iterator[Figure]:
    for what, unit, by_shards in (
        (f"match results, {BATCH} a request", "results/s", results),
        ("ranks, one a request", "requests/s", ranks),
    ):
        alone = {"one shard": tuple(by_shards[1])}
        for shards in SHARDS[1:]:
            name = f"{what}, {shards} shards"
            yield Figure(name, unit, tuple(by_shards[shards]), None, alone)
    own, other = costs
    beside = {own: tuple(costs[own])}
    name = f"processor time for a result that is sent {other}"
    yield Figure(name, "µs", tuple(costs[other]), None, beside)


def _per_shard(idle: dict[int, int]) -> Figure:
    """Memory that processes share, as they are copies of one, counts once."""
    least, most = min(idle), max(idle)
    bytes_each = (idle[most] - idle[least]) / (most - least)
    return Figure("memory of an idle shard", "MiB", (bytes_each / 2**20,))


async def _define(agent: LocalAgent) -> None:
    async with aiohttp.ClientSession() as session:
        url = f"{agent.url}/v1/boards/{BOARD}"
        async with session.put(url, json=DEFINITION) as response:
            response.raise_for_status()


async def _ranks(agent: LocalAgent, clients: Clients, seed: int, seconds: float) -> float:
    """Ranks a second, of members that are all there."""
    async with aiohttp.ClientSession() as session:
        for first in range(0, PLAYERS, 5_000):
            entries: list[dict[str, Any]] = [
                {"member": requests.member(number), "add": number}
                for number in range(first, first + 5_000)
            ]
            url = f"{agent.url}/v1/boards/{BOARD}/entries"
            async with session.post(url, json={"entries": entries}) as response:
                response.raise_for_status()
    await until_included([agent], time.time_ns() // 1_000_000, BOARD)
    load = Load(requests.ranks, (BOARD, False, PLAYERS, seed, 5_000), RANK_CLIENTS)
    return (await clients.drive(load.at(agent.port, seconds))).per_s


def processes_of(agent: LocalAgent) -> list[int]:
    """The agent's process, and all that it has started."""
    assert agent.process is not None
    found = [agent.process.pid]
    for pid in found:  # it grows meanwhile
        for task in Path(f"/proc/{pid}/task").glob("*/children"):
            found += map(int, task.read_text().split())
    return found


def _spent(agent: LocalAgent) -> float:
    """Seconds of processor time of all these processes, and of those that have ended."""
    usage = usage_of(pid_of(agent))
    return usage.main_s + usage.children_s


def memory_of(pid: int) -> int:
    """Bytes of memory; what is shared is divided by those who share it."""
    for line in Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines():
        if line.startswith("Pss:"):
            return int(line.split()[1]) * 1024
    return 0
