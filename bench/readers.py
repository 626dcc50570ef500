"""Measures the CPU time that a rank read costs a reader, and what it still costs the agents.

Two cores cannot show how readers scale, so this counts CPU time per process. What an idle process
uses in the same time is subtracted. Redis is not counted.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass
from itertools import product

from bench import requests, workload
from bench.figures import Aim, Figure
from bench.load import Clients, Load
from bench.mix import RANK, serial_requests
from bench.postgres import Postgres, start_postgres
from bench.rig import Rig
from bench.usage import resident_bytes_of, tree_cpu_s
from bench.workload import AGENT
from cluster.local_ring.reader import LocalReader

ROUNDS = 3
SATURATING, BUSY = 64, 8  # connections
AGENT_SHARES = {"?details=false": Aim(0.05, at_least=False), "": Aim(0.3, at_least=False)}
MANY_SHARDS = 16


@dataclass(frozen=True, slots=True)
class _Meter:
    """Measures the CPU time of some process trees under a load."""

    clients: Clients
    pids: Sequence[int]
    seconds: float

    def _cpu_s(self) -> list[float]:
        return [*map(tree_cpu_s, self.pids)]

    async def costs_us(self, load: Load, port: int) -> list[float]:
        """Return each tree's CPU time per request."""
        await self.clients.drive(load.at(port, self.seconds / 4))
        times = [(time.monotonic(), self._cpu_s())]
        driven = await self.clients.drive(load.at(port, self.seconds))
        times.append((time.monotonic(), self._cpu_s()))
        await asyncio.sleep(self.seconds / 2)
        times.append((time.monotonic(), self._cpu_s()))
        (began_s, before), (ended_s, loaded), (rested_s, idle) = times
        idle_share = (ended_s - began_s) / (rested_s - ended_s)
        return [
            max(0.0, b - a - (c - b) * idle_share) * 1e6 / driven.requests
            for a, b, c in zip(before, loaded, idle, strict=True)
        ]


async def readers(rig: Rig) -> AsyncIterator[Figure]:
    """Measure a reader in front of one shard, and in front of many."""
    players = rig.scale.mix_population
    for shards, details in product((1, MANY_SHARDS), (False, True)):
        layout = f"{shards} shards{', details in Redis' if details else ''}"
        async with rig.part(f"{shards}-{details}") as part:
            settings = {"redis": {"details": details}}
            ring = await workload.start_ring(part, settings=settings, shards=shards)
            await workload.populate(ring, players, 0)
            agent = ring[AGENT]
            reader = await part.enter_async_context(LocalReader(agent))
            assert reader.process is not None
            pids = workload.pid_of(agent), reader.process.pid
            meter = _Meter(part.clients(), pids, rig.scale.seconds)
            for query in [""] if details else AGENT_SHARES:
                yield await _agent_share(meter, (agent.port, reader.port), players, query, layout)
            if shards == 1:
                name = f"reader CPU per {RANK}, {layout}"
                folder = rig.folder / f"pg-{details}"
                baseline = await start_postgres(part, folder, players, 1)
                yield await _beside_service(name, baseline, meter, reader.port, players)
                memory_mib = resident_bytes_of(pids[1]) / workload.MIB
                yield Figure(f"memory of a reader, {layout}", "MiB", (memory_mib,))


async def _agent_share(
    meter: _Meter, ports: tuple[int, int], players: int, query: str, layout: str
) -> Figure:
    path = f"/v1/boards/{workload.BOARD}/entries/{{}}{query}"
    load = Load(requests.member_reads, (path, players), SATURATING)
    rounds = [[await meter.costs_us(load, port) for port in ports] for _ in range(ROUNDS)]
    return Figure(
        f"agents' CPU per rank read{query} through a reader, {layout}",
        "µs",
        tuple(through[0] for _, through in rounds),
        AGENT_SHARES[query],
        {
            "serving it": tuple(direct[0] for direct, _ in rounds),
            "the reader": tuple(through[1] for _, through in rounds),
        },
        "serving it",
    )


async def _beside_service(
    name: str, baseline: Postgres | None, meter: _Meter, port: int, players: int
) -> Figure:
    load = Load(serial_requests, (RANK, players), BUSY, again=False)
    own, theirs = [], []
    for _ in range(ROUNDS):
        own.append((await meter.costs_us(load, port))[1])
        if baseline is not None:
            service = _Meter(meter.clients, baseline.pids, meter.seconds)
            theirs.append(sum(await service.costs_us(load, baseline.service_port)))
    if not theirs:
        return Figure(name, "µs", tuple(own))
    other, aim = "postgresql service", Aim(1.2, at_least=False)
    return Figure(name, "µs", tuple(own), aim, {other: tuple(theirs)}, other)
