"""Measures a scheduled backup into a folder while the game's mix runs, and a restore from it."""

from __future__ import annotations

import shutil
import time
from collections.abc import AsyncIterator
from math import isfinite
from pathlib import Path

from redis.asyncio import Redis

from agent.backups.bucket import Bucket
from agent.backups.catalog import complete_backups
from agent.store.backup import SCHEDULED_FOLDER
from bench import workload
from bench.background import RESULTS_PER_S, MixLoad
from bench.commands import start_restore
from bench.delayed_ring import REGIONS
from bench.figures import Figure
from bench.load import LoadError
from bench.rig import Rig
from bench.systems import KEYS_MAX
from bench.workload import MIB, START_S
from cluster.local_ring.ring import LocalRing

BASELINE = "without a backup"


async def backups(rig: Rig) -> AsyncIterator[Figure]:
    """Measure the time and size of a backup, the latency during it, and the time of a restore."""
    name, players, store = REGIONS[0], rig.scale.population, rig.folder / "store"
    ring = await workload.start_ring(rig, (name,))
    agent = ring[name]
    # A file in place of the folder makes the attempts fail until the mix is running.
    store.touch()
    ring.change(name, "backup", "to", str(store))
    ring.change(name, "backup", "every", "1d")
    await workload.populate(ring, players, min(players, KEYS_MAX))
    scratch = agent.databases[0].with_name(SCHEDULED_FOLDER)
    load = MixLoad(agent, players, rig.scale.rate or RESULTS_PER_S)

    async def has_begun() -> bool:
        return scratch.exists() or await has_finished()

    async def has_finished() -> bool:
        return isfinite(await workload.metric(agent, "tallyring_backup_age_seconds"))

    await workload.flushed(agent)
    async with load.running():
        # The baseline includes a flush, because a backup may overlap one.
        with load.intervals.timing(BASELINE):
            await load.until(BASELINE, load.is_flushing)
            await load.until(BASELINE, load.has_flushed)
            store.unlink()
            await load.until(BASELINE, has_begun)
        await load.until("backup", has_finished)
    for figure in load.figures:
        yield figure
    objects = Bucket(str(store)).objects()
    size = sum(objects[part.data_key].size_bytes for part in complete_backups(objects)[-1].parts)
    note = f"of databases of {sum(each.stat().st_size for each in agent.databases) / MIB:,.0f} MiB"
    yield Figure("backup, size", "MiB", (size / MIB,), note=note)
    async for figure in _restore(ring, name, store):
        yield figure


async def _restore(ring: LocalRing, name: str, store: Path) -> AsyncIterator[Figure]:
    """Restore after the loss of the data directory and of Redis."""
    agent = ring[name]
    ring.kill(name)
    shutil.rmtree(agent.data_dir)
    async with Redis.from_url(agent.redis_url) as redis:
        await redis.flushall()
    began_s = time.monotonic()
    command = await start_restore(store, agent.config)
    if await command.wait():
        raise LoadError("the restore failed")
    yield Figure("restore, duration", "s", (time.monotonic() - began_s,))
    await ring.start(name, START_S)
    yield Figure("restore, until ranks are served", "s", (time.monotonic() - began_s,))
