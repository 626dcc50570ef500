"""Latency of uncached pages of 100 with `compare`, against a certified list or yesterday.

The members of a page are scattered over the whole certified list, so most rows need another chunk.
"""

from __future__ import annotations

import time
from collections.abc import AsyncIterator
from itertools import product
from random import Random

from agent.entry import rfc3339
from bench import finals, requests, workload
from bench.figures import Aim, Figure
from bench.finals import BOARD, HOUR_MS, POLL_S, SHARDS, WINDOW, start_closing
from bench.load import Clients, Load, LoadError
from bench.rig import Rig
from bench.workload import AGENT, call, poll
from cluster.local_ring.agent import LocalAgent

ROUNDS, PAGE_ROWS, ACTIVE_MEMBERS = 3, 100, 100_000
BATCH_ENTRIES, ROUND_S_MAX = 5_000, 60.0
PAGE = f"/v1/boards/{BOARD}/entries?limit={PAGE_ROWS}"
COMPARED = f"{PAGE}&compare={WINDOW}"


async def rank_change(rig: Rig) -> AsyncIterator[Figure]:
    """Pages compared with a certified window."""
    rows = rig.scale.population
    active = Random(1).sample(range(rows), min(ACTIVE_MEMBERS, rows))
    for shards in (1, SHARDS):
        async with rig.part(str(shards)) as part:
            agent = await _certified(part, shards, rows)
            await _play(agent, active)
            yield await _latency(agent, COMPARED, f"{rows:,} rows")


async def yesterday(rig: Rig) -> AsyncIterator[Figure]:
    """Pages compared with yesterday, in a window with many ties, and the time to copy it."""
    members = rig.scale.population
    for shards in (1, SHARDS):
        async with rig.part(str(shards)) as part:
            ring = await finals.filled(part, {"rule": "sum"}, ["all"], members, shards=shards)
            agent, board = ring[AGENT], f"{ring[AGENT].url}/v1/boards/{BOARD}"
            await ring.start(AGENT, workload.START_S)
            await workload.drain(agent, board=BOARD)
            await call(board, "PATCH", {"windows": [{"name": "all", "keep_yesterday": True}]})
            began_s, path = time.monotonic(), f"{PAGE}&compare=yesterday"
            await poll(agent.url + path, lambda page: "taken_at" in page["compared"], POLL_S)
            name = f"time to copy {members:,} members, shards: {shards}"
            yield Figure(name, "s", (time.monotonic() - began_s,))
            yield await _latency(agent, path, f"yesterday's {members:,} members")


async def _latency(agent: LocalAgent, compared: str, subject: str) -> Figure:
    """Each round reads new pages, one at a time: without `compare`, with it, and with it again."""
    cursors, p99s_ms = await _cursors(agent), []
    port = agent.port + agent.shards - 1  # with several shards, not shard 0
    with Clients() as clients:
        for number, path in product(range(ROUNDS), (PAGE, compared, compared)):
            load = Load(_pages, (path, cursors[number::ROUNDS]), 1, again=False)
            p99s_ms.append((await clients.drive(load.at(port, ROUND_S_MAX))).p99_ms)
    plain, first, repeated = (tuple(p99s_ms[at::3]) for at in range(3))
    name = f"p99 of a page compared with {subject}, shards: {agent.shards}"
    others = {"repeated": repeated, "without compare": plain}
    return Figure(name, "ms", first, Aim(30, at_least=False), others)


async def _cursors(agent: LocalAgent) -> list[str]:
    cursors, page = list[str](), await call(agent.url + PAGE)
    while page["next"] and len(cursors) * PAGE_ROWS < ACTIVE_MEMBERS:
        cursors.append(page["next"])
        page = await call(f"{agent.url}{PAGE}&cursor={page['next']}")
    if len(cursors) < ROUNDS:
        raise LoadError(f"--players must be more than {ROUNDS * PAGE_ROWS}")
    return cursors


def _pages(path: str, cursors: list[str]) -> list[bytes]:
    return [requests.http("GET", f"{path}&cursor={cursor}") for cursor in cursors]


async def _certified(rig: Rig, shards: int, rows: int) -> LocalAgent:
    """Start an agent with a certified season and an open one, and wait until it is idle."""
    now_ms = requests.now_ms()
    start, middle, end = (rfc3339(now_ms + hours * HOUR_MS) for hours in (-2, -1, 24))
    windows = [
        {"name": "season:1", "start": middle, "end": end},
        {"name": WINDOW, "start": start, "end": middle, "grace": "0s"},
    ]
    definition = {"rule": "sum", "windows": windows}
    ring = await finals.filled(rig, definition, [WINDOW], rows, shards=shards)
    agent = ring[AGENT]
    await start_closing(ring)
    await finals.until_certified(agent, BOARD)
    await call(f"{agent.url}{PAGE}&window={WINDOW}")  # waits for the window's rebuild
    return agent


async def _play(agent: LocalAgent, numbers: list[int]) -> None:
    entries = [{"member": requests.member(each), "add": at} for at, each in enumerate(numbers, 1)]
    await workload.write_all(agent, BOARD, entries, BATCH_ENTRIES)
    await workload.drain(agent, board=BOARD)
    page = await call(agent.url + COMPARED)
    if sum(bool(row.get("compared_rank")) for row in page["entries"]) != PAGE_ROWS:
        raise LoadError(f"a page lacks compared ranks: {page['compared']}")
