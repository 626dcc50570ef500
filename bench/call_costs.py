"""Measures the CPU time of a call in each client, and of a batched read in the agent.

Both are ratios within one run: to a hand-written caller, and to single requests.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from random import Random

import msgspec

from bench import requests
from bench.callers import NEIGHBORS, PAGE_LIMIT
from bench.figures import Aim, Figure
from bench.game_process import (
    ASYNC,
    BARE_CALLERS,
    CALLER_LABELS,
    KINDS,
    THREADS,
    TYPESCRIPT,
    game_server,
)
from bench.load import Clients, Load
from bench.mix import RANK, TOP, serial_requests
from bench.rig import Rig
from bench.scale import Scale
from bench.systems import System, start_system
from bench.workload import BOARD

PLAYERS_MAX = 20_000
ROUNDS, BATCH_READS = 5, 16
CALL_TURN, BATCH_TURN = 0.07, 0.13  # in multiples of `Scale.seconds`
WARM_UPS = {ASYNC: 0.05, THREADS: 0.05, TYPESCRIPT: 1.0}  # likewise; Node.js compiles hot code
CALL_AIMS = {ASYNC: 1.5, THREADS: 1.7, TYPESCRIPT: 1.5}
BATCH_AIMS = {TOP: 1.0, RANK: 0.35}
CONCURRENT, SERIAL = f"single requests, {BATCH_READS} at a time", "single requests, one at a time"


async def call_costs(rig: Rig) -> AsyncIterator[Figure]:
    """Yield the figures of the clients, and then those of batches."""
    players = min(rig.scale.mix_population, PLAYERS_MAX)
    rig = rig.at("agent", mix_population=players, regions=1)
    system = await start_system(rig, details=True)
    for client in BARE_CALLERS:
        async for figure in _client_costs(client, system.targets[0].write_port, rig.scale):
            yield figure
    clients = rig.clients()
    for kind in BATCH_AIMS:
        yield await _batch_cost(kind, system, clients, rig.scale)


async def _client_costs(client: str, port: int, scale: Scale) -> AsyncIterator[Figure]:
    bare_label, players = CALLER_LABELS[BARE_CALLERS[client]], scale.mix_population
    async with (
        game_server(client, page_age_s=None) as official,
        game_server(BARE_CALLERS[client], page_age_s=None) as bare,
    ):
        for call in reversed(KINDS):  # reads first: they are faster, so they warm up shared code
            official_us, bare_us = list[float](), list[float]()
            for turn in (WARM_UPS[client], *[CALL_TURN] * ROUNDS):
                seconds = turn * scale.seconds
                official_us.append(await official.cpu_per_call_us(call, port, players, seconds))
                bare_us.append(await bare.cpu_per_call_us(call, port, players, seconds))
            yield Figure(
                f"{CALLER_LABELS[client]}: CPU per {KINDS[call]}, one at a time",
                "µs",
                tuple(official_us[1:]),
                Aim(CALL_AIMS[client], at_least=False),
                {bare_label: tuple(bare_us[1:])},
                bare_label,
            )


async def _batch_cost(kind: str, system: System, clients: Clients, scale: Scale) -> Figure:
    """Compare one batch at a time with single requests. Concurrent ones share script calls too."""

    async def cost_us(load: Load, reads_per_request: int) -> float:
        before = system.cpu_s()
        driven = await clients.drive(load.at(port, BATCH_TURN * scale.seconds))
        return system.cost_since(before, driven.requests * reads_per_request).main_us

    port, arguments = system.targets[0].read_port, (kind, scale.mix_population)
    batches = Load(_batches, arguments, 1, again=False)
    singles = {
        label: Load(serial_requests, arguments, connections, again=False)
        for label, connections in ((CONCURRENT, BATCH_READS), (SERIAL, 1))
    }
    batched_us, single_us = list[float](), {label: list[float]() for label in singles}
    for _ in range(ROUNDS):
        batched_us.append(await cost_us(batches, BATCH_READS))
        for label, load in singles.items():
            single_us[label].append(await cost_us(load, 1))
    name = f"agent CPU per {kind}, in batches of {BATCH_READS}"
    aim = Aim(BATCH_AIMS[kind], at_least=False)
    beside = {label: tuple(own) for label, own in single_us.items()}
    return Figure(name, "µs", tuple(batched_us), aim, beside, CONCURRENT)


def _batches(kind: str, players: int) -> Iterator[bytes]:
    random = Random()

    def read() -> dict[str, object]:
        if kind == TOP:
            return {"board": BOARD, "limit": PAGE_LIMIT}
        member = requests.member(random.randrange(players))
        return {"board": BOARD, "member": member, "neighbors": NEIGHBORS}

    while True:
        body = msgspec.json.encode({"reads": [read() for _ in range(BATCH_READS)]})
        yield requests.http("POST", "/v1/ranks", body)
