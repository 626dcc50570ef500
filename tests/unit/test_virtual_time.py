"""The virtual clock skips waits, and never runs ahead of a thread that has work."""

import asyncio
import time

import aiohttp
import pytest

from agent.scheduling.job import run_job
from tests.integration.fixtures.scripted_region import scripted_region
from tests.virtual_time import Gate, sampling

pytestmark = pytest.mark.virtual_time

DAY_S = 86_400


async def test_clocks_jump_to_the_next_timer():
    monotonic_s, wall_ns = time.monotonic(), time.time_ns()
    await asyncio.sleep(DAY_S)
    assert round(time.monotonic() - monotonic_s) == DAY_S
    assert round((time.time_ns() - wall_ns) / 1e9) == DAY_S


async def test_real_time_does_not_expire_idle_connections():
    connector = aiohttp.TCPConnector(keepalive_timeout=0.01)
    async with scripted_region() as region, aiohttp.ClientSession(connector=connector) as session:
        for _ in range(2):
            async with session.get(region.url) as response:
                await response.read()
            await asyncio.to_thread(time.sleep, 0.05)
    assert region.connections == 1


async def test_slow_thread_causes_no_timeout():
    async with asyncio.timeout(0.01) as deadline:
        await asyncio.to_thread(time.sleep, 0.1)
    assert not deadline.expired()


async def test_clock_runs_while_a_thread_waits_at_a_gate():
    gate = Gate()
    asyncio.get_running_loop().call_later(DAY_S, gate.set)
    assert await asyncio.to_thread(gate.wait)


async def test_sampling_observes_a_state_of_one_iteration_and_lets_the_clock_jump():
    state = "before"
    with sampling(lambda: state) as samples:
        await asyncio.sleep(DAY_S)
        state = "brief"
        await asyncio.sleep(0)
        state = "after"
        await asyncio.sleep(DAY_S)
    assert [*dict.fromkeys(samples)] == ["before", "brief", "after"]


async def test_clock_runs_while_a_job_waits_for_the_loop():
    assert await run_job(lambda job: job.wait(lambda: asyncio.sleep(DAY_S, "woken"))) == "woken"
