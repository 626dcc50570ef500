"""Checks the continuous backups of a chaos run, after the ring has healed."""

from __future__ import annotations

import asyncio
import shutil
import sys
import time
from pathlib import Path

from agent.backups.bucket import Bucket
from agent.backups.catalog import ring_objects
from agent.backups.download import download_part
from agent.backups.restoring import choose_backup
from agent.errors import StoreError
from agent.store.backup_format import no_progress, unpack, verify
from agent.store.lists.folder import lists_folder
from cluster.local_ring.agent import LocalAgent
from cluster.local_ring.ring import LocalRing
from tests.chaos import disks
from tests.chaos.layout import Layout, region_of

UPLOAD_S = 2
CATCH_UP_S = 120.0  # includes a full copy, at the lowest priority


def new_store(folder: Path) -> Path:
    """Create the folder for the backups of a run."""
    (store := folder.absolute() / "backups").mkdir(parents=True)
    return store


def settings_for(store: Path) -> dict[str, object]:
    """The `[backup]` section. Short intervals let faults meet uploads and new chains."""
    return {
        "to": str(store),
        "continuous": True,
        "upload_every": f"{UPLOAD_S}s",
        "full_every": "2m",
    }


async def judge_backups(ring: LocalRing, layout: Layout, store: Path, scratch: Path) -> list[str]:
    """Wait until `latest` restores each agent's data, then verify every stored chain."""
    problems = []
    for name, agent in ring.agents.items():
        deadline_s = time.monotonic() + CATCH_UP_S
        while problem := await asyncio.to_thread(_difference, agent, layout, store, scratch):
            if time.monotonic() > deadline_s:
                problems.append(f"the latest backup of {name} is wrong: {problem}")
                break
            await asyncio.sleep(UPLOAD_S)
    command = await asyncio.create_subprocess_exec(
        *(sys.executable, "-m", "cluster.cli", "backups", "verify", store),
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
    )
    output, _ = await command.communicate()
    if command.returncode:
        failures = (line for line in output.decode().splitlines() if ": ok (" not in line)
        problems.append(f"the backups failed verification: {' '.join(failures)}")
    return problems


def _difference(agent: LocalAgent, layout: Layout, store: Path, scratch: Path) -> str:
    """Compare a restore with the cells and lists that did not change meanwhile; empty if equal."""
    before = disks.cells_of(agent)
    try:
        restored = _restore(agent, layout, store, scratch)
    except StoreError as error:
        return str(error)
    finally:
        shutil.rmtree(scratch, ignore_errors=True)
    after, keys = disks.cells_of(agent), before.keys() | restored.keys()
    wrong = [key for key in keys if before.get(key) == after.get(key) != restored.get(key)]
    if not wrong:
        return ""
    key = min(wrong)
    return f"{len(wrong):,} cells differ; {key} is {restored.get(key)}, not {after.get(key)}"


def _restore(agent: LocalAgent, layout: Layout, store: Path, scratch: Path) -> disks.Cells:
    bucket, ring = Bucket(str(store)), agent.settings["ring"]["name"]
    keys, region = ring_objects(bucket, ring), region_of(agent.name)
    latest = choose_backup(bucket, keys, ring, region, None, lambda _: None)
    databases = [scratch / each.relative_to(agent.data_dir) for each in agent.databases]
    for shard, database in zip(layout.shards_of(agent.name), databases, strict=True):
        file, lists = database.with_suffix(".backup"), lists_folder(database)
        lists.mkdir(parents=True, exist_ok=True)
        download_part(bucket, latest.parts[shard], file)
        unpack(file, verify(file)[0], database, no_progress, lists.joinpath)
    return disks.cells_in(databases, lists_folder(databases[0]))
