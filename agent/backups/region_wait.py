"""Delays a backup briefly, so that it has the other regions' writes up to its time."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable

from agent.store.backup_format import AsOf
from agent.store.commit_queue import CommitQueue

REGIONS_POLL_S = 0.05


async def wait_for_regions(
    queue: CommitQueue, now_ms: Callable[[], int], until_ms: int, wait_s: float
) -> AsOf:
    """Wait up to `wait_s` for every region's writes up to `until_ms`; returns what is there."""
    deadline_s = time.monotonic() + wait_s
    while True:
        as_of = queue.state.as_of(now_ms())
        if all((ms or 0) >= until_ms for ms in as_of.values()) or time.monotonic() >= deadline_s:
            return as_of
        await asyncio.sleep(REGIONS_POLL_S)
