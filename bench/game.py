"""Measures a game's mix of small writes and reads, in turns with a PostgreSQL service.

The system that is not being measured is suspended, so neither can do its background work between
rounds. CPU times cover all of a system's processes, including its Valkey.
"""

from __future__ import annotations

import asyncio
import sys
import time
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import AsyncExitStack, ExitStack
from dataclasses import dataclass, field
from pathlib import Path
from statistics import fmean
from typing import NamedTuple
from urllib.parse import urlsplit

from redis.asyncio import Redis

from bench import workload
from bench.delayed_ring import REGIONS, delay_links
from bench.figures import Aim, Figure
from bench.load import Clients, Load, LoadError
from bench.mix import (
    P99_LIMITS_MS,
    PER_RESULT,
    RANK,
    TOP,
    WRITE,
    Mix,
    Played,
    Target,
    play,
    pooled,
    serial_requests,
)
from bench.postgres import Postgres, start_postgres
from bench.postgres_service import RANKED_WINDOW
from bench.rate_search import RateSearch
from bench.scale import Scale
from bench.usage import suspended, usage_of
from cluster.local_ring.agent import LocalAgent

AGENT, SERVICE = "agent", "postgresql service"
KEYS_MAX = 200_000  # stored before the first round, one per player
FIRST_RATE = 450  # results per second, divided by the number of regions
SEARCH_ROUNDS, ROUNDS, SERIAL_ROUNDS = 12, 3, 7
WARM_UP, TURN, SERIAL_TURN = 0.4, 2, 0.35  # in multiples of `Scale.seconds`
SUSTAINED_TURN = 150  # five minutes by default, which span several flushes
LOWER, RATE_MIN = 0.85, 10  # the step after a sustained round that misses, and the last rate
RATE_AIM, MEDIAN_AIM = Aim(0.8), Aim(2, at_least=False)
CPU_AIMS = {RANK: Aim(1.7, at_least=False), WRITE: Aim(1.5, at_least=False)}
RESULT_COST = "agent CPU per result in the mix"
READ_COST = "agent CPU per rank read and top-100 page in the mix"


class Cost(NamedTuple):
    """CPU time per request or result, in all processes and in the one that serves HTTP."""

    total_us: float
    main_us: float
    units: float  # the number of requests or results


class Round(NamedTuple):
    """A round's samples after its warm-up, and the cost per result of all of it."""

    rate: int
    played: Played
    cost: Cost


@dataclass(slots=True)
class System:
    """The agents or the service, with the rounds that they have played."""

    name: str
    targets: tuple[Target, ...]
    pids: tuple[int, ...]  # the first one serves HTTP
    valkey_pids: tuple[int, ...]
    rounds: list[Round] = field(default_factory=list)
    serial: dict[str, list[Cost]] = field(default_factory=dict)  # by kind; first the warm-up

    def cpu_us(self) -> tuple[float, float]:
        """Return the CPU time so far of all processes, and of the one that serves HTTP."""
        usages = [usage_of(pid) for pid in (*self.pids, *self.valkey_pids)]
        return 1e6 * sum(each.main_s + each.children_s for each in usages), 1e6 * usages[0].main_s

    def cost_since(self, before: tuple[float, float], units: float) -> Cost:
        """Return the CPU time per unit since an earlier `cpu_us`."""
        total_us, main_us = self.cpu_us()
        return Cost((total_us - before[0]) / units, (main_us - before[1]) / units, units)


