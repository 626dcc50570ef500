"""Measures what replication costs when results arrive in small writes, without reads.

One region and three regions take the same total rate in turn; the other ring is suspended. CPU
times cover the agents, their flush processes and their Valkeys, but not the links.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import ExitStack
from dataclasses import replace

from bench.delayed_ring import REGIONS
from bench.figures import Aim, Figure
from bench.load import LoadError
from bench.mix import AGE, Mix
from bench.rig import Rig
from bench.systems import start_system

PLAYERS_MAX = 30_000
ORDINARY_RATE, HIGH_RATE = 200, 1_000  # results per second; sizing needs the cost near capacity
TURN = 35  # in multiples of `Scale.seconds`; by default it spans a flush
RATIO_AIM = Aim(2.3, at_least=False)
COPY_COST = f"CPU per result and further region at {HIGH_RATE} results/s"


async def small_writes(rig: Rig) -> AsyncIterator[Figure]:
    """Measure the CPU time per result of both rings, and the rank age of three regions."""
    players = min(rig.scale.mix_population, PLAYERS_MAX)
    clients = rig.clients()
    systems = []
    for name, regions in (("three regions", len(REGIONS)), ("one region", 1)):
        layout = rig.at(str(regions), mix_population=players, regions=regions)
        system = await start_system(layout, details=False)
        systems.append(replace(system, name=name))
    suspensions = rig.enter_context(ExitStack())
    for rate in (rig.scale.rate,) if rig.scale.rate else (ORDINARY_RATE, HIGH_RATE):
        for system in systems:
            system.switch_to(systems, suspensions)
            mix = Mix(system.targets, players, rate, TURN * rig.scale.seconds, has_reads=False)
            _, played, cost, *_ = await system.play(clients, mix)
            if played.failures:
                raise LoadError(f"{played.failures} writes failed at {rate} results/s")
            yield cost.figure(f"CPU per result of {system.name} at {rate} results/s")
        three_us, one_us = (system.rounds[-1].cost.total_us for system in systems)
        age_ms = systems[0].rounds[-1].played.latency_ms(AGE, 0.99)
        load, aim = f"at {rate} results/s", RATIO_AIM if rate == ORDINARY_RATE else None
        load += f" on {rig.scale.shards} shards" * (rig.scale.shards > 1)
        name, baseline = f"CPU per result of three regions {load}", "one region"
        yield Figure(name, "µs", (three_us,), aim, {baseline: (one_us,)}, baseline)
        copy_us = (three_us - one_us) / (len(REGIONS) - 1)
        yield Figure(f"CPU per result and further region {load}", "µs", (copy_us,))
        yield Figure(f"rank age of three regions {load}, p99", "ms", (age_ms,))
