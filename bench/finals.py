"""Measures certification on four shards, and lookups in the list that it makes.

CPU time and memory are measured without other load, in a window that has left Redis. The game's
mix would add its own CPU time, so it has a separate run.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Iterator
from functools import partial
from operator import itemgetter
from pathlib import Path
from typing import NamedTuple

from agent.crdt.cell import Row, row_of
from agent.crdt.slot import Kind, slot_of_replica
from agent.entry import rfc3339
from bench import requests, workload
from bench.background import MixLoad
from bench.figures import Aim, Figure
from bench.filling import state_in
from bench.load import Clients, Load, LoadError
from bench.rig import Rig
from bench.scale import Scale
from bench.usage import resident_bytes_of, tree_cpu_s
from bench.workload import AGENT, MIB, call, first_score
from cluster.local_ring.agent import LocalAgent
from cluster.local_ring.ring import LocalRing

BOARD, WINDOW = "cup", "season:0"
SHARDS = 4
HOUR_MS = 3_600_000
POLL_S = 0.25
BASELINE_S = 20.0
RESULTS_PER_S = 50  # of the mix; at 100, four shards on two cores are at its limits already
ROUNDS = 3
RANK = f"/v1/boards/{BOARD}/entries/{{}}?window={WINDOW}"
LOOKUP = f"/v1/boards/{BOARD}/windows/{WINDOW}/final/{{}}"


class _Certification(NamedTuple):
    """What all processes of an agent needed from their start until they served a list."""

    cpu_s: float
    peak_bytes: int
    seconds: float


async def finals(rig: Rig) -> AsyncIterator[Figure]:
    """Measure the cost of a row, the game's latency meanwhile, and the cost of a lookup."""
    rows, few = rig.scale.final_rows, rig.scale.final_rows // 10
    small, large = [await _certify(rig, each) for each in (few, rows)]
    name, other = f"certification of {rows:,} rows", f"{few:,} rows"
    yield Figure(
        f"{name}, CPU per row",
        "µs",
        (large.cpu_s * 1e6 / rows,),
        Aim(60, at_least=False),
        {other: (small.cpu_s * 1e6 / few,)},
        note=f"all processes of {SHARDS} shards, including their start",
    )
    yield Figure(
        f"{name}, peak memory",
        "MiB",
        (large.peak_bytes / MIB,),
        Aim(1.5, at_least=False),
        {other: (small.peak_bytes / MIB,)},
        other,
    )
    yield Figure(f"{name}, duration", "s", (large.seconds,), beside={other: (small.seconds,)})
    load = await _certify_under_mix(rig.at("mix"))
    for figure in load.figures:
        yield figure
    for connections in (1, 64):
        yield await _lookup_cost(load.agent, load.players, connections, rig.scale)


def score_rows(
    windows: list[str], members: int, database: Path, owns: workload.Owns
) -> Iterator[Row]:
    """Yield a score for each member in some windows of `BOARD`. Many of them are tied."""
    state = state_in(database)
    board, slot = state.catalog.board(BOARD), slot_of_replica(Kind.UP, state.inc)
    for window in windows:
        place = board.place(board.resolve(window, requests.now_ms()))
        for number in range(members):
            if owns(name := requests.member(number).encode()):
                score, at_ms = first_score(number), place.window.start_ms + number % HOUR_MS
                yield row_of((place.space, name, slot, score, at_ms, b"", state.inc, state.seq + 1))


async def start_closing(ring: LocalRing) -> None:
    """Start the agent without the ten minutes in which it would close no window."""
    ring.change(AGENT, "keeping", "clock_settle_s", 1.0)
    await ring.start(AGENT, workload.START_S)


async def until_certified(agent: LocalAgent, board: str) -> None:
    """Wait for a board's first final standings."""
    url = f"{agent.url}/v1/finals?board={board}"
    await workload.poll(url, itemgetter("finals"), POLL_S, 2 * workload.START_S)


def definition_of(end_ms: int, **options: str) -> dict[str, object]:
    """A board whose only window has lasted an hour."""
    bounds = {"start": rfc3339(end_ms - HOUR_MS), "end": rfc3339(end_ms)}
    return {"rule": "sum", "windows": [{"name": WINDOW, **bounds, **options}]}


async def filled(
    rig: Rig, definition: object, windows: list[str], rows: int, *, shards: int, players: int = 0
) -> LocalRing:
    """Return a stopped agent with scores in these windows of `BOARD`, and the game's players."""
    ring = await workload.start_ring(rig, shards=shards)
    await workload.define(ring[AGENT], BOARD, definition)
    if players:
        await workload.populate(ring, players, players)
    await workload.fill_shards(ring, AGENT, partial(score_rows, windows, rows))
    return ring


async def _is_certified(agent: LocalAgent, rows: int) -> bool:
    items = (await call(f"{agent.url}/v1/finals?board={BOARD}"))["finals"]
    if items and items[0]["members"] != rows:
        raise LoadError(f"{items[0]['members']:,} rows were certified instead of {rows:,}")
    return bool(items)


async def _certify(rig: Rig, rows: int) -> _Certification:
    definition = definition_of(time.time_ns() // 1_000_000 - HOUR_MS, grace="0s", keep="1s")
    async with rig.part(str(rows)) as part:
        ring = await filled(part, definition, [WINDOW], rows, shards=SHARDS)
        began_s = time.monotonic()
        await start_closing(ring)
        pid = workload.pid_of(ring[AGENT])
        peak_bytes = resident_bytes_of(pid)
        async with asyncio.timeout(2 * workload.START_S):
            while not await _is_certified(ring[AGENT], rows):
                peak_bytes = max(peak_bytes, resident_bytes_of(pid))
                await asyncio.sleep(POLL_S)
        return _Certification(tree_cpu_s(pid), peak_bytes, time.monotonic() - began_s)


async def _certify_under_mix(rig: Rig) -> MixLoad:
    end_ms, players = time.time_ns() // 1_000_000 - HOUR_MS, rig.scale.mix_population
    definition = definition_of(end_ms, grace="1d")
    ring = await filled(rig, definition, [WINDOW], players, shards=SHARDS, players=players)
    await start_closing(ring)
    load = MixLoad(ring[AGENT], players, rig.scale.rate or RESULTS_PER_S)
    await workload.drain(load.agent)
    await call(load.agent.url + RANK.format(requests.member(0)))  # waits for the window's rebuild
    async with load.running():
        with load.intervals.timing("before certification"):
            await asyncio.sleep(BASELINE_S)
        await workload.define(load.agent, BOARD, definition_of(end_ms, grace="0s"))
        await load.until("certification", partial(_is_certified, load.agent, players))
    return load


async def _lookup_cost(agent: LocalAgent, members: int, connections: int, scale: Scale) -> Figure:
    """Alternate between lookups and rank reads of the same members in the same window."""
    costs_us: dict[str, list[float]] = {LOOKUP: [], RANK: []}
    pid = workload.pid_of(agent)
    with Clients() as clients:
        for seed in range(ROUNDS):
            for path, values in costs_us.items():
                load = Load(requests.member_reads, (path, members, seed), connections)
                before_s = tree_cpu_s(pid)
                driven = await clients.drive(load.at(agent.port, scale.seconds))
                values.append((tree_cpu_s(pid) - before_s) * 1e6 / driven.requests)
    return Figure(
        f"CPU per certified lookup among {members:,}, {connections} at a time",
        "µs",
        tuple(costs_us[LOOKUP]),
        Aim(2, at_least=False),
        {"rank read": tuple(costs_us[RANK])},
        "rank read",
    )
