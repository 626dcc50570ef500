"""The cost of a league: write throughput, and seating a new window's early players."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Iterator
from functools import partial
from pathlib import Path
from typing import Any

from agent.crdt import group
from agent.crdt.cell import Row, row_of
from agent.crdt.slot import Kind, slot_of_name
from agent.entry import rfc3339
from bench import finals, requests, workload
from bench.background import MixLoad
from bench.figures import Aim, Figure
from bench.groups import FILL_BATCH, PLAIN, Variant, write_rates
from bench.load import LoadError
from bench.rig import Rig
from bench.scale import FULL
from bench.workload import AGENT, BOARD, SEASON, call, rank_lag_s
from cluster.local_ring.agent import LocalAgent

SIZE, DAY_MS = 30, 86_400_000
LEAGUE = {
    "name": "league",
    "size": SIZE,
    "min_score": 1,
    "tiers": [
        {"name": "bronze", "promote": 10},
        {"name": "silver", "promote": 7, "relegate": 5},
        {"name": "gold", "relegate": 5},
    ],
}
EARLY_EVERY = 10  # one player in so many plays before the previous window is certified
MIX_S_MIN = 5.0
POLL_S = 0.25


async def leagues(rig: Rig) -> AsyncIterator[Figure]:
    """Measure writes against a board without groups, then the change of windows."""
    for scenario in (_writes, _seating):
        async with rig.part(scenario.__name__) as part:
            figures = await scenario(part)
        for figure in figures:
            yield figure


def _weekly(name: str, days_ago: int, **options: str) -> dict[str, Any]:
    start = rfc3339(time.time_ns() // 10**9 * 1000 - days_ago * DAY_MS)
    return {"rule": "sum", "windows": [{"name": name, "start": start, "every": "7d", **options}]}


async def _enter(agent: LocalAgent, board: str, numbers: range) -> float:
    """Give these players a score; returns the seconds that took."""
    began_s = time.monotonic()
    entries = ({"member": requests.member(n), "add": 1 + n % 9_973} for n in numbers)
    await workload.write_all(agent, board, entries, FILL_BATCH)
    return time.monotonic() - began_s


async def _writes(rig: Rig) -> list[Figure]:
    members, clients = rig.scale.population, rig.clients()
    agents, first = dict[str, LocalAgent](), dict[str, tuple[float, ...]]()
    for name, groups in ((PLAIN, []), ("league", [LEAGUE])):
        definition = _weekly(SEASON["name"], 1) | {"groups": groups}
        ring = await workload.start_ring(rig.at(str(len(groups))), (AGENT,), definition)
        agent = agents[name] = ring[AGENT]
        seconds = await _enter(agent, BOARD, range(members)) + await rank_lag_s(agent)
        first[name] = (members / seconds,)
        await workload.flushed(agent)
    writers = {name: (agent, Variant([])) for name, agent in agents.items()}
    rates = await write_rates(clients, writers, rig.scale)
    league, plain = tuple(rates["league"]), {PLAIN: tuple(rates[PLAIN])}
    return [
        Figure(
            f"batched results, league of {members:,}", "results/s", league, Aim(0.6), plain, PLAIN
        ),
        Figure("first entries, which take seats", "entries/s", first.pop("league"), beside=first),
    ]


def _played_rows(window: str, members: int, database: Path, owns: workload.Owns) -> Iterator[Row]:
    """Yield a score and a seat for each member in a window."""
    slot = slot_of_name(Kind.SEAT, "league")
    for number, row in enumerate(finals.score_rows([window], members, database, owns)):
        division = group.division_name(b"bronze", row.inc, 1 + number // SIZE)
        yield row
        yield row_of((*row[:2], slot, *group.seat(division, row.minor), row.inc, row.seq))


async def _seating(rig: Rig) -> list[Figure]:
    members, players = rig.scale.population, min(rig.scale.mix_population, FULL.mix_population)
    early = range(0, members, EARLY_EVERY)
    ring = await workload.start_ring(rig)
    agent = ring[AGENT]
    url, previous = f"{agent.url}/v1/boards/{finals.BOARD}", "previous:season:week"
    definition = _weekly("season:week", 8, grace="0s", keep="1s") | {"groups": [LEAGUE]}
    await call(url, "PUT", definition | {"groups": []})
    await _enter(agent, finals.BOARD, early)
    await workload.populate(ring, players, players)
    await workload.fill_shards(ring, AGENT, partial(_played_rows, previous, members))
    await ring.start(AGENT, workload.START_S)
    await call(url, "PUT", definition)  # only now, so that the early players wait
    await workload.drain(agent)

    async def seated() -> int:
        total, query = 0, ""
        while True:
            page = await call(f"{url}/groups/league?limit=1000{query}")
            total += sum(each["size"] for each in page["groups"])
            if page["next"] is None:
                return int(total)
            query = f"&cursor={page['next']}"

    if await seated():
        raise LoadError("players were seated before the previous window was certified")
    await ring.stop(AGENT)
    await finals.start_closing(ring)
    await finals.until_certified(agent, finals.BOARD)
    certified_s = time.monotonic()
    load = MixLoad(agent, players, rig.scale.rate or finals.RESULTS_PER_S)

    async def all_seated() -> float:
        while await seated() < len(early):  # noqa: ASYNC110 -- another process
            await asyncio.sleep(max(POLL_S, members / 500_000))
        return time.monotonic() - certified_s

    async with asyncio.timeout(workload.START_S), asyncio.TaskGroup() as tasks:
        seating = tasks.create_task(all_seated())
        async with load.running():
            with load.intervals.timing("game mix during seating"):
                await asyncio.gather(seating, asyncio.sleep(MIX_S_MIN))
    name = (
        f"from the certification of {members:,} rows until {len(early):,} early players are seated"
    )
    return [Figure(name, "s", (seating.result(),)), *load.figures]
