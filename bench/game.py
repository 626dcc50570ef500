"""Measures a game's mix of small writes and reads, in turns with a PostgreSQL service.

A game server plays through an official client against an agent alone. Its baseline is a
hand-written caller of the same kind against the service:

    async       `AsyncClient`; compared with aiohttp
    threads     `Client` on threads; compared with urllib3 and http
    typescript  the TypeScript client on Node.js; compared with node-http

Blocking workers play as fast as their calls return, so they have no rate to search for:

    workers         processes with one call at a time through `Client`
    ranked-workers  the same, but the write returns the rank and its neighbors
    kept-workers    as ranked-workers, and the top page is kept

Each is compared with urllib3-workers, http-workers and kept-http-workers.

A raw load generator plays against the other systems:

    reader      an agent takes the writes, and one reader process serves the reads
    agent       the same agent serves both
    forwarding  the reader serves the reads, and forwards the writes
    receiver    a second reader process receives the writes
    service     their baseline

The agent has `redis.details` set. Processes that are not being measured are suspended, so none can
do its background work between rounds. CPU times cover all of a system's processes and its Valkey.
"""

from __future__ import annotations

import secrets
from argparse import ArgumentTypeError
from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, replace
from functools import partial
from math import ceil
from multiprocessing import get_context
from statistics import fmean

from bench import workload
from bench.figures import Aim, Figure
from bench.game_process import (
    ASYNC,
    BARE_CALLERS,
    CALLER_LABELS,
    HTTP,
    THREADS,
    URLLIB3,
    game_server,
)
from bench.load import Clients, Load, LoadError, percentile_ms
from bench.mix import PER_RESULT, RANK, TOP, WRITE, Mix, Played, Target, pooled, serial_requests
from bench.postgres import Postgres, start_postgres
from bench.postgres_service import RANKED_WINDOW
from bench.rate_search import RateSearch
from bench.rig import Rig
from bench.scale import FULL, Scale
from bench.systems import (
    KEYS_MAX,
    READER,
    RECEIVER,
    VALKEY,
    Round,
    System,
    start_system,
    with_readers,
)
from bench.usage import StolenTime
from bench.workers import BARE_WORKERS, CLIENT_WORKERS, WORKERS, Shift, Timing, play_workers
from cluster.local_ring.agent import LocalAgent

AGENT, FORWARDING, SERVICE = "agent", "forwarding", "service"
LAYOUTS = READER, RECEIVER, AGENT, FORWARDING
BASELINES: dict[str, tuple[str, ...]] = {
    **dict.fromkeys(LAYOUTS, (SERVICE,)),
    **{client: (bare,) for client, bare in BARE_CALLERS.items()},
    THREADS: (URLLIB3, HTTP),
    **dict.fromkeys(CLIENT_WORKERS, BARE_WORKERS),
}
"""By system, those that it is compared with. Its aims apply to the first."""
DEFAULT_SYSTEMS = *CALLER_LABELS, *WORKERS
SYSTEM_SETS = {
    "blocking": (*WORKERS,),
    "python": (*WORKERS, ASYNC, *BASELINES[ASYNC], THREADS, *BASELINES[THREADS]),
}
RAW_SYSTEMS = READER, AGENT, SERVICE  # the default where game servers do not apply
FIRST_RATES = {
    **dict.fromkeys(CALLER_LABELS, 450),
    THREADS: 200,
    URLLIB3: 200,
    HTTP: 200,
    READER: 675,
    RECEIVER: 675,
    AGENT: 450,
    FORWARDING: 450,
    SERVICE: 450,
}
LABELS = {
    READER: "agent and reader",
    AGENT: "agent alone",
    FORWARDING: "agent behind a reader",
    RECEIVER: "agent, reader and receiver",
    SERVICE: "postgresql service",
    **{
        name: f"{label} and {'agent' if name in BASELINES else 'postgresql service'}"
        for name, label in (CALLER_LABELS | {n: each.label for n, each in WORKERS.items()}).items()
    },
}
RATE_ROWS = *(f"{LABELS[name]}: rate of *" for name in CLIENT_WORKERS), "*: highest rate *"
"""The patterns of the figures in the summary."""
SERIAL_ROUNDS = 7
WARM_UP, TURN, SERIAL_TURN, LONG_TURN = 0.4, 2, 0.35, 20  # in multiples of `Scale.seconds`
LOWER, RATE_MIN = 0.9, 10  # the step after a long round that misses, and the last rate
WARM_UP_RATE = 300  # results per second
RATE_AIMS = {READER: Aim(1.5), AGENT: Aim(0.9), **dict.fromkeys(BARE_CALLERS, Aim(1))}
RATE_AIMS[ASYNC] = Aim(1.5)
WORKER_AIMS = {  # by the number of workers, in the order of CLIENT_WORKERS
    1: (Aim(0.75), Aim(0.9), Aim(1.1)),
    4: (Aim(0.75), Aim(0.9), Aim(1.1)),
    16: (Aim(1.1), Aim(1.2), Aim(1.5)),
}
CPU_AIMS = {RANK: {READER: Aim(1, at_least=False)}, WRITE: {AGENT: Aim(1.5, at_least=False)}}
RESULT_COST = "agent CPU per result in the mix"
READ_COST = "agent CPU per rank read and top-100 page in the mix"
READER_USE = "CPU use of the reader at its highest rate"
IN_GAME_SERVER = "CPU per result and its reads in the game server"
IN_SERVERS = "CPU per result and its reads in the servers"
CALLER_COST = f"{LABELS[ASYNC]}: {IN_GAME_SERVER} at that rate"


