"""Measures what one player waits for in an idle ring of two regions, which talk over loopback.

Each kind of wait is compared with a plain write. All of them follow a pause, so nothing is batched.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Mapping
from random import randrange, uniform
from statistics import median

from tallyring import Client

from bench import requests, workload
from bench.figures import Aim, Figure
from bench.rig import Rig
from bench.workload import BOARD

PLAYERS_MAX, ROUNDS = 20_000, 3
SAMPLES_PER_S = 10  # of each kind and round, per second of `Scale.seconds`
PAUSE_S = 0.1  # on average; longer than `gossip.poke_s` and the exchange that follows it
PLAIN = "plain write"
WITH_RANK, THEN_RANK = "write with rank=True", "write, then its rank with after"
REPLICATED, RANK_ELSEWHERE = "write with ack=replicated", "write, then its rank in the other region"
AIMS = {WITH_RANK: 2.5, THEN_RANK: 2.5, REPLICATED: 3, RANK_ELSEWHERE: 6}

Waits = Mapping[str, Callable[[str], object]]
"""By name, the calls that a player waits for."""


async def waits(rig: Rig) -> AsyncIterator[Figure]:
    """Yield the median of each kind of wait."""
    players = min(rig.scale.mix_population, PLAYERS_MAX)
    samples = max(1, round(SAMPLES_PER_S * rig.scale.seconds))
    settings = {"redis": {"details": True}}
    ring = await workload.start_ring(rig, ("eu", "us"), settings=settings)
    await workload.populate(ring, players, players)
    for agent in ring.agents.values():
        await workload.flushed(agent)
    eu, us = (rig.enter_context(Client(agent.url)) for agent in ring.agents.values())
    calls: Waits = {
        PLAIN: lambda member: eu.add(BOARD, member, 1),
        WITH_RANK: lambda member: eu.add(BOARD, member, 1, rank=True),
        THEN_RANK: lambda member: eu.rank(BOARD, member, after=eu.add(BOARD, member, 1)),
        REPLICATED: lambda member: eu.add(BOARD, member, 1, ack="replicated"),
        RANK_ELSEWHERE: lambda member: us.rank(BOARD, member, after=eu.add(BOARD, member, 1)),
    }
    rounds = [await asyncio.to_thread(_round, calls, players, samples) for _ in range(ROUNDS)]
    plain = {PLAIN: tuple(each[PLAIN] for each in rounds)}
    for name, ratio in AIMS.items():
        medians_ms = tuple(each[name] for each in rounds)
        yield Figure(f"{name}, median", "ms", medians_ms, Aim(ratio, at_least=False), plain, PLAIN)


def _round(calls: Waits, players: int, samples: int) -> dict[str, float]:
    """Make the calls in turns, and return the median of each in ms."""
    times_ms: dict[str, list[float]] = {name: [] for name in calls}
    for name, call in [*calls.items()] * samples:
        time.sleep(PAUSE_S * uniform(0.7, 1.3))
        began_s = time.monotonic()
        call(requests.member(randrange(players)))
        times_ms[name].append(1_000 * (time.monotonic() - began_s))
    return {name: median(own) for name, own in times_ms.items()}
