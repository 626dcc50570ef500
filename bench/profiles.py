"""Page throughput with profiles, as a ratio to the same pages without them."""

from __future__ import annotations

from collections.abc import AsyncIterator
from random import Random

from bench import requests, workload
from bench.figures import Aim, Figure
from bench.load import Load
from bench.reads import BATCH, BOARD, CONNECTIONS, ROUNDS, WARM_UP_S, filled_region
from bench.rig import Rig
from cluster.local_ring.agent import LocalAgent

LIMITS = (10, 100)
OFFSET_MAX = 10_000


def pages(limit: int, offset_max: int, query: str) -> list[bytes]:
    """Requests for pages at random offsets, which the agent does not cache."""
    offsets = Random(1).choices(range(1, offset_max), k=5_000)
    path = f"/v1/boards/{BOARD}/entries?limit={limit}{query}"
    return [requests.http("GET", f"{path}&offset={at}") for at in offsets]


async def profiles(rig: Rig) -> AsyncIterator[Figure]:
    """Measure both in alternating rounds. Every member has a name and an avatar URL."""
    offset_max = min(OFFSET_MAX, rig.scale.population - max(LIMITS))
    clients, agent = rig.clients(), await filled_region(rig, rig.scale.population, 1)
    await name_all(agent, rig.scale.population)
    await workload.drain(agent, board=BOARD)
    for limit in LIMITS:
        rates: dict[str, list[float]] = {"": [], "&profiles=true": []}
        for seconds in (WARM_UP_S, *[rig.scale.seconds / 2] * ROUNDS):
            for query, rounds in rates.items():
                load = Load(pages, (limit, offset_max, query), CONNECTIONS)
                rounds.append((await clients.drive(load.at(agent.port, seconds))).per_s)
        plain, named = (tuple(rounds[1:]) for rounds in rates.values())
        name = f"pages of {limit} with profiles"
        yield Figure(name, "pages/s", named, Aim(0.7), {"without": plain}, "without")


def profile_of(number: int) -> dict[str, object]:
    """A member's name and avatar URL."""
    avatar = f"https://example.com/avatars/{number}.png"
    return {"name": f"Player {number}", "data": {"avatar": avatar}}


async def name_all(agent: LocalAgent, members: int) -> None:
    """Give every member a profile."""
    for first in range(0, members, BATCH):
        numbers = range(first, min(first + BATCH, members))
        rows = [{"member": requests.member(number), **profile_of(number)} for number in numbers]
        await workload.call(f"{agent.url}/v1/profiles", "POST", {"profiles": rows})
