"""Measures a game's mix of small writes and reads, in turns with a PostgreSQL service.

    reader      an agent takes the writes, and one reader process serves the reads
    agent       the same agent serves both
    forwarding  the reader serves the reads, and forwards the writes
    service     the baseline

The agent has `redis.details` set. Processes that are not being measured are suspended, so none can
do its background work between rounds. CPU times cover all of a system's processes and its Valkey.
"""

from __future__ import annotations

import sys
import time
from argparse import ArgumentTypeError
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, ExitStack
from dataclasses import dataclass, field
from functools import partial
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
from bench.scale import FULL, Scale
from bench.usage import StolenTime, suspended, usage_of
from cluster.local_ring.agent import LocalAgent
from cluster.local_ring.reader import LocalReader

READER, AGENT, FORWARDING, SERVICE = "reader", "agent", "forwarding", "service"
DEFAULT_SYSTEMS = READER, AGENT, SERVICE
FIRST_RATES = {READER: 675, AGENT: 450, FORWARDING: 450, SERVICE: 450}  # results/s of one region
LABELS = {
    READER: "agent and reader",
    AGENT: "agent alone",
    FORWARDING: "agent behind a reader",
    SERVICE: "postgresql service",
}
KEYS_MAX = 200_000  # stored before the first round, one per player
ROUNDS, SERIAL_ROUNDS = 3, 7
WARM_UP, TURN, SERIAL_TURN = 0.4, 2, 0.35  # in multiples of `Scale.seconds`
SUSTAINED_TURN = 150  # five minutes by default, which span a flush
LOWER, RATE_MIN = 0.85, 10  # the step after a sustained round that misses, and the last rate
RATE_AIMS = {READER: Aim(1.5), AGENT: Aim(0.9)}
CPU_AIMS = {RANK: {READER: Aim(1, at_least=False)}, WRITE: {AGENT: Aim(1.5, at_least=False)}}
RESULT_COST = "agent CPU per result in the mix"
READ_COST = "agent CPU per rank read and top-100 page in the mix"


def _rate_name(scale: Scale, seconds: float) -> str:
    regions = f"{scale.regions} regions" if scale.regions > 1 else "1 region"
    return f"highest rate that holds for {seconds:g} s, {scale.mix_population:,} players, {regions}"


GAME_RATE, GAME_READER_RATE = (
    f"{LABELS[name]}: {_rate_name(FULL, SUSTAINED_TURN * FULL.seconds)}" for name in (AGENT, READER)
)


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
    stolen: str  # a warning, or empty


@dataclass(slots=True)
class System:
    """A layout of the agents, or the service, with the rounds that it has played."""

    name: str
    targets: tuple[Target, ...]
    pids: tuple[int, ...]  # the first one serves HTTP
    valkey_pids: tuple[int, ...]
    flush: Callable[
        [], Awaitable[None]
    ]  # completes the deferred work of the first process's writes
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


def parse_systems(text: str) -> dict[str, int | None]:
    """Parse NAME[=RATE],... into each system's first rate; None selects the default rate."""
    systems = {}
    for name, has_rate, rate in (item.partition("=") for item in text.split(",")):
        if name not in FIRST_RATES:
            raise ArgumentTypeError(f"expected one of {', '.join(FIRST_RATES)}, got {name!r}")
        if has_rate and not (rate.isdecimal() and int(rate) >= RATE_MIN):
            raise ArgumentTypeError(f"{name}: expected a rate of at least {RATE_MIN}, got {rate!r}")
        systems[name] = int(rate) if has_rate else None
    return systems


