"""Three regions on delayed links, each with its own Valkey, running any version of the agent."""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
import tarfile
from contextlib import AsyncExitStack
from dataclasses import dataclass
from io import BytesIO
from pathlib import Path

import aiohttp

from bench import workload
from bench.rig import Rig
from bench.usage import tree_cpu_s
from bench.workload import CHECKOUT
from cluster.local_ring.agent import LocalAgent
from cluster.local_ring.latency import PROBE_BOARD
from cluster.local_ring.rank_servers import Server
from cluster.local_ring.ring import LocalRing, RingError

REGIONS = ("eu", "us", "ap")
DELAYS_S = {("eu", "us"): 0.040, ("us", "ap"): 0.075, ("eu", "ap"): 0.120}  # one way


@dataclass(frozen=True, slots=True)
class Region:
    """An agent's process and its Valkey."""

    agent: LocalAgent
    process: asyncio.subprocess.Process
    valkey: Server

    @property
    def cpu_s(self) -> float:
        """The CPU time so far of the agent, its flush process and the Valkey."""
        return tree_cpu_s(self.process.pid, self.valkey.process.pid)


@dataclass(frozen=True, slots=True)
class DelayedRing:
    """The regions in the order of REGIONS, their links, and a session for clients."""

    links: LocalRing
    regions: list[Region]
    session: aiohttp.ClientSession


def extract_commit(commit: str, folder: Path) -> Path:
    """Extract the source of a commit from this checkout's history.

    Raises:
        RingError: Git or the commit is not available.
    """
    command = ["git", "-C", str(CHECKOUT), "archive", commit, "agent", "client", "cluster"]
    try:
        archive = subprocess.run(command, capture_output=True, check=True).stdout
    except (OSError, subprocess.CalledProcessError) as error:
        raise RingError(
            f"cannot read commit {commit} from Git; pass --compare-with CHECKOUT"
        ) from error
    with tarfile.open(fileobj=BytesIO(archive)) as files:
        files.extraction_filter = getattr(tarfile, "data_filter", None)
        files.extractall(folder / commit)  # noqa: S202 -- this project's own history
    return folder / commit


def delay_links(ring: LocalRing) -> None:
    """Apply DELAYS_S to the links between the ring's agents."""
    for pair, delay_s in DELAYS_S.items():
        for caller, callee in (pair, pair[::-1]):
            if caller in ring.agents and callee in ring.agents:
                ring[callee].proxies[0].delay(delay_s, ring[caller].source)


async def delayed_ring(rig: Rig, tree: Path) -> DelayedRing:
    """Start the agents of a source tree, and define the match board and the probe board."""
    links = LocalRing((), folder=rig.folder / "ring", links=True, settings={"ring": {"shards": 1}})
    await rig.enter_async_context(links)
    regions = [await _start_region(rig, links, name, tree) for name in REGIONS]
    delay_links(links)
    for region in regions:
        await workload.call(f"{region.agent.url}/readyz")
    await workload.define(regions[0].agent, workload.BOARD, workload.DEFINITION)
    await links.define([PROBE_BOARD])
    await workload.drain(*links.agents.values())
    return DelayedRing(links, regions, await rig.enter_async_context(aiohttp.ClientSession()))


async def _start_region(rig: Rig, links: LocalRing, name: str, tree: Path) -> Region:
    valkey = await rig.valkey(name)
    links.use_redis(name, valkey.url)
    agent = await links.add(name, start=False)
    return Region(agent, await start_agent_of(rig, tree, agent), valkey)


async def start_agent_of(
    stack: AsyncExitStack, tree: Path, agent: LocalAgent
) -> asyncio.subprocess.Process:
    """Start an agent from a source tree, without waiting for it."""
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-m", "agent", "--config", agent.config),
        cwd=tree,
        env={**os.environ, "PYTHONPATH": f"{tree}{os.pathsep}{tree / 'client'}"},
        stdout=stack.enter_context(agent.log.open("wb")),
        stderr=subprocess.STDOUT,
    )
    stack.push_async_callback(process.wait)
    stack.callback(process.kill)
    return process
