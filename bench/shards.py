"""Measures what shards add to the capacity for small writes, in turns with one shard.

That shard runs the version of `--compare-with`, or else this one. A resumed agent flushes as if it
had been idle, so each turn first waits for that; a busy agent flushes only every few minutes.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import ExitStack
from dataclasses import replace
from statistics import median

from bench.figures import Figure
from bench.load import Load, LoadError
from bench.mix import WRITE, Mix, serial_requests
from bench.rate_search import RateSearch
from bench.rig import Rig
from bench.small_writes import PLAYERS_MAX
from bench.systems import RECEIVER, SHARD, System, start_system, with_readers

SHARDS, FIRST_RATE = 4, 3_000
TURN, SERIAL_TURN = 2, 0.4  # in multiples of `Scale.seconds`
CLIENTS, SERIAL_ROUNDS = (1, 3, 16), 3


async def shards(rig: Rig) -> AsyncIterator[Figure]:
    """Measure sequential clients, the highest rates, and the busiest shard near those."""
    players = min(rig.scale.mix_population, PLAYERS_MAX)
    clients = rig.clients()
    systems = await _start(rig, players)
    suspensions = rig.enter_context(ExitStack())

    def compared(name: str, unit: str, values: list[list[float]]) -> list[Figure]:
        beside = {systems[0].name: tuple(values[0])}
        pairs = zip(systems[1:], values[1:], strict=True)
        return [Figure(f"{s.name}: {name}", unit, tuple(own), None, beside) for s, own in pairs]

    for count in CLIENTS:
        load = Load(serial_requests, (WRITE, players), count, again=False)
        rates: list[list[float]] = [[] for _ in systems]
        for system, own in [*zip(systems, rates, strict=True)] * SERIAL_ROUNDS:
            system.switch_to(systems, suspensions)
            await system.flush()
            turn = load.at(system.targets[0].write_port, SERIAL_TURN * rig.scale.seconds)
            own.append((await clients.drive(turn)).per_s)
        for figure in compared(f"{count} sequential clients", "writes/s", rates):
            yield figure
    searches = [(system, RateSearch(rig.scale.rate or FIRST_RATE)) for system in systems]
    for system, search in searches * rig.scale.search_rounds:
        system.switch_to(systems, suspensions)
        await system.flush()
        mix = Mix(system.targets, players, search.rate, TURN * rig.scale.seconds, has_reads=False)
        search.record((await system.play(clients, mix, mix.seconds / 8)).played.holds)
    if not all(search.highest for _, search in searches):
        raise LoadError("no rate was within the limits; is the machine busy?")
    highest = [[float(search.highest)] for _, search in searches]
    busiest = [
        [median(max(each.cost.each_us(SHARD)) for each in system.near(search.highest))]
        for system, search in searches
    ]
    for figure in (
        *compared("highest rate of small writes", "results/s", highest),
        *compared("CPU per result of the busiest shard near that rate", "µs", busiest),
    ):
        yield figure
    for system, search in searches:
        used = (r.rate * max(r.cost.each_us(SHARD)) / 1e4 for r in system.near(search.highest))
        yield Figure(f"{system.name}: CPU use of the busiest shard near that rate", "%", (*used,))


async def _start(rig: Rig, players: int) -> list[System]:
    systems, many = [], rig.scale.shards if rig.scale.shards > 1 else SHARDS
    for tree in (rig.scale.compare_with, None) if rig.scale.compare_with else (None,):
        for count in (1, many):
            name = f"{count} shard{'s' * (count > 1)}{f' of {tree.name}' if tree else ''}"
            layout = rig.at(name, mix_population=players, shards=count)
            system = await start_system(layout, details=False, tree=tree)
            systems.append(replace(system, name=name))
    received = await with_readers(rig, systems[-1], RECEIVER)
    return [*systems, replace(received, name=f"{received.name} and a receiver")]
