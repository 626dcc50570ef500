"""Measures keyed match results in one region, in turns with a PostgreSQL service.

Both systems hold all players and millions of keys before the clock starts. A round ends when its
last result is in Valkey. The system that is not being measured is suspended.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator
from itertools import count
from statistics import fmean

from bench import workload
from bench.figures import Aim, Figure
from bench.load import Clients
from bench.postgres import Postgres, start_postgres
from bench.rig import Rig
from bench.scale import Scale
from bench.usage import suspended, usage_of
from bench.workload import AGENT, BATCH, CONNECTIONS, Monitor, call, match_results, pid_of
from cluster.local_ring.ring import LocalRing

KEYS_PER_PLAYER, KEYS_MAX = 4, 4_000_000
ROUNDS = 3
# Length of a round by results per request, in multiples of `Scale.seconds`.
AGENT_TURN, SERVICE_TURN, PGBENCH_TURN = {BATCH: 24, 1: 2.5}, {BATCH: 6, 1: 2}, 1
REQUIRED_RATIO = {BATCH: 0.4, 1: 0.7}
SERVICE, PGBENCH = "postgresql service", "bare pgbench"


async def match(rig: Rig) -> AsyncIterator[Figure]:
    """Measure throughput, cost per result, memory and crash recovery."""
    players, keys = rig.scale.population, min(KEYS_PER_PLAYER * rig.scale.population, KEYS_MAX)
    clients = rig.clients()
    ring = await workload.start_ring(rig)
    baseline, _ = await asyncio.gather(
        start_postgres(rig, rig.folder / "pg", players, keys),
        workload.populate(ring, players, keys),
    )
    monitor = Monitor.start(rig, ring[AGENT])
    for size in (1, BATCH):  # single results first, or they would pay for the batches' flush
        async for figure in _in_turns(monitor, baseline, clients, rig.scale, size):
            yield figure
    live_keys = await workload.metric(ring[AGENT], "tallyring_facts")
    yield monitor.memory("peak memory of the main process", live_keys)
    with suspended(*(baseline.pids if baseline else ())):
        yield await _recovery(ring, clients, players, monitor.peak_journal_bytes)


async def _in_turns(
    monitor: Monitor, baseline: Postgres | None, clients: Clients, scale: Scale, size: int
) -> AsyncIterator[Figure]:
    agent, rates, results = monitor.agent, [], 0
    others: dict[str, list[float]] = {SERVICE: [], PGBENCH: []} if baseline else {}
    before, flushes_before = usage_of(pid_of(agent)), monitor.flushes
    for number in range(ROUNDS):
        load = match_results(scale.population, 1_000 * number + size, size)
        if baseline:
            with suspended(pid_of(agent)):
                turn = load.at(baseline.service_port, SERVICE_TURN[size] * scale.seconds)
                driven = await clients.drive(turn)
                seconds = driven.seconds + await baseline.drain()
                others[SERVICE].append(driven.requests * size / seconds)
                seconds = PGBENCH_TURN * scale.seconds
                others[PGBENCH].append(baseline.results_per_s(size, CONNECTIONS[size], seconds))
        with suspended(*(baseline.pids if baseline else ())):
            seconds = AGENT_TURN[size] * scale.seconds
            driven = await workload.drive_until_ranked(clients, agent, load, seconds)
            rates.append(driven.per_s * size)
            results += driven.requests * size
    cost = usage_of(pid_of(agent)).per(results, before)
    means = f"ratio of means {fmean(rates) / fmean(others[SERVICE]):.2f}" if others else ""
    yield Figure(
        f"match results, {size} per request, {scale.population:,} players",
        "results/s",
        tuple(rates),
        Aim(REQUIRED_RATIO[size]) if others else None,
        {name: tuple(values) for name, values in others.items()},
        SERVICE if others else None,
        f"{monitor.flushes - flushes_before} flushes; {means or 'PostgreSQL is not installed'}",
    )
    yield Figure(f"CPU per result, {size} per request, main process", "µs", (cost.main_s * 1e6,))
    if size == BATCH:
        yield Figure("CPU per batched result, flush process", "µs", (cost.children_s * 1e6,))
        budget = Aim(8_000, at_least=False)
        yield Figure("disk writes per batched result", "bytes", (cost.written,), budget)


async def _recovery(ring: LocalRing, clients: Clients, players: int, peak_bytes: int) -> Figure:
    """Kill the agent during a flush, when its journal is close to the longest of the rounds."""
    agent, seeds, full_bytes = ring[AGENT], count(10_000), 0.9 * peak_bytes
    while (size := workload.journal_bytes(agent)) < full_bytes or len(
        workload.segments_of(agent)
    ) < 2:
        await clients.drive(match_results(players, next(seeds)).at(agent.port, 0.25))
        full_bytes *= 0.999  # that peak may not recur
    keys = await workload.metric(agent, "tallyring_facts")
    ring.kill(AGENT, wait_for_workers=False)
    began, starting = time.monotonic(), asyncio.create_task(ring.start(AGENT, workload.START_S))
    ready = asyncio.create_task(call(f"{agent.url}/readyz"))
    done, pending = await asyncio.wait((starting, ready), return_when=asyncio.FIRST_COMPLETED)
    for task in pending:
        task.cancel()
    done.pop().result()
    seconds, note = time.monotonic() - began, f"{keys:,.0f} keys, {size >> 20} MiB of journal"
    return Figure("ready after kill -9", "s", (seconds,), Aim(60, at_least=False), note=note)
