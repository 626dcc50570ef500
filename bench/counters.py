"""Measures one hot counter: single increments in turns with a durable Valkey, and tallies.

Both servers sync every increment before they acknowledge it. A wrong total ends the run.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator

from tallyring import Client

from bench import requests, workload
from bench.figures import Aim, Figure
from bench.load import Clients, Load, LoadError
from bench.rank_servers import Server, start_server
from bench.rig import Rig
from bench.usage import suspended
from bench.workload import AGENT
from cluster.local_ring.agent import LocalAgent

ROUNDS = 3
TURN = 2.5  # in multiples of `Scale.seconds`
TALLY_PROCESSES = 2
TALLY_STEP = 1_000  # increments between two readings of the clock
TALLY_AIM = Aim(500_000)
DURABLE = ("--save", "", "--appendonly", "yes", "--appendfsync", "always")
VALKEY = "Valkey INCR, appendfsync always"


async def counters(rig: Rig) -> AsyncIterator[Figure]:
    """Measure the increments per second of one counter."""
    clients = rig.clients(TALLY_PROCESSES)
    agent = (await workload.start_ring(rig))[AGENT]
    valkey = await start_server(rig, rig.folder / "durable", *DURABLE)
    yield await _single(clients, agent, valkey, TURN * rig.scale.seconds)
    yield await _tallied(clients, agent, TURN * rig.scale.seconds)


async def _single(clients: Clients, agent: LocalAgent, valkey: Server, seconds: float) -> Figure:
    request = requests.http("POST", "/v1/counters/single", b'{"by":1}')
    post = Load(list, ([request],), tolerates_busy=True).at(agent.port, seconds)
    incr = Load(list, ([requests.resp(b"INCR", b"single")],), is_resp=True).at(valkey.port, seconds)
    rounds, baseline = [], []
    for _ in range(ROUNDS):
        with suspended(workload.pid_of(agent)):
            baseline.append((await clients.drive(incr)).per_s)
        rounds.append(await clients.drive(post))
    await _check_total(agent, "single", sum(each.requests for each in rounds))
    return Figure(
        "hot counter, single increments",
        "increments/s",
        tuple(each.per_s for each in rounds),
        beside={VALKEY: tuple(baseline)},
        note=f"{post.connections} connections, no idempotency keys",
    )


async def _tallied(clients: Clients, agent: LocalAgent, seconds: float) -> Figure:
    rates, total = [], 0
    for _ in range(1 + ROUNDS):  # the first round starts the processes
        began_s = time.monotonic()
        tasks = (clients.run(_tally, (agent.url, seconds)) for _ in range(TALLY_PROCESSES))
        increments = sum(await asyncio.gather(*tasks))
        rates.append(increments / (time.monotonic() - began_s))
        total += increments
        await _check_total(agent, "tallied", total)
    note = f"{TALLY_PROCESSES} processes that keep `game.tally`; exact total of {total:,}"
    return Figure("hot counter, tallies", "increments/s", tuple(rates[1:]), TALLY_AIM, note=note)


def _tally(task: tuple[str, float]) -> int:
    """Tally for some seconds, wait for delivery, and return the number of increments."""
    url, seconds = task
    with Client(url) as game:
        tally = game.tally  # the property makes a system call to detect a fork
        increments, deadline_s = 0, time.monotonic() + seconds
        while time.monotonic() < deadline_s:
            for _ in range(TALLY_STEP):
                tally.count("tallied")
            increments += TALLY_STEP
    return increments


async def _check_total(agent: LocalAgent, counter: str, expected: int) -> None:
    value = (await workload.call(f"{agent.url}/v1/counters/{counter}"))["value"]
    if value != expected:
        raise LoadError(f"counter {counter!r} is {value:,} after {expected:,} increments")
