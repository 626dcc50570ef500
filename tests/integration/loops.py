"""Runs the background loops of an agent that a fixture has assembled."""

import asyncio
from contextlib import asynccontextmanager


@asynccontextmanager
async def running_loops(loops, stopped=()):
    """Run all loops until the end of the block, except those named in `stopped`."""
    assert loops.keys() >= set(stopped)
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(loop()) for name, loop in loops.items() if name not in stopped]
        yield
        for task in tasks:
            task.cancel()
