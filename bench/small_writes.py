"""Measures what replication costs when results arrive in small writes, without reads.

One region and three regions take the same total rate in turn; the other ring is suspended. CPU
times cover the agents, their flush processes and their Valkeys, but not the links.
"""

from __future__ import annotations

import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from pathlib import Path

from bench import workload
from bench.delayed_ring import REGIONS, delay_links
from bench.figures import Aim, Figure
from bench.game import System, system_of
from bench.load import Clients, LoadError
from bench.mix import AGE, RESULTS_PER_WRITE, WRITE, Mix, play
from bench.scale import Scale
from bench.usage import suspended

PLAYERS_MAX = 30_000
ORDINARY_RATE, HIGH_RATE = 200, 1_000  # results per second; sizing needs the cost near capacity
TURN = 35  # in multiples of `Scale.seconds`; by default it spans a flush
RATIO_AIM = Aim(2.3, at_least=False)
COPY_COST = f"CPU per result and further region at {HIGH_RATE} results/s"


async def small_writes(folder: Path, scale: Scale) -> AsyncIterator[Figure]:
    """Measure the CPU time per result of both rings, and the rank age of three regions."""
    players = min(scale.mix_population, PLAYERS_MAX)
    async with AsyncExitStack() as stack:
        clients = stack.enter_context(Clients())
        one = await _start(stack, folder / "one", REGIONS[:1], players)
        three = await _start(stack, folder / "three", REGIONS, players)

        async def turn(system: System, other: System, rate: int) -> tuple[float, float]:
            mix = Mix(system.targets, players, rate, TURN * scale.seconds, has_reads=False)
            with suspended(*other.pids):
                before = system.cpu_us()
                played = await clients.run(play, mix)
                cost = system.cost_since(before, len(played.samples[WRITE]) * RESULTS_PER_WRITE)
            if played.failures:
                raise LoadError(f"{played.failures} writes failed at {rate} results/s")
            return cost.total_us, played.latency_ms(AGE, 0.99)

        for rate in (scale.rate,) if scale.rate else (ORDINARY_RATE, HIGH_RATE):
            three_us, age_ms = await turn(three, one, rate)
            one_us, _ = await turn(one, three, rate)
            load, aim = f"at {rate} results/s", RATIO_AIM if rate == ORDINARY_RATE else None
            name, baseline = f"CPU per result of three regions {load}", "one region"
            yield Figure(name, "µs", (three_us,), aim, {baseline: (one_us,)}, baseline)
            copy_us = (three_us - one_us) / (len(REGIONS) - 1)
            yield Figure(f"CPU per result and further region {load}", "µs", (copy_us,))
            yield Figure(f"rank age of three regions {load}, p99", "ms", (age_ms,))


async def _start(
    stack: AsyncExitStack, folder: Path, names: tuple[str, ...], players: int
) -> System:
    ring = await workload.start_ring(stack, folder, names, links=len(names) > 1)
    await workload.populate(ring, players, players, time.time_ns() // 1_000_000)
    delay_links(ring)
    for agent in ring.agents.values():
        await workload.flushed(agent)
    return await system_of([*ring.agents.values()])
