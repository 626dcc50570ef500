"""A background loop repeats its turn, wakes early, and survives only the failures that it names."""

from __future__ import annotations

import asyncio

import pytest
import structlog

from agent.errors import StoreError
from agent.scheduling.background_loop import BackgroundLoop


class Turns:
    """Counts turns; each waits for ever for the next one, unless it fails."""

    def __init__(self, *failures: Exception | None) -> None:
        self.failures = list(failures)
        self.number = 0
        self.done = asyncio.Event()

    async def __call__(self) -> float | None:
        self.number += 1
        self.done.set()
        failure = self.failures.pop(0) if self.failures else None
        if failure is not None:
            raise failure
        return None

    async def next(self) -> None:
        """Wait for the next turn."""
        await self.done.wait()
        self.done.clear()


async def test_a_loop_that_waits_for_ever_is_woken() -> None:
    turns = Turns()
    loop = BackgroundLoop("test", turns, retry_s=3_600.0)
    async with asyncio.TaskGroup() as group:
        running = group.create_task(loop.run())
        await turns.next()
        loop.wake()
        await turns.next()
        running.cancel()
    assert turns.number == 2


async def test_a_named_failure_is_logged_once_and_its_turn_repeated() -> None:
    full = StoreError("the disk is full")
    turns = Turns(full, full, StoreError("the file is gone"))
    loop = BackgroundLoop("test", turns, retry_s=0.0)
    async with asyncio.TaskGroup() as group:
        with structlog.testing.capture_logs() as logs:
            running = group.create_task(loop.run())
            while turns.number < 4:
                await turns.next()
            running.cancel()
    assert [entry["error"] for entry in logs] == ["the disk is full", "the file is gone"]


async def test_any_other_failure_ends_the_loop() -> None:
    loop = BackgroundLoop("test", Turns(ValueError("a mistake")), retry_s=0.0)
    with pytest.raises(ValueError, match="a mistake"):
        await loop.run()