async def game(folder: Path, scale: Scale) -> AsyncIterator[Figure]:
    """Measure CPU time per request, the highest rate within the limits, and latencies."""
    players, keys = scale.mix_population, min(scale.mix_population, KEYS_MAX)
    async with AsyncExitStack() as stack:
        clients = stack.enter_context(Clients())
        names = REGIONS[: scale.regions]
        ring = await workload.start_ring(stack, folder, names, links=len(names) > 1)
        populating = workload.populate(ring, players, keys, time.time_ns() // 1_000_000)
        if len(names) == 1:
            baseline, _ = await asyncio.gather(
                start_postgres(stack, folder / "pg", players, keys), populating
            )
        else:
            baseline = None
            await populating
            delay_links(ring)
        agents = [*ring.agents.values()]
        for agent in agents:
            await workload.flushed(agent)
        systems = [await system_of(agents), *([_service(baseline)] if baseline else [])]
        turns = _Turns(systems, clients, scale, stack.enter_context(ExitStack()))
        if scale.rate is None and len(names) == 1:
            async for figure in turns.serial(agents[0], baseline):
                yield figure
        if scale.rate is not None:
            for figure in await turns.at_rate(scale.rate):
                yield figure
        elif not scale.serial:
            async for figure in turns.search():
                yield figure


def target_of(agent: LocalAgent) -> Target:
    """Return the addresses of an agent, with the sorted set of its shard 0."""
    key, *_ = agent.keys(f"{workload.BOARD}:{workload.SEASON['name']}")
    return Target(agent.port, urlsplit(agent.redis_url).port or 0, key)


async def system_of(agents: Sequence[LocalAgent]) -> System:
    """Return the addresses and processes of some agents and their Valkeys."""
    valkey_pids = []
    for agent in agents:
        async with Redis.from_url(agent.redis_url) as redis:
            valkey_pids.append((await redis.info("server"))["process_id"])
    pids = tuple(map(workload.pid_of, agents))
    return System(AGENT, tuple(map(target_of, agents)), pids, tuple(valkey_pids))


def _service(baseline: Postgres) -> System:
    target = Target(baseline.service_port, baseline.valkey.port, RANKED_WINDOW)
    return System(SERVICE, (target,), baseline.pids, (baseline.valkey.process.pid,))


@dataclass(slots=True)
class _Turns:
    """Runs the systems alternately; the first is the agents."""

    systems: list[System]
    clients: Clients
    scale: Scale
    _suspended: ExitStack

    def _switch_to(self, system: System) -> None:
        """Resume a system, and suspend the other until its next turn."""
        self._suspended.close()
        others = [pid for each in self.systems if each is not system for pid in each.pids]
        self._suspended.enter_context(suspended(*others))

    def _figure(
        self, name: str, unit: str, values: Sequence[Sequence[float]], aim: Aim | None = None
    ) -> Figure:
        """Build a figure from each system's values; `aim` applies to their ratio."""
        own, *others = map(tuple, values)
        if not others:
            return Figure(name, unit, own)
        return Figure(name, unit, own, aim, {SERVICE: others[0]}, SERVICE if aim else None)

    async def serial(self, agent: LocalAgent, baseline: Postgres | None) -> AsyncIterator[Figure]:
        """Measure the CPU time of each kind of request on one connection."""
        for kind in (TOP, RANK, WRITE):
            load = Load(serial_requests, (kind, self.scale.mix_population), 1, again=False)
            for turn in (WARM_UP / 2, *[SERIAL_TURN] * SERIAL_ROUNDS):
                for system in self.systems:
                    self._switch_to(system)
                    before, seconds = system.cpu_us(), turn * self.scale.seconds
                    driven = await self.clients.drive(load.at(system.targets[0].port, seconds))
                    cost = system.cost_since(before, driven.requests)
                    system.serial.setdefault(kind, []).append(cost)
            costs_us = [[cost.total_us for cost in each.serial[kind][1:]] for each in self.systems]
            yield self._figure(f"CPU per {kind}, one at a time", "µs", costs_us, CPU_AIMS.get(kind))
        costs_us = []
        for system in self.systems:
            self._switch_to(system)
            before, writes = system.cpu_us(), system.serial[WRITE]
            await (
                baseline.checkpoint()
                if baseline and system.name == SERVICE
                else workload.flushed(agent)
            )
            deferred = system.cost_since(before, sum(cost.units for cost in writes))
            costs_us.append([cost.total_us + deferred.total_us for cost in writes[1:]])
        yield self._figure("CPU per write, with the next flush or checkpoint", "µs", costs_us)

    async def search(self) -> AsyncIterator[Figure]:
        """Find each system's highest rate in short rounds, and confirm it in long ones."""
        searches = [RateSearch(FIRST_RATE // self.scale.regions) for _ in self.systems]
        for _ in range(SEARCH_ROUNDS):
            for system, search in zip(self.systems, searches, strict=True):
                search.record((await self._play(system, search.rate)).played.holds)
        highest = [search.highest for search in searches]
        if not all(highest):
            raise LoadError("no rate was within the limits; is the machine busy?")
        near_limit = [
            sorted((r for r in system.rounds if r.rate <= rate and r.played.holds), key=_rate)[
                -ROUNDS:
            ]
            for system, rate in zip(self.systems, highest, strict=True)
        ]
        costs_us = [[fmean(each.cost.total_us for each in rounds)] for rounds in near_limit]
        yield self._figure("CPU per result and its reads near the highest rate", "µs", costs_us)
        if self.systems[0].serial:
            for figure in _unit_costs(self.systems[0], near_limit[0]):
                yield figure
        # The short rounds come first, because a system resumes slowly after a long suspension.
        for figure in (*await self.at_rate(highest[-1] // 2), *await self.sustained(highest)):
            yield figure

    async def sustained(self, rates: Sequence[int]) -> list[Figure]:
        """Lower each system's rate until it holds for a long round, and measure that round."""
        rounds = []
        for system, rate in zip(self.systems, rates, strict=True):
            while not (await self._play(system, rate, is_long=True)).played.holds:
                if (rate := round(rate * LOWER)) < RATE_MIN:
                    raise LoadError("no rate held for a long round; is the machine busy?")
            rounds.append(system.rounds[-1])
        name = f"highest rate that holds for {SUSTAINED_TURN * self.scale.seconds:g} s"
        name += f", {self.scale.mix_population:,} players"
        name += f", {self.scale.regions} regions" if self.scale.regions > 1 else ", 1 region"
        figures = [self._figure(name, "results/s", [[each.rate] for each in rounds], RATE_AIM)]
        for kind in P99_LIMITS_MS:
            p99 = [[each.played.latency_ms(kind, 0.99)] for each in rounds]
            figures.append(self._figure(f"{kind} at that rate, p99", "ms", p99))
        return figures

    async def at_rate(self, rate: int) -> list[Figure]:
        """Measure latencies and CPU time at one rate."""
        for _ in range(ROUNDS):
            for system in self.systems:
                await self._play(system, rate)
        rounds, figures = [system.rounds[-ROUNDS:] for system in self.systems], []
        for kind in P99_LIMITS_MS:
            medians = [[each.played.latency_ms(kind, 0.5) for each in own] for own in rounds]
            p99 = [[pooled([each.played for each in own]).latency_ms(kind, 0.99)] for own in rounds]
            name, aim = f"{kind} at {rate} results/s", MEDIAN_AIM if kind == RANK else None
            figures.append(self._figure(f"{name}, median", "ms", medians, aim))
            figures.append(self._figure(f"{name}, p99", "ms", p99))
        costs_us = [[each.cost.total_us for each in own] for own in rounds]
        name = f"CPU per result and its reads at {rate} results/s"
        return [*figures, self._figure(name, "µs", costs_us)]

    async def _play(self, system: System, rate: int, *, is_long: bool = False) -> Round:
        warm_up_s = 0.0 if is_long else WARM_UP * self.scale.seconds
        seconds = warm_up_s + (SUSTAINED_TURN if is_long else TURN) * self.scale.seconds
        mix = Mix(system.targets, self.scale.mix_population, rate, seconds, gives_up=is_long)
        self._switch_to(system)
        before = system.cpu_us()
        played = await self.clients.run(play, mix)
        requests = sum(len(played.samples[kind]) for kind in PER_RESULT)
        results = requests / sum(PER_RESULT.values())
        cost = system.cost_since(before, results)
        measured = played.between(played.began_s + warm_up_s)
        system.rounds.append(Round(rate, measured, cost))
        print(
            f"  {system.name} at {rate} results/s {measured};"
            f" CPU per result {cost.total_us:.0f} µs,"
            f" client {played.client_cpu_s * 1e6 / results:.0f} µs",
            file=sys.stderr,
        )
        return system.rounds[-1]


def _rate(round_: Round) -> int:
    return round_.rate


def _unit_costs(agent: System, rounds: Sequence[Round]) -> Iterator[Figure]:
    """Split the main process's CPU time in the mix in proportion to the serial costs."""
    serial_us = {
        kind: fmean(cost.main_us for cost in costs[1:]) for kind, costs in agent.serial.items()
    }
    serial_result_us = sum(PER_RESULT[kind] * serial_us[kind] for kind in PER_RESULT)
    for name, cost_us in (
        (RESULT_COST, serial_us[WRITE] * PER_RESULT[WRITE]),
        (READ_COST, serial_us[RANK] + serial_us[TOP]),
    ):
        yield Figure(name, "µs", tuple(cost_us * r.cost.main_us / serial_result_us for r in rounds))
