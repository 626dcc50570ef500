"""Measures the steady state, in which keys and hourly windows expire as fast as they are written.

The agent's manual clock runs fast, so that the one-hour key retention passes in seconds.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import count
from math import inf
from pathlib import Path
from statistics import fmean

from agent.store.lock import DATABASE
from agent.store.manual_clock import ManualClock
from bench import requests, workload
from bench.figures import Aim, Figure
from bench.load import Clients, Driven
from bench.rig import Rig
from bench.workload import AGENT, BATCH, MIB, Monitor, call, match_results, metric
from cluster.local_ring.agent import LocalAgent

HOUR = {"name": "hour", "grace": "30m", "keep": "1s", "certify": False}
DEFINITION = {**workload.DEFINITION, "windows": [workload.SEASON, {"name": "week"}, HOUR]}
START_MS = 1_894_003_200_000  # a Monday morning, so the week does not end during the run
STEP_MS_MAX = 15 * 60_000  # so that no key expires while its request is in flight
RETENTION_S = 3_600
PERIOD = 12  # one retention period, in multiples of `Scale.seconds`
WARM_UP_PERIODS, PERIODS = 2, 3
PROBES_PER_S = 100
# A timeout. An audit is paced and reads every cell twice, so its duration grows with the board.
MAINTENANCE_S_PER_PLAYER, MAINTENANCE_S_MIN = 0.003, 300.0


@dataclass(slots=True)
class _Run:
    """An agent on a fast clock, with the clients that load it."""

    agent: LocalAgent
    clients: Clients
    players: int
    speed: float
    seeds: count[int] = field(default_factory=count)
    live_keys: list[float] = field(default_factory=list)

    async def tick(self) -> None:
        """Advance the agent's clock and sample its live keys, until cancelled."""
        began, now_ms = time.monotonic(), START_MS
        while True:
            due_ms = START_MS + int((time.monotonic() - began) * self.speed * 1000)
            now_ms = min(due_ms, now_ms + STEP_MS_MAX)
            await call(f"{self.agent.url}/v1/clock", "POST", {"now": now_ms})
            # A write makes the clock wait for the requests that are already queued.
            await call(f"{self.agent.url}/v1/counters/ticks", "POST", {"by": 1})
            self.live_keys.append(await metric(self.agent, "tallyring_facts"))
            await asyncio.sleep(0.5)

    async def drive(self, seconds: float, size: int = BATCH, per_s: float = inf) -> Driven:
        """Send at most `per_s` requests per second."""
        clock = partial(_clock_ms, self.agent.data_dir)
        load = match_results(self.players, next(self.seeds), size, clock=clock)
        return await self.clients.drive(replace(load, per_s=per_s).at(self.agent.port, seconds))

    async def until(self, name: str, finished: Callable[[], Awaitable[bool]]) -> Figure:
        """Measure how long background work takes at full load."""
        began, results = time.monotonic(), 0
        timeout_s = max(MAINTENANCE_S_MIN, MAINTENANCE_S_PER_PLAYER * self.players)
        while time.monotonic() - began <= timeout_s:
            results += (await self.drive(1.0)).requests * BATCH
            if await finished():
                break
        seconds = time.monotonic() - began
        note = f"{results / seconds:,.0f} results/s meanwhile"
        return Figure(name, "s", (seconds,), Aim(timeout_s, at_least=False), note=note)


def _clock_ms(data_dir: Path) -> int:
    return ManualClock.open(data_dir, START_MS).now_ms()


async def _start(rig: Rig, period_s: float) -> _Run:
    clients = rig.clients(2)
    settings = {"agent": {"clock": "manual"}}
    ring = await workload.start_ring(rig, (AGENT,), DEFINITION, settings)
    await call(f"{ring['bench'].url}/v1/clock", "POST", {"now": START_MS})
    await workload.populate(ring, rig.scale.population, 0, START_MS)
    run = _Run(ring[AGENT], clients, rig.scale.population, RETENTION_S / period_s)
    ticking = asyncio.create_task(run.tick())
    rig.callback(lambda: ticking.cancel() or ticking.result())  # raises if the clock stopped
    return run


async def expiry(rig: Rig) -> AsyncIterator[Figure]:
    """Measure sustained throughput and storage at full load, then latency at half load."""
    period_s = PERIOD * rig.scale.seconds
    run = await _start(rig, period_s)
    monitor = Monitor.start(rig, run.agent)
    await run.drive(WARM_UP_PERIODS * period_s)
    rates, keys, sizes = [], [], []
    for _ in range(PERIODS):
        del run.live_keys[:-1]
        rates.append((await run.drive(period_s)).per_s * BATCH)
        keys.append(fmean(run.live_keys))
        sizes.append((run.agent.data_dir / DATABASE).stat().st_size / MIB)
    for name, unit, values in (
        (f"sustained results with expiry, {rig.scale.population:,} players", "results/s", rates),
        ("live keys with expiry", "keys", keys),
        ("database size with expiry", "MiB", sizes),
    ):
        note = "by retention period: " + "; ".join(f"{value:,.0f}" for value in values)
        yield Figure(name, unit, tuple(values), note=note)
    yield Figure("rank lag after full load", "s", (await workload.rank_lag_s(run.agent),))
    flushes_before = monitor.flushes
    background, probes = await asyncio.gather(
        run.drive(1.5 * period_s, per_s=fmean(rates) / BATCH / 2),
        run.drive(1.5 * period_s, 1, PROBES_PER_S),
    )
    yield Figure(
        "p99 of a single write at half load, during flush and expiry",
        "ms",
        (probes.p99_ms,),
        Aim(50, at_least=False),
        note=f"median {probes.p50_ms:.1f} ms; {background.per_s * BATCH:,.0f} results/s and"
        f" {monitor.flushes - flushes_before} flushes meanwhile",
    )
    yield monitor.memory("peak memory of the main process with expiry", max(keys))


async def maintenance(rig: Rig) -> AsyncIterator[Figure]:
    """Measure an erasure and a recount at full load."""
    run = await _start(rig, RETENTION_S)
    erasure = f"{run.agent.url}/v1/members/{requests.member(rig.scale.population - 1)}"
    run.players -= 1

    async def erased() -> bool:
        return bool((await call(erasure))["complete"])

    async def recounted() -> bool:
        return await metric(run.agent, "tallyring_repair_recounts_total") > recounts

    await run.drive(2 * rig.scale.seconds)
    await call(erasure, "DELETE")
    yield await run.until("erasure at full load", erased)
    recounts = await metric(run.agent, "tallyring_repair_recounts_total")
    await call(f"{run.agent.url}/v1/audit", "POST", {})
    yield await run.until("audit up to the end of its recount, at full load", recounted)
