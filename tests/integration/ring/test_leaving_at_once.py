"""When agents or shards leave at the same time, one stays until another has everything."""

from __future__ import annotations

import asyncio
from functools import partial

import aiohttp

from agent.gossip.leaving import LINGER_S
from bench.usage import listener_of, suspended
from cluster.local_ring.ring import LocalRing
from tests.alarms import Alarms, alarms_at, following_advice
from tests.integration.fixtures.barrier import settled
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.local_ring_rig import (
    SETTINGS,
    SUM,
    add,
    all_met,
    define,
    scores,
    show,
)
from tests.waiting import eventually

EXIT_S = 20.0


async def test_of_agents_that_leave_together_the_last_ones_stay_until_another_is_there(
    session: aiohttp.ClientSession,
) -> None:
    """What they counted would be with nobody: no agent is the last one to go."""
    async with LocalRing(("a", "b"), links=True, settings=SETTINGS) as ring:
        await define(session, ring, SUM)
        await add(session, ring["a"], "m", 5)
        await show(session, ring, {"m": 5})
        await all_met(session, ring)
        ring.cut_off("a")  # neither hears of the other's leaving before its own has begun
        for name in "ab":
            await Cli(ring[name]).call("ring", "leave", "--wait", "0")
        ring.heal()

        both = [process for name in "ab" if (process := ring[name].process) is not None]

        async def alarms_of_both():
            """One may leave before it learns that the other is leaving, which then stays."""
            raised = Alarms(set(), [])
            for name in "ab":
                if alarms := await alarms_at(session, *ring[name].urls):
                    raised.names.update(alarms.names)
                    raised.messages.extend(alarms.messages)
            return raised

        async def waits_or_left(name: str) -> bool:
            alarms = await alarms_at(session, *ring[name].urls)
            return alarms is None or "last_to_leave" in alarms.names

        for name in "ab":
            await eventually(partial(waits_or_left, name))
        advice = "Start a new agent with this one in its ring.seeds"
        async with following_advice("last_to_leave", advice, alarms_of_both):
            assert None in [process.returncode for process in both]
            await ring.add("c")
        for process in both:
            assert await asyncio.to_thread(process.wait, EXIT_S) == 0
        for name in "ab":
            ring[name].process = None

        async def has_everything() -> bool:
            return await scores(session, ring["c"]) == {"m": 5}

        await eventually(has_everything)


async def test_an_agent_has_left_once_its_slowest_shard_has(
    session: aiohttp.ClientSession,
) -> None:
    """Shard 0 finishes first. It keeps the base port open, and the command waits for shard 1."""
    shards = {**SETTINGS, "ring": {**SETTINGS["ring"], "shards": 2}}
    async with LocalRing(("a", "b"), links=True, settings=shards) as ring:
        await define(session, ring, SUM)
        await all_met(session, ring)
        await settled(ring)
        a, b = ring["a"], ring["b"]
        for member in ("m0", "m1", "m2", "m3"):
            await add(session, a, member, 5)

        async def phase(shard):
            async with session.get(f"{a.url}/v1/ring?shard={shard}") as response:
                return ((await response.json())["leaving"] or {}).get("phase")

        async with asyncio.TaskGroup() as tasks:
            # Blocking its port would not isolate shard 1: peers fall back to the base port.
            with suspended(listener_of(b.process.pid, b.port + 1)):
                leaves = tasks.create_task(Cli(a).call("ring", "leave", "--force"))
                await eventually(lambda: phase(0), equals="left")
                await asyncio.sleep(LINGER_S + 1)  # on its own, shard 0 would have exited by now
                assert await phase(1) == "draining"
                assert not leaves.done()
        said = leaves.result()
        assert (said.exit_code, "a has left the ring" in said.output) == (0, True), said.output