def _rate_name(scale: Scale, seconds: float) -> str:
    regions = f"{scale.regions} regions" if scale.regions > 1 else "1 region"
    regions += f", {scale.shards} shards" * (scale.shards > 1) + ", Redis Cluster" * scale.cluster
    return f"highest rate that holds for {seconds:g} s, {scale.mix_population:,} players, {regions}"


GAME_RATE = f"{LABELS[AGENT]}: {_rate_name(FULL, LONG_TURN * FULL.seconds)}"


def parse_systems(text: str) -> dict[str, int | None]:
    """Parse NAME[=RATE],... into each system's first rate; None selects the default rate."""
    systems = {}
    items = (each for item in text.split(",") for each in SYSTEM_SETS.get(item, (item,)))
    for name, has_rate, rate in (item.partition("=") for item in items):
        if name not in LABELS:
            raise ArgumentTypeError(f"expected one of {', '.join(LABELS)}, got {name!r}")
        if has_rate and name in WORKERS:
            raise ArgumentTypeError(f"{name} takes no rate; --workers sets their number")
        if has_rate and not (rate.isdecimal() and int(rate) >= RATE_MIN):
            raise ArgumentTypeError(f"{name}: expected a rate of at least {RATE_MIN}, got {rate!r}")
        systems[name] = int(rate) if has_rate else None
    return systems