async def game(folder: Path, scale: Scale) -> AsyncIterator[Figure]:
    """Measure CPU time per request, the highest rate within the limits, and latencies."""
    chosen = scale.systems or dict.fromkeys(DEFAULT_SYSTEMS)
    players, keys = scale.mix_population, min(scale.mix_population, KEYS_MAX)
    async with AsyncExitStack() as stack:
        clients, systems, baseline = stack.enter_context(Clients()), [], None
        if chosen.keys() - {SERVICE}:
            systems += await _layouts(stack, folder, scale, keys, [*chosen])
        if SERVICE in chosen and scale.regions == 1:
            baseline = await start_postgres(stack, folder / "pg", players, keys)
        if baseline:
            systems.append(_service(baseline))
        elif SERVICE in (scale.systems or ()):
            raise LoadError("the service needs PostgreSQL to be installed, and one region")
        turns = _Turns(systems, clients, scale, stack.enter_context(ExitStack()))
        if scale.rate is not None:
            for figure in await turns.at_rate(scale.rate):
                yield figure
            return
        if scale.serial or (scale.search_rounds and scale.regions == 1):
            async for figure in turns.serial():
                yield figure
        if not scale.serial:
            rates = [chosen[s.name] or FIRST_RATES[s.name] // scale.regions for s in systems]
            async for figure in turns.highest_rates(rates):
                yield figure


async def _layouts(
    stack: AsyncExitStack, folder: Path, scale: Scale, keys: int, names: Sequence[str]
) -> list[System]:
    """Start one ring, and return its named layouts."""
    regions, settings = REGIONS[: scale.regions], {"redis": {"details": True}}
    ring = await workload.start_ring(
        stack, folder, regions, settings=settings, links=len(regions) > 1
    )
    await workload.populate(ring, scale.mix_population, keys, time.time_ns() // 1_000_000)
    if len(regions) > 1:
        delay_links(ring)
    agents = [*ring.agents.values()]
    for agent in agents:
        await workload.flushed(agent)
    layouts = {AGENT: (alone := await system_of(agents))}
    if READER in names or FORWARDING in names:
        readers = [await stack.enter_async_context(LocalReader(agent)) for agent in agents]
        pids = *alone.pids, *(reader.process.pid for reader in readers if reader.process)
        for name in (READER, FORWARDING):
            targets = tuple(
                target._replace(
                    write_port=reader.port if name == FORWARDING else target.write_port,
                    read_port=reader.port,
                )
                for target, reader in zip(alone.targets, readers, strict=True)
            )
            layouts[name] = System(name, targets, pids, alone.valkey_pids, alone.flush)
    return [layouts[name] for name in names if name != SERVICE]


def target_of(agent: LocalAgent) -> Target:
    """Return the addresses of an agent, with the sorted set of its shard 0."""
    key, *_ = agent.keys(f"{workload.BOARD}:{workload.SEASON['name']}")
    return Target(agent.port, agent.port, urlsplit(agent.redis_url).port or 0, key)


async def system_of(agents: Sequence[LocalAgent]) -> System:
    """Return the addresses and processes of some agents and their Valkeys."""
    valkey_pids = []
    for agent in agents:
        async with Redis.from_url(agent.redis_url) as redis:
            valkey_pids.append((await redis.info("server"))["process_id"])
    pids = tuple(map(workload.pid_of, agents))
    flush = partial(workload.flushed, agents[0])
    return System(AGENT, tuple(map(target_of, agents)), pids, tuple(valkey_pids), flush)


def _service(baseline: Postgres) -> System:
    port, valkey = baseline.service_port, baseline.valkey
    target = Target(port, port, valkey.port, RANKED_WINDOW)
    return System(SERVICE, (target,), baseline.pids, (valkey.process.pid,), baseline.checkpoint)


def compared(
    name: str,
    unit: str,
    values: Mapping[str, Sequence[float]],
    aims: Mapping[str, Aim] | None = None,
    note: str = "",
) -> Iterator[Figure]:
    """Yield a figure per system in `values`. Its aim applies to its ratio to the service."""
    baseline = {LABELS[SERVICE]: tuple(values[SERVICE])} if SERVICE in values else {}
    for system in [each for each in values if each != SERVICE] or values:
        beside = {} if system == SERVICE else baseline
        aim = (aims or {}).get(system) if beside else None
        title, ratio_to = f"{LABELS[system]}: {name}", LABELS[SERVICE] if aim else None
        yield Figure(title, unit, tuple(values[system]), aim, beside, ratio_to, note)


@dataclass(slots=True)
class _Turns:
    """Runs the systems alternately."""

    systems: list[System]
    clients: Clients
    scale: Scale
    _suspended: ExitStack

    def _switch_to(self, system: System) -> None:
        """Resume a system, and suspend all other processes until their next turn."""
        self._suspended.close()
        others = {pid for each in self.systems for pid in each.pids} - {*system.pids}
        self._suspended.enter_context(suspended(*others))

    async def serial(self) -> AsyncIterator[Figure]:
        """Measure the CPU time of each kind of request on one connection."""
        # The layouts share one agent, so only one of them can be charged for its flush.
        writers = [system for system in self.systems if system.name in (AGENT, SERVICE)]
        for kind, systems in ((TOP, self.systems), (RANK, self.systems), (WRITE, writers)):
            load = Load(serial_requests, (kind, self.scale.mix_population), 1, again=False)
            stolen = StolenTime()
            for turn in (WARM_UP / 2, *[SERIAL_TURN] * SERIAL_ROUNDS):
                for system in systems:
                    self._switch_to(system)
                    port, before = system.targets[0].port_of(kind), system.cpu_us()
                    driven = await self.clients.drive(load.at(port, turn * self.scale.seconds))
                    cost = system.cost_since(before, driven.requests)
                    system.serial.setdefault(kind, []).append(cost)
            costs_us = {s.name: [cost.total_us for cost in s.serial[kind][1:]] for s in systems}
            name = f"CPU per {kind}, one at a time"
            for figure in compared(name, "µs", costs_us, CPU_AIMS.get(kind), stolen.mark()):
                yield figure
        costs_us = {}
        for system in writers:
            self._switch_to(system)
            before, writes = system.cpu_us(), system.serial[WRITE]
            await system.flush()
            deferred = system.cost_since(before, sum(cost.units for cost in writes))
            costs_us[system.name] = [cost.total_us + deferred.total_us for cost in writes[1:]]
        for figure in compared("CPU per write, with the next flush or checkpoint", "µs", costs_us):
            yield figure

    async def highest_rates(self, rates: Sequence[int]) -> AsyncIterator[Figure]:
        """Find each system's highest rate in short rounds, and confirm it in a long one."""
        if self.scale.search_rounds:
            rates = await self._search(rates)
            for figure in self._near_limit(rates):
                yield figure
        seconds = self.scale.sustain_s
        if seconds := SUSTAINED_TURN * self.scale.seconds if seconds is None else seconds:
            for figure in await self._sustained(rates, seconds):
                yield figure

    async def _search(self, rates: Sequence[int]) -> list[int]:
        searches = [RateSearch(rate) for rate in rates]
        for _ in range(self.scale.search_rounds):
            for system, search in zip(self.systems, searches, strict=True):
                search.record((await self._play(system, search.rate)).played.holds)
        if not all(search.highest for search in searches):
            raise LoadError("no rate was within the limits; is the machine busy?")
        return [search.highest for search in searches]

    def _near_limit(self, rates: Sequence[int]) -> Iterator[Figure]:
        """Yield the rates that the search found, and the costs in its fastest rounds that held."""
        highest, costs_us = {}, {}
        for system, rate in zip(self.systems, rates, strict=True):
            held = (each for each in system.rounds if each.rate <= rate and each.played.holds)
            rounds = sorted(held, key=_rate)[-ROUNDS:]
            highest[system.name] = [rate]
            costs_us[system.name] = [fmean(each.cost.total_us for each in rounds)]
            if system.name == AGENT and system.serial:
                yield from _unit_costs(system, rounds)
        note = _stolen_note({system.name: system.rounds for system in self.systems})
        yield from compared("highest rate in short rounds", "results/s", highest, note=note)
        yield from compared("CPU per result and its reads near that rate", "µs", costs_us)

    async def _sustained(self, rates: Sequence[int], seconds: float) -> list[Figure]:
        """Lower each system's rate until it holds for a long round, and measure that round."""
        attempts: dict[str, list[Round]] = {}
        for system, rate in zip(self.systems, rates, strict=True):
            rounds = attempts[system.name] = [await self._play(system, rate, seconds)]
            while not rounds[-1].played.holds:
                if (rate := round(rate * LOWER)) < RATE_MIN:
                    raise LoadError("no rate held for a long round; is the machine busy?")
                rounds.append(await self._play(system, rate, seconds))
        name = _rate_name(self.scale, seconds)
        held = {system: rounds[-1] for system, rounds in attempts.items()}
        highest = {system: [each.rate] for system, each in held.items()}
        figures = [*compared(name, "results/s", highest, RATE_AIMS, _stolen_note(attempts))]
        for kind in P99_LIMITS_MS:
            p99 = {system: [each.played.latency_ms(kind, 0.99)] for system, each in held.items()}
            figures += compared(f"{kind} at that rate, p99", "ms", p99)
        return figures

    async def at_rate(self, rate: int) -> list[Figure]:
        """Measure latencies and CPU time at one rate."""
        for _ in range(ROUNDS):
            for system in self.systems:
                await self._play(system, rate)
        rounds = {system.name: system.rounds for system in self.systems}
        played = {system: [each.played for each in own] for system, own in rounds.items()}
        figures, note = list[Figure](), _stolen_note(rounds)
        for kind in P99_LIMITS_MS:
            medians = {s: [each.latency_ms(kind, 0.5) for each in own] for s, own in played.items()}
            p99 = {s: [pooled(own).latency_ms(kind, 0.99)] for s, own in played.items()}
            figures += compared(f"{kind} at {rate} results/s, median", "ms", medians, note=note)
            figures += compared(f"{kind} at {rate} results/s, p99", "ms", p99, note=note)
        costs_us = {system: [each.cost.total_us for each in own] for system, own in rounds.items()}
        name = f"CPU per result and its reads at {rate} results/s"
        return [*figures, *compared(name, "µs", costs_us, note=note)]

    async def _play(self, system: System, rate: int, long_s: float = 0.0) -> Round:
        """Play a short round, or a long one that ends as soon as it cannot hold."""
        warm_up_s = 0.0 if long_s else WARM_UP * self.scale.seconds
        seconds = warm_up_s + (long_s or TURN * self.scale.seconds)
        mix = Mix(system.targets, self.scale.mix_population, rate, seconds, gives_up=bool(long_s))
        self._switch_to(system)
        before, stolen = system.cpu_us(), StolenTime()
        played = await self.clients.run(play, mix)
        requests = sum(len(played.samples[kind]) for kind in PER_RESULT)
        results = requests / sum(PER_RESULT.values())
        cost = system.cost_since(before, results)
        measured = played.between(played.began_s + warm_up_s)
        round_ = Round(rate, measured, cost, stolen.mark())
        system.rounds.append(round_)
        parts = (
            f"  {LABELS[system.name]} at {rate} results/s {measured}",
            f"CPU per result {cost.total_us:.0f} µs",
            f"client {played.client_cpu_s * 1e6 / results:.0f} µs",
            f"{time.monotonic() - played.began_s:.0f} s",
            round_.stolen,
            played.first_error,
        )
        print("; ".join(filter(None, parts)), file=sys.stderr)
        return round_


def _stolen_note(rounds: Mapping[str, Sequence[Round]]) -> str:
    counts = (
        f"{count} of {len(own)} rounds of the {LABELS[system]}"
        for system, own in rounds.items()
        if (count := sum(bool(each.stolen) for each in own))
    )
    return f"STOLEN CPU time in {listed}" if (listed := ", ".join(counts)) else ""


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
