"""Measures the CPU time of shards, receivers, readers and Redis for `tallyring size`.

Each layout has a reader, a receiver and `redis.details`. They take turns with writes alone, reads
alone, or no requests. A read is a rank and a top-100 page.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, ExitStack
from dataclasses import replace
from pathlib import Path
from statistics import median

from bench.figures import Figure
from bench.load import Clients, LoadError
from bench.mix import PER_RESULT, RANK, Mix, Played
from bench.scale import Scale
from bench.systems import READER, RECEIVER, SHARD, VALKEY, Round, start_system, with_readers
from cluster.local_ring.rank_servers import PRIMARIES
from cluster.process_plan import calls_per_s

PLAYERS_MAX, FEW, MANY = 100_000, 4, 16
LAYOUTS = (1, False), (FEW, False), (MANY, False), (MANY, True)  # shards, and whether on a Cluster
WRITE_RATES = {FEW: 2_400, MANY: 800}  # results per second, with many per call and with few
READ_RATE = 200  # the reads of this many results per second
ROUNDS, TURN = 3, 2.5  # the latter in multiples of `Scale.seconds`
WRITES, EXACT, ESTIMATES = "writes", "exact ranks", "estimates"
Rounds = Mapping[tuple[str, int, bool], Sequence[Round]]


async def shard_costs(folder: Path, scale: Scale) -> AsyncIterator[Figure]:
    """Play all turns, and derive the unit costs from their medians."""
    players, seconds = min(scale.mix_population, PLAYERS_MAX), TURN * scale.seconds
    rounds, idle_us, systems = defaultdict(list), [], []
    async with AsyncExitStack() as stack:
        clients = stack.enter_context(Clients())
        for count, cluster in LAYOUTS:
            name = f"{count} shards{' on Cluster' * cluster}"
            layout = replace(
                scale, shards=count, cluster=cluster, regions=1, mix_population=players
            )
            system = await start_system(stack, folder / name, layout, details=True)
            for role in (READER, RECEIVER):
                system = await with_readers(stack, system, role)
            systems.append(replace(system, name=name))
        suspensions = stack.enter_context(ExitStack())
        for system, (count, cluster) in [*zip(systems, LAYOUTS, strict=True)] * ROUNDS:
            system.switch_to(systems, suspensions)
            await system.flush()
            await asyncio.sleep(scale.seconds)  # for the timers that expired meanwhile
            reads = Mix(system.targets, players, READ_RATE, seconds, has_writes=False)
            mixes = {EXACT: reads}
            if count == MANY:
                mixes[ESTIMATES] = replace(reads, rank_query="exact=false")
                before = system.cpu_s()
                await asyncio.sleep(scale.seconds)
                idle_us.append(sum(system.cost_since(before, count * scale.seconds).each_us(SHARD)))
            if count > 1 and not cluster:
                rate = WRITE_RATES[count]
                mixes[WRITES] = Mix(system.targets, players, rate, seconds, has_reads=False)
            for kind, mix in mixes.items():
                await system.play(clients, replace(mix, seconds=seconds / 4))
                rounds[kind, count, cluster].append(round_ := await system.play(clients, mix))
                if round_.played.failures:
                    raise LoadError(f"{system.name}: {kind} failed; is the machine busy?")
    yield Figure("CPU per second of an idle shard", "µs", tuple(idle_us))
    for figure in (*_write_costs(rounds, median(idle_us)), *_read_costs(rounds)):
        yield figure


def _each_us(rounds: Sequence[Round], role: str, units: float = 1.0) -> tuple[float, ...]:
    return tuple(sum(each.cost.each_us(role)) / units for each in rounds)


def _write_costs(rounds: Rounds, idle_us: float) -> Iterator[Figure]:
    """Solve the two layouts for a cost per result and one per call."""
    few_calls, many_calls = (calls_per_s(rate, count) / rate for count, rate in WRITE_RATES.items())
    for role, fixed_us in ((SHARD, idle_us), (RECEIVER, 0.0)):
        few_us, many_us = (
            median(_each_us(rounds[WRITES, count, False], role)) - count * fixed_us / rate
            for count, rate in WRITE_RATES.items()
        )
        call_us = (many_us - few_us) / (many_calls - few_calls)
        yield Figure(f"{role} CPU per result", "µs", (few_us - few_calls * call_us,))
        yield Figure(f"{role} CPU per merged write", "µs", (call_us,))


def _read_costs(rounds: Rounds) -> Iterator[Figure]:
    reads = {key: own for key, own in rounds.items() if key[0] in (EXACT, ESTIMATES)}
    for role in (READER, VALKEY):
        costs_us = {key: _each_us(own, role, PER_RESULT[RANK]) for key, own in reads.items()}
        beside = {"exact ranks on 1 shard": costs_us[EXACT, 1, False]}
        for key, values in costs_us.items():
            yield Figure(f"{role} CPU per read, {_name(*key)}", "µs", values, None, beside)
        one, _, many, clustered = (median(costs_us[EXACT, *layout]) for layout in LAYOUTS)
        for name, added_us in (
            ("shard", (many - one) / (MANY - 1)),
            ("primary", (clustered - many) / (PRIMARIES - 1)),
        ):
            yield Figure(f"{role} CPU per read and additional {name}", "µs", (max(0, added_us),))
    for key, own in reads.items():
        played = Played({RANK: [sample for each in own for sample in each.played.samples[RANK]]})
        yield Figure(f"{_name(*key)}, p99", "ms", (played.latency_ms(RANK, 0.99),))


def _name(kind: str, shards: int, cluster: bool) -> str:
    return f"{kind} on {shards} shard{'s' * (shards > 1)}{' and Cluster' * cluster}"