async def game(rig: Rig) -> AsyncIterator[Figure]:
    """Measure CPU time per request, the highest rate within the limits, and latencies."""
    is_raw = rig.scale.serial or rig.scale.regions > 1
    chosen = rig.scale.systems or dict.fromkeys(RAW_SYSTEMS if is_raw else DEFAULT_SYSTEMS)
    if is_raw and chosen.keys() & {*DEFAULT_SYSTEMS}:
        raise LoadError("game servers cannot be combined with --serial or --regions 3")
    if rig.scale.rate is not None and {*(rig.scale.systems or ())} & {*WORKERS}:
        raise LoadError("blocking workers cannot be combined with --rate")
    clients = rig.clients()
    systems = await _start_systems(rig, [*chosen])
    workers = [system for system in systems if system.name in WORKERS]
    if workers and rig.scale.rate is None:
        async for figure in _from_workers(workers, rig.scale):
            yield figure
    systems = [system for system in systems if system.name not in WORKERS]
    if not systems:
        return
    turns = _Turns(systems, clients, rig.scale, rig.enter_context(ExitStack()))
    await turns.warm_up()
    if rig.scale.rate is not None:
        for figure in await turns.at_rate(rig.scale.rate):
            yield figure
        return
    if rig.scale.serial or (rig.scale.search_rounds and rig.scale.regions == 1):
        async for figure in turns.serial():
            yield figure
    if not rig.scale.serial:
        rates = [chosen[s.name] or FIRST_RATES[s.name] // rig.scale.regions for s in systems]
        async for figure in turns.highest_rates(rates):
            yield figure


async def _start_systems(rig: Rig, names: Sequence[str]) -> list[System]:
    """Start the named systems, in that order. Default baselines are left out without PostgreSQL."""
    servers: dict[str, System] = {}
    if {*names} & BASELINES.keys():
        servers |= await _layouts(rig, names)
        servers |= dict.fromkeys((*BARE_CALLERS, *CLIENT_WORKERS), servers[AGENT])
    if {*names} - BASELINES.keys():
        players, baseline = rig.scale.mix_population, None
        if rig.scale.regions == 1:
            baseline = await start_postgres(rig, rig.folder / "pg", players, min(players, KEYS_MAX))
        if baseline:
            servers |= dict.fromkeys(LABELS.keys() - BASELINES.keys(), _service(baseline))
        elif rig.scale.systems:
            raise LoadError("the service needs PostgreSQL to be installed, and one region")
    systems = [replace(servers[name], name=name) for name in names if name in servers]
    for system in systems:
        if system.name in CALLER_LABELS:
            process = game_server(system.name, rig.scale.page_age_s)
            system.game_server = await rig.enter_async_context(process)
    return systems


async def _layouts(rig: Rig, names: Sequence[str]) -> dict[str, System]:
    """Start one ring, and return its layouts, which include the named ones."""
    layouts = {AGENT: await start_system(rig, details=True)}
    if {*names} & {READER, FORWARDING, RECEIVER}:
        read = layouts[READER] = await with_readers(rig, layouts[AGENT], READER)
        targets = tuple(each._replace(write_port=each.read_port) for each in read.targets)
        layouts[FORWARDING] = replace(read, targets=targets)
    if RECEIVER in names:
        layouts[RECEIVER] = await with_readers(rig, layouts[READER], RECEIVER)
    return layouts


def _service(baseline: Postgres) -> System:
    port, valkey = baseline.service_port, baseline.valkey
    target = Target(port, port, valkey.port, RANKED_WINDOW)
    processes = {SERVICE: baseline.pids[0], VALKEY: valkey.process.pid}
    return System(SERVICE, (target,), baseline.pids, processes, baseline.checkpoint)


def compared(
    name: str,
    unit: str,
    values: Mapping[str, Sequence[float]],
    aims: Mapping[str, Aim] | None = None,
    note: str = "",
) -> Iterator[Figure]:
    """Yield a figure per system in `values`. Its aim applies to its ratio to its first baseline.

    A baseline has a figure of its own only if no system is compared with it.
    """
    baselines = {each for system in values for each in BASELINES.get(system, ())}
    for system in (each for each in values if each not in baselines):
        own = BASELINES.get(system, ())
        beside = {LABELS[each]: tuple(values[each]) for each in own if each in values}
        aim = (aims or {}).get(system) if beside and own[0] in values else None
        title, ratio_to = f"{LABELS[system]}: {name}", LABELS[own[0]] if aim else None
        yield Figure(title, unit, tuple(values[system]), aim, beside, ratio_to, note)


async def _from_workers(systems: Sequence[System], scale: Scale) -> AsyncIterator[Figure]:
    """Measure the rate and latencies of each number of blocking workers, in turns."""
    seconds = TURN * scale.seconds
    for count in scale.workers:
        rounds: dict[str, list[list[Timing]]] = {system.name: [] for system in systems}
        with (
            Clients(count) as clients,
            get_context("spawn").Manager() as manager,
            ExitStack() as suspensions,
        ):
            start = manager.Barrier(count)
            for system in [*systems] * scale.turns:
                system.switch_to(systems, suspensions)
                port = system.targets[0].write_port
                shift = Shift(WORKERS[system.name], port, scale.mix_population, seconds, start)
                rounds[system.name].append(await play_workers(clients, shift))
        for figure in _worker_figures(count, rounds, seconds):
            yield figure


def _worker_figures(
    count: int, rounds: Mapping[str, Sequence[Sequence[Timing]]], seconds: float
) -> Iterator[Figure]:
    def per_round(measure: Callable[[Sequence[Timing]], float]) -> dict[str, list[float]]:
        return {system: [*map(measure, own)] for system, own in rounds.items()}

    def latency_ms(field: str, share: float, timings: Sequence[Timing]) -> float:
        return percentile_ms(sorted(getattr(each, field) for each in timings), share)

    aims = dict(zip(CLIENT_WORKERS, WORKER_AIMS.get(count, ()), strict=False))
    rates = per_round(lambda timings: len(timings) / seconds)
    yield from compared(f"rate of {count}", "results/s", rates, aims)
    for name, field, share in (
        ("write, median", "write_s", 0.5),
        ("write and its rank, median", "with_rank_s", 0.5),
        ("write and its rank, p99", "with_rank_s", 0.99),
    ):
        latencies_ms = per_round(partial(latency_ms, field, share))
        yield from compared(f"{name}, from {count}", "ms", latencies_ms)


@dataclass(slots=True)
class _Turns:
    """Runs the systems alternately."""

    systems: list[System]
    clients: Clients
    scale: Scale
    _suspended: ExitStack

    async def warm_up(self) -> None:
        """Let each game server play unmeasured, so that its code is loaded and compiled."""
        for system in (each for each in self.systems if each.game_server):
            system.switch_to(self.systems, self._suspended)
            mix = self._mix(system, WARM_UP_RATE, self.scale.seconds)
            await system.warm_up(self.clients, mix, mix.seconds)

    async def serial(self) -> AsyncIterator[Figure]:
        """Measure the CPU time of each kind of request on one connection."""
        # The layouts share one agent, so only one of them can be charged for its flush.
        writers = [system for system in self.systems if system.name in (AGENT, SERVICE)]
        raw = [system for system in self.systems if system.game_server is None]
        for kind, systems in ((TOP, raw), (RANK, raw), (WRITE, writers)):
            load = Load(serial_requests, (kind, self.scale.mix_population), 1, again=False)
            stolen = StolenTime()
            for turn in (WARM_UP / 2, *[SERIAL_TURN] * SERIAL_ROUNDS):
                for system in systems:
                    system.switch_to(self.systems, self._suspended)
                    port, before = system.targets[0].port_of(kind), system.cpu_s()
                    driven = await self.clients.drive(load.at(port, turn * self.scale.seconds))
                    cost = system.cost_since(before, driven.requests)
                    system.serial.setdefault(kind, []).append(cost)
            costs_us = {s.name: [cost.total_us for cost in s.serial[kind][1:]] for s in systems}
            name = f"CPU per {kind}, one at a time"
            for figure in compared(name, "µs", costs_us, CPU_AIMS.get(kind), stolen.mark()):
                yield figure
        costs_us = {}
        for system in writers:
            system.switch_to(self.systems, self._suspended)
            before, writes = system.cpu_s(), system.serial[WRITE]
            await system.flush()
            deferred = system.cost_since(before, sum(cost.units for cost in writes))
            costs_us[system.name] = [cost.total_us + deferred.total_us for cost in writes[1:]]
        for figure in compared("CPU per write, with the next flush or checkpoint", "µs", costs_us):
            yield figure

    async def highest_rates(self, rates: Sequence[int]) -> AsyncIterator[Figure]:
        """Find each system's highest rate in short rounds, and then in long ones."""
        if self.scale.search_rounds:
            searches = await self._search(rates)
            for figure in self._near_limit([search.highest for search in searches]):
                yield figure
            # A turn only lowers the rate, so a start that is too low would decide the result.
            rates = [search.upper_estimate for search in searches]
        seconds = self.scale.sustain_s
        if seconds := LONG_TURN * self.scale.seconds if seconds is None else seconds:
            for figure in await self._sustained(rates, seconds):
                yield figure

    async def _search(self, rates: Sequence[int]) -> list[RateSearch]:
        searches = [RateSearch(rate) for rate in rates]
        for _ in range(self.scale.search_rounds):
            for system, search in zip(self.systems, searches, strict=True):
                search.record((await self._play(system, search.rate)).played.holds)
        if not all(search.highest for search in searches):
            raise LoadError("no rate was within the limits; is the machine busy?")
        return searches

    def _near_limit(self, rates: Sequence[int]) -> Iterator[Figure]:
        """Yield the rates that the search found, and the costs in its fastest rounds that held."""
        highest, costs_us = {}, {}
        for system, rate in zip(self.systems, rates, strict=True):
            rounds = system.near(rate)
            highest[system.name] = [rate]
            costs_us[system.name] = [fmean(each.cost.total_us for each in rounds)]
        note = _stolen_note({system.name: system.rounds for system in self.systems})
        yield from compared("highest rate in short rounds", "results/s", highest, note=note)
        yield from compared("CPU per result and its reads near that rate", "µs", costs_us)

    async def _sustained(self, rates: Sequence[int], seconds: float) -> list[Figure]:
        """Find each system's highest rate several times, from one step above the last result."""
        held: dict[str, list[Round]] = {system.name: [] for system in self.systems}
        for system, first_rate in [*zip(self.systems, rates, strict=True)] * self.scale.turns:
            own = held[system.name]
            rate = round(own[-1].rate / LOWER) if own else first_rate
            while not (round_ := await self._play(system, rate, seconds)).played.holds:
                if (rate := round(rate * LOWER)) < RATE_MIN:
                    raise LoadError("no rate held for a long round; is the machine busy?")
            own.append(round_)
        name = _rate_name(self.scale, seconds)
        highest = {system: [each.rate for each in own] for system, own in held.items()}
        figures = [*compared(name, "results/s", highest, RATE_AIMS, _stolen_note(held))]
        for kind, played in _played_by_kind(held).items():
            for percentile, share in (("median", 0.5), ("p99", 0.99)):
                ms = {
                    s: [each.latency_ms(kind, share) for each in own] for s, own in played.items()
                }
                figures += compared(f"{kind} at that rate, {percentile}", "ms", ms)
        figures += _game_server_costs(held, "at that rate")
        name = "CPU per result and its reads at that rate"
        for system in self.systems:
            figures.append(held[system.name][-1].cost.figure(f"{LABELS[system.name]}: {name}"))
            if system.serial and self.scale.shards == 1:
                figures += _unit_costs(system, held[system.name])
        return figures

    async def at_rate(self, rate: int) -> list[Figure]:
        """Measure latencies and CPU time at one rate."""
        for _ in range(self.scale.turns):
            for system in self.systems:
                await self._play(system, rate)
        rounds = {system.name: system.rounds for system in self.systems}
        figures, note = list[Figure](), _stolen_note(rounds)
        for kind, played in _played_by_kind(rounds).items():
            medians = {s: [each.latency_ms(kind, 0.5) for each in own] for s, own in played.items()}
            p99 = {s: [pooled(own).latency_ms(kind, 0.99)] for s, own in played.items()}
            figures += compared(f"{kind} at {rate} results/s, median", "ms", medians, note=note)
            figures += compared(f"{kind} at {rate} results/s, p99", "ms", p99, note=note)
        figures += _game_server_costs(rounds, f"at {rate} results/s")
        costs_us = {system: [each.cost.total_us for each in own] for system, own in rounds.items()}
        name = f"CPU per result and its reads at {rate} results/s"
        figures += [own[-1].cost.figure(f"{LABELS[s]}: {name}") for s, own in rounds.items()]
        return [*figures, *compared(name, "µs", costs_us, note=note)]

    async def _play(self, system: System, rate: int, long_s: float = 0.0) -> Round:
        """Play a short round, or a long one that ends as soon as it cannot hold."""
        warm_up_s = 0.0 if long_s else WARM_UP * self.scale.seconds
        seconds = warm_up_s + (long_s or TURN * self.scale.seconds)
        mix = replace(self._mix(system, rate, seconds), gives_up=bool(long_s))
        system.switch_to(self.systems, self._suspended)
        if long_s and system.agents:
            await self._start_flush(system.agents[0], round(rate * long_s))
        return await system.play(self.clients, mix, warm_up_s)

    def _mix(self, system: System, rate: int, seconds: float) -> Mix:
        mix = Mix(system.targets, self.scale.mix_population, rate, seconds)
        if system.game_server:
            return replace(mix, has_single_writes=True)
        return replace(mix, reads_back=self.scale.reads_back)

    async def _start_flush(self, agent: LocalAgent, results: int) -> None:
        """Write results in batches, and wait until the idle agent starts to flush them.

        A busy agent flushes only every four minutes, so most rounds would otherwise avoid the cost.
        """
        await workload.flushed(agent)  # an earlier flush could be mistaken for this one
        arguments = self.scale.mix_population, secrets.randbits(24), ceil(results / workload.BATCH)
        load = Load(workload.batches, arguments, 2, again=False, tolerates_busy=True)
        await self.clients.drive(load.at(agent.port, workload.START_S))
        await workload.flushing(agent)


def _played_by_kind(rounds: Mapping[str, Sequence[Round]]) -> dict[str, dict[str, list[Played]]]:
    """By kind of request, the rounds of the systems that measure it."""
    by_kind: dict[str, dict[str, list[Played]]] = {}
    for system, own in rounds.items():
        for kind in own[0].played.samples:
            by_kind.setdefault(kind, {})[system] = [each.played for each in own]
    return by_kind


def _game_server_costs(rounds: Mapping[str, Sequence[Round]], when: str) -> Iterator[Figure]:
    """Yield the CPU time on both sides of each game server's calls."""
    rounds = {system: own for system, own in rounds.items() if system in CALLER_LABELS}
    caller_us = {system: [each.caller_us for each in own] for system, own in rounds.items()}
    servers_us = {system: [each.cost.total_us for each in own] for system, own in rounds.items()}
    yield from compared(f"{IN_GAME_SERVER} {when}", "µs", caller_us)
    yield from compared(f"{IN_SERVERS} {when}", "µs", servers_us)


def _stolen_note(rounds: Mapping[str, Sequence[Round]]) -> str:
    counts = (
        f"{count} of {len(own)} rounds of the {LABELS[system]}"
        for system, own in rounds.items()
        if (count := sum(bool(each.stolen) for each in own))
    )
    return f"STOLEN CPU time in {listed}" if (listed := ", ".join(counts)) else ""


def _unit_costs(system: System, rounds: Sequence[Round]) -> Iterator[Figure]:
    """Yield the inputs of `size`. An agent's CPU time is split in proportion to serial costs."""
    if system.name == READER:
        used = (each.rate * max(each.cost.each_us(READER)) / 1e4 for each in rounds)
        yield Figure(READER_USE, "%", (*used,))
    if system.name != AGENT:
        return
    serial_us = {
        kind: fmean(cost.main_us for cost in costs[1:]) for kind, costs in system.serial.items()
    }
    serial_result_us = sum(PER_RESULT[kind] * serial_us[kind] for kind in PER_RESULT)
    for name, cost_us in (
        (RESULT_COST, serial_us[WRITE] * PER_RESULT[WRITE]),
        (READ_COST, serial_us[RANK] + serial_us[TOP]),
    ):
        yield Figure(name, "µs", tuple(cost_us * r.cost.main_us / serial_result_us for r in rounds))
