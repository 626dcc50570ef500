"""A barrier for rings of agent processes: all writes replicated, projected and flushed."""

from __future__ import annotations

import aiohttp

from cluster.local_ring.convergence import pending_work
from cluster.local_ring.ring import LocalRing
from tests.waiting import eventually

POLL_S = 0.05


async def settled(ring: LocalRing, *names: str, flushed: bool = False) -> None:
    """Wait until these agents (default: all running) have each other's writes, in Redis too.

    The agents must be able to reach each other, and clients must have stopped writing. With
    `flushed`, also wait until the writes are in the SQLite tables, which takes up to 2 s.

    Timer-driven results are not covered: alarms, final standings, retention, computed windows
    and cached top-N pages. Wait for those with `eventually`, on the agent that the test reads.
    """
    async with aiohttp.ClientSession(raise_for_status=True) as session:
        await eventually(
            lambda: pending_work(ring, session, *names, flushed=flushed), equals=[], poll_s=POLL_S
        )
