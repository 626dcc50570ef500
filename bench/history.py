"""Measures whether a split and an erasure take longer as lists of final standings accumulate.

An agent certifies past days, whose scores then expire. Its live scores are the same in both runs.
"""

from __future__ import annotations

import asyncio
import io
import time
from collections.abc import AsyncIterator
from contextlib import redirect_stdout
from datetime import UTC, datetime, timedelta
from functools import partial
from operator import itemgetter

from bench import workload
from bench.figures import Aim, Figure
from bench.finals import BOARD, score_rows, start_closing
from bench.rig import Rig
from bench.workload import AGENT, POLL_S, call
from cluster.commands.ring_split import split
from cluster.local_ring.agent import LocalAgent

LISTS = 100
ROUNDS = 5
DEFINITION = {"rule": "sum", "windows": [{"name": "day", "grace": "0s", "keep": "1s"}]}


async def history(rig: Rig) -> AsyncIterator[Figure]:
    """Compare an agent that has many lists with one that has a single list."""
    players = rig.scale.mix_population // 20
    few, many = [await _durations_s(rig, lists, players) for lists in (1, LISTS)]
    for name, values in many.items():
        yield Figure(
            f"{name}, with {LISTS} lists",
            "s",
            values,
            Aim(1.25, at_least=False),
            {"1 list": few[name]},
            "1 list",
            f"{players:,} players, and as many rows per list",
        )


async def _durations_s(rig: Rig, lists: int, players: int) -> dict[str, tuple[float, ...]]:
    now = datetime.now(UTC)
    days = [f"day:{now - timedelta(days=ago):%Y-%m-%d}" for ago in range(lists + 1, 1, -1)]
    async with rig.part(str(lists)) as part, asyncio.timeout(workload.START_S):
        ring = await workload.start_ring(part, shards=1)
        agent = ring[AGENT]
        await workload.define(agent, BOARD, DEFINITION)
        await workload.populate(ring, players, 0)
        await ring.stop(AGENT)
        cells = agent.cells
        await workload.fill_shards(ring, AGENT, partial(score_rows, days, players))
        await start_closing(ring)
        feed = f"{agent.url}/v1/finals?limit={lists}"
        # Each expired window leaves a few marks.
        while len((await call(feed))["finals"]) < lists or agent.cells > cells + 10 * lists + 100:  # noqa: ASYNC110 -- another process
            await asyncio.sleep(POLL_S)
        await _purge_s(agent, "first")  # it also frees the space of the expired scores
        purges_s = [await _purge_s(agent, f"unlisted-{number}") for number in range(ROUNDS)]
        await ring.stop(AGENT)
        ring.change(AGENT, "ring", "shards", 2)
        splits_s = [await asyncio.to_thread(_split_s, agent) for _ in range(ROUNDS)]
    return {"purge of a member in no list": tuple(purges_s), "split": tuple(splits_s)}


async def _purge_s(agent: LocalAgent, member: str) -> float:
    await workload.write(agent, {"member": member, "add": 1})
    url, began_s = f"{agent.url}/v1/members/{member}", time.monotonic()
    await call(url, "DELETE")
    await workload.poll(url, itemgetter("purged"))
    return time.monotonic() - began_s


def _split_s(agent: LocalAgent) -> float:
    """Time a dry run, which writes both shards and then deletes them."""
    began_s = time.monotonic()
    with redirect_stdout(io.StringIO()):
        split.main(["--config", str(agent.config), "--dry-run"], standalone_mode=False)
    return time.monotonic() - began_s
