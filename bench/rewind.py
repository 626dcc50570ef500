"""Measures `tallyring board rewind` after a bad entry for every member of a board."""

from __future__ import annotations

import time
from collections.abc import AsyncIterator
from pathlib import Path

import aiohttp

from bench.commands import measure
from bench.figures import Aim, Figure
from bench.load import LoadError
from bench.scale import Scale
from cluster.expected import BoardSpec
from cluster.local_ring.agent import LocalAgent
from cluster.local_ring.latency import until_included
from cluster.local_ring.ring import LocalRing

BOARD = BoardSpec("xp", "sum", ties="member")
BATCH = 2_000
GOOD, BAD = 42, 1_000_000


async def rewind(folder: Path, scale: Scale) -> AsyncIterator[Figure]:
    """Time the rewind, from unpacking both backups until Redis has every score."""
    members = scale.population
    async with LocalRing(("bench",), folder=folder / "ring") as ring:
        agent = ring["bench"]
        await ring.define([BOARD])
        line = ["board", "rewind", BOARD.name, "--url", agent.url]
        for option, amount in (("--from", GOOD), ("--to", BAD)):
            await _add_to_all(agent, members, amount)
            line += [option, str(folder / f"{amount}.backup")]
            await measure("backup", line[-1], "--config", str(agent.config))
        run = await measure(*line)
        seconds = run.seconds + await _projection_s(agent)
        top = (await measure("top", BOARD.name, "--url", agent.url)).output["entries"][0]
    if (run.output["windows"][0]["counts"]["rewound"], top["score"]) != (members, GOOD):
        raise LoadError(f"the rewind is incomplete: {run.output}")
    yield Figure(f"rewind of {members:,} members", "s", (seconds,))
    peak_mib = (run.peak_mib,)
    yield Figure("peak memory of the rewind command", "MiB", peak_mib, Aim(200, at_least=False))


async def _add_to_all(agent: LocalAgent, members: int, amount: int) -> None:
    url = f"{agent.url}/v1/boards/{BOARD.name}/entries"
    async with aiohttp.ClientSession(raise_for_status=True) as session:
        for first in range(0, members, BATCH):
            numbers = range(first, min(first + BATCH, members))
            entries = [{"member": f"p{number:010}", "add": amount} for number in numbers]
            async with session.post(url, json={"entries": entries}) as response:
                await response.read()
    await _projection_s(agent)


async def _projection_s(agent: LocalAgent) -> float:
    started = time.perf_counter()
    await until_included([agent], time.time_ns() // 1_000_000, BOARD.name)
    return time.perf_counter() - started
