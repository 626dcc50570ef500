"""Tracks the shard addresses that do not respond, so that requests do not wait for them.

A timeout only raises a suspicion, because the call may have been slow for other reasons. The
address is skipped from the first failed probe until a probe gets a response.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

PAUSE_S = 0.1  # the minimum time between the starts of two probes


class SilentShards:
    """Supports `url in silent`. Addresses are marked only while `run` is running.

    Args:
        responds: probes a URL, within a timeout.
    """

    def __init__(self, responds: Callable[[str], Awaitable[bool]]) -> None:
        self._responds = responds
        self._unresponsive: set[str] = set()
        self._suspects: set[str] = set()
        self._unprobed: asyncio.Queue[str] = asyncio.Queue()

    def __contains__(self, url: object) -> bool:
        return url in self._unresponsive

    def suspect(self, url: str) -> None:
        """Schedule a probe of an address, unless one is pending."""
        if url not in self._suspects:
            self._suspects.add(url)
            self._unprobed.put_nowait(url)

    async def run(self) -> None:
        """Probe the suspected addresses until cancelled."""
        async with asyncio.TaskGroup() as probes:
            while True:
                probes.create_task(self._probe(await self._unprobed.get()))

    async def _probe(self, url: str) -> None:
        clock = asyncio.get_running_loop().time
        next_s = clock() + PAUSE_S
        while not await self._responds(url):
            self._unresponsive.add(url)
            await asyncio.sleep(next_s - clock())
            next_s = clock() + PAUSE_S
        self._unresponsive.discard(url)
        self._suspects.discard(url)
