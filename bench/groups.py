"""The cost of one grouping: write and rank throughput, and Redis memory, against a plain board."""

from __future__ import annotations

import asyncio
import time
from array import array
from collections.abc import AsyncIterator, Iterator, Mapping
from random import Random
from typing import Any, NamedTuple

import msgspec
from redis.asyncio import Redis

from bench import requests, workload
from bench.figures import Aim, Figure
from bench.load import Clients, Load
from bench.rig import Rig
from bench.scale import Scale
from bench.workload import AGENT, BATCH, BOARD, CONNECTIONS, SEASON, drain
from cluster.local_ring.agent import LocalAgent

ROUNDS, FILL_BATCH, COUNTRIES = 3, 10_000, 200
PLAIN = "without groups"


class Variant(NamedTuple):
    """A board's groupings, and whether each result repeats its member's group."""

    groupings: list[dict[str, Any]]
    repeats: bool = True

    def groups_of(self, number: int) -> dict[str, str]:
        """The groups of a member."""
        country = f"C{number % COUNTRIES}"
        return {each["name"]: "bronze" if "size" in each else country for each in self.groupings}

    def results(self, population: int, seed: int) -> Iterator[bytes]:
        """Return endless batches of keyed results."""
        random = Random(seed)
        while True:
            at_ms, entries = time.time_ns() // 1_000_000, list[dict[str, Any]]()
            for key in array("Q", random.randbytes(8 * BATCH)):
                member = requests.member(key % population)
                entries.append({"member": member, "add": key % 97, "key": f"{key:x}", "at": at_ms})
                if self.groupings and self.repeats:
                    entries[-1]["groups"] = self.groups_of(key % population)
            body = msgspec.json.encode({"entries": entries})
            yield requests.http("POST", f"/v1/boards/{BOARD}/entries", body)


VARIANTS = {
    PLAIN: Variant([]),
    "200 countries": Variant([{"name": "group"}]),
    "divisions of 30": Variant([{"name": "group", "size": 30}]),
}


async def groups(rig: Rig) -> AsyncIterator[Figure]:
    """Measure each variant on its own agent, in alternating rounds, with one window."""
    members = rig.scale.population
    clients = rig.clients()
    agents = dict[str, LocalAgent]()
    for number, (name, variant) in enumerate(VARIANTS.items()):
        definition = {"rule": "sum", "windows": [SEASON], "groups": variant.groupings}
        ring = await workload.start_ring(rig.at(str(number)), (AGENT,), definition)
        agents[name] = ring[AGENT]
    filled = await asyncio.gather(
        *(_fill(agents[name], variant, members) for name, variant in VARIANTS.items())
    )
    redis_bytes = {name: size / members for name, size in zip(VARIANTS, filled, strict=True)}
    for name in [*VARIANTS][1:]:
        added = (redis_bytes[name] - redis_bytes[PLAIN],)
        yield Figure(f"added Redis memory, {name}", "B/score", added, Aim(150, at_least=False))

    rates: dict[str, list[float]] = {name: [] for name in VARIANTS}
    for name in [*VARIANTS] * ROUNDS:
        query = "" if name == PLAIN else "?group=group"
        path = f"/v1/boards/{BOARD}/entries/{{}}{query}"
        load = Load(requests.member_reads, (path, members))
        rates[name].append(
            (await clients.drive(load.at(agents[name].port, rig.scale.seconds))).per_s
        )
    for figure in _compared("ranks within a group", "reads/s", rates, 0.7):
        yield figure

    writers = {name: (agents[name], variant) for name, variant in VARIANTS.items()}
    agent, countries = writers["200 countries"]
    writers["200 countries, not repeated"] = agent, countries._replace(repeats=False)
    rates = await write_rates(clients, writers, rig.scale)
    for figure in _compared("batched results", "results/s", rates, 0.6):
        yield figure


async def write_rates(
    clients: Clients, writers: Mapping[str, tuple[LocalAgent, Variant]], scale: Scale
) -> dict[str, list[float]]:
    """Send each writer batches in alternating rounds; returns their results per second."""
    rates: dict[str, list[float]] = {name: [] for name in writers}
    for seed, (name, (agent, variant)) in enumerate([*writers.items()] * ROUNDS):
        arguments = scale.population, seed
        load = Load(
            variant.results, arguments, CONNECTIONS[BATCH], again=False, tolerates_busy=True
        )
        driven = await workload.drive_until_ranked(clients, agent, load, 2 * scale.seconds)
        rates[name].append(driven.per_s * BATCH)
        await workload.flushed(agent)
    return rates


def _compared(what: str, unit: str, rates: dict[str, list[float]], aim: float) -> Iterator[Figure]:
    plain = {PLAIN: tuple(rates.pop(PLAIN))}
    for name, values in rates.items():
        yield Figure(f"{what}, {name}", unit, tuple(values), Aim(aim), plain, PLAIN)


async def _fill(agent: LocalAgent, variant: Variant, members: int) -> int:
    """Give every member a score and its group; returns the bytes that Redis needs for them."""
    async with Redis.from_url(agent.redis_url) as redis:
        before = (await redis.info("memory"))["used_memory"]
        entries = (
            {"member": requests.member(n), "add": 1 + n % 9_973, "groups": variant.groups_of(n)}
            for n in range(members)
        )
        await workload.write_all(agent, BOARD, entries, FILL_BATCH)
        await drain(agent)
        await workload.flushed(agent)
        return int((await redis.info("memory"))["used_memory"] - before)
