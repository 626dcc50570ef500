"""One shard's players in three regions, kept as the data folders of a ring without shards.

FOLDER/REGION is an agent's data folder after a clean stop. Valkey is not kept, because an agent
that starts on a copy refills it anyway.

The windows have the sizes of a day, a week and a season, but fixed bounds, so the data never
expires. It has no idempotency keys for the same reason.
"""

from __future__ import annotations

import asyncio
import shutil
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

from agent.boards.windows.routing import WindowRouting
from agent.config import RepairSection
from agent.crdt.cell import Row, row_of
from agent.crdt.slot import Kind, slot_of_replica
from bench import requests, workload
from bench.delayed_ring import REGIONS
from bench.design_load.kept import kept
from bench.filling import state_in
from bench.rig import Rig
from cluster.local_ring.ring import LocalRing

FORMAT = 1  # part of the folder's name; increase it when the data changes
MEMBERS_PER_PLAYER = {"season:1": 4, "season:2": 2, "season:3": 1}  # by window
DEFINITION = {
    **workload.DEFINITION,
    "windows": [{**workload.SEASON, "name": name} for name in MEMBERS_PER_PLAYER],
}
SETTINGS: dict[str, dict[str, object]] = {
    "ring": {"shards": 1, "confirm_s": 0.1},  # agents that start together confirm nothing
    "redis": {"details": True},
    # The daily recount first runs ten minutes after a start, which may fall into a round.
    "repair": {"fast_cells_per_s": RepairSection().cells_per_s},
}


async def kept_shard(data_dir: Path, players: int) -> Path:
    """Return the folder of a shard with this many daily players, which is built on first use."""
    return await kept(data_dir / f"shard-{players}-v{FORMAT}", partial(_build, players))


async def _build(players: int, folder: Path) -> None:
    async with Rig(folder / "work") as rig:
        ring = await workload.start_ring(rig, REGIONS, DEFINITION, SETTINGS)
        agents, at_ms = [*ring.agents.values()], time.time_ns() // 1_000_000
        await asyncio.gather(*map(ring.stop, REGIONS))
        for home, agent in enumerate(agents):
            rows = partial(shard_rows, players, home, len(agents), at_ms)
            await workload.fill_shards(ring, agent.name, rows)
        await asyncio.gather(*(ring.start(name, workload.START_S) for name in REGIONS))
        await workload.drain(*agents)
        await asyncio.gather(*map(workload.flushed, agents))
        await asyncio.gather(*map(ring.stop, REGIONS))
        for agent in agents:
            agent.data_dir.rename(folder / agent.name)
    shutil.rmtree(rig.folder)


def shard_rows(
    players: int, home: int, regions: int, at_ms: int, database: Path, _: workload.Owns
) -> Iterator[Row]:
    """Member n has its scores in region n % `regions`. The first `players` are in all windows."""
    state = state_in(database)
    counted = state.catalog.board(workload.BOARD).counted
    slot = slot_of_replica(Kind.UP, state.inc)
    for route in WindowRouting(counted, state.marks, state.agent, at_ms).at(at_ms).open:
        for number in range(home, MEMBERS_PER_PLAYER[route.window] * players, regions):
            name, score = requests.member(number).encode(), workload.first_score(number)
            yield row_of((route.space, name, slot, score, at_ms, b"", state.inc, state.seq + 1))


async def start_shard(rig: Rig, source: Path) -> LocalRing:
    """Start the three regions on a copy of a kept shard, and wait until they have converged."""
    ring = LocalRing((), folder=rig.folder / "ring", settings=SETTINGS)
    for name in REGIONS:
        valkey = await rig.valkey(name)
        ring.use_redis(name, valkey.url)
    await workload.enter_ring(rig, ring)
    for name in REGIONS:
        agent = await ring.add(name, start=False)
        await asyncio.to_thread(shutil.copytree, source / name, agent.data_dir)
    await asyncio.gather(*(ring.start(name, workload.START_S) for name in REGIONS))
    await workload.drain(*ring.agents.values())
    for agent in ring.agents.values():
        await workload.poll(f"{agent.url}/v1/ring", _has_read_logs)
    return ring


def _has_read_logs(status: dict[str, Any]) -> bool:
    """Whether an agent has read the others' logs, which are new after a start from a copy."""
    return all(each["contact"]["rows_left"] == 0 for each in status["members"] if each["contact"])
