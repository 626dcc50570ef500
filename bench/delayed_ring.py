"""The regions of a benchmark, the delays between them, and agents of another version."""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
from contextlib import AsyncExitStack
from pathlib import Path

from bench.faulty_proxy import FaultyProxy
from cluster.local_ring.agent import LocalAgent
from cluster.local_ring.ring import LocalRing

REGIONS = ("eu", "us", "ap")
DELAYS_S = {("eu", "us"): 0.040, ("us", "ap"): 0.075, ("eu", "ap"): 0.120}  # one way


def delay_links(ring: LocalRing) -> None:
    """Apply DELAYS_S to the links between the ring's agents."""
    for pair, delay_s in DELAYS_S.items():
        for caller, callee in (pair, pair[::-1]):
            if caller in ring.agents and callee in ring.agents:
                proxy = ring[callee].proxy
                assert isinstance(proxy, FaultyProxy)
                proxy.delay(delay_s, ring[caller].source)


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
