"""The loops of an agent or a reader end, even if one of them loses its cancellation."""

import asyncio
from contextlib import suppress
from functools import partial

import pytest

from agent.errors import StoreError
from agent.host.stopping import REPEAT_S, run_loops

pytestmark = pytest.mark.virtual_time


class LosingLoop:
    """Handles the error of a call that fails just as the loop is cancelled."""

    def __init__(self, losses=1):
        self.losses, self.lost, self.has_ended = losses, 0, False

    async def call(self):
        try:
            await asyncio.Future()
        except asyncio.CancelledError:
            if self.lost == self.losses:
                raise
            self.lost += 1
            raise ConnectionResetError from None

    async def run(self):
        try:
            while True:
                with suppress(ConnectionResetError):
                    await asyncio.gather(self.call())
        finally:
            self.has_ended = True


async def in_group(loop):
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(loop())


async def stop_after_a_second(main):
    task = asyncio.create_task(main)
    await asyncio.sleep(1)
    task.cancel()
    await asyncio.wait([task], timeout=10 * REPEAT_S)
    return task


@pytest.mark.parametrize("losses", [0, 1, 3])
@pytest.mark.parametrize("is_nested", [False, True])
async def test_a_loop_that_loses_cancellations_ends(losses, is_nested):
    loop = LosingLoop(losses)
    task = await stop_after_a_second(
        run_loops([partial(in_group, loop.run) if is_nested else loop.run])
    )
    assert task.cancelled()
    assert (loop.lost, loop.has_ended) == (losses, True)


async def test_a_failure_ends_a_loop_that_loses_its_cancellation():
    async def fail():
        await asyncio.sleep(1)
        raise StoreError("corrupt")

    loop = LosingLoop()
    task = asyncio.create_task(run_loops([loop.run, fail]))
    await asyncio.wait([task], timeout=10 * REPEAT_S)
    assert [type(error) for error in task.exception().exceptions] == [StoreError]
    assert (loop.lost, loop.has_ended) == (1, True)


async def test_clean_ups_and_other_tasks_are_not_interrupted():
    finished = []

    async def work(name, seconds):
        await asyncio.sleep(seconds)
        finished.append(name)

    async def tidy_loop():
        try:
            await asyncio.Future()
        finally:
            await work("loop", REPEAT_S / 2)

    async def main():
        try:
            await run_loops([tidy_loop, LosingLoop().run])
        finally:
            await work("last upload", 3 * REPEAT_S)

    request = asyncio.create_task(work("request", 2 * REPEAT_S))
    task = await stop_after_a_second(main())
    assert finished == ["loop", "request", "last upload"]
    assert task.cancelled()
    await request
