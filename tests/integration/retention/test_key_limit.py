"""`agent.facts_max` in status and metrics, on real processes."""

from functools import partial
from itertools import count

import pytest

from agent.shards import shard_of
from cluster.local_ring.ring import LocalRing
from tests.alarms import alarms_at, following_advice
from tests.integration.fixtures.local_ring_rig import SETTINGS, SUM, answer, define, metric, ring_of
from tests.integration.fixtures.regions_rig import at


@pytest.mark.parametrize("shards", [1, 2])
async def test_status_warns_before_the_key_limit_and_reports_it(session, shards):
    settings = {**SETTINGS, "agent": {"facts_max": 10, "clock": "manual"}}
    settings["ring"] = {**SETTINGS["ring"], "shards": shards}
    async with LocalRing(("a",), settings=settings) as ring:
        agent, keys = ring["a"], count()
        await answer(session, agent, "POST", "/v1/clock", {"now": at()})
        await define(session, ring, SUM)
        member = next(m for m in "mnopqrst" if shard_of(m.encode(), shards) == shards - 1)

        async def write(entries):
            for _ in range(entries):
                body = {"member": member, "add": 1, "key": f"k{next(keys)}", "at": at()}
                status, _ = await answer(session, agent, "POST", "/v1/boards/b/entries", body)
            raised = [
                name
                for name in ("keys_high", "keys_full")
                if await metric(session, agent, f'tallyring_alarm_raised{{alarm="{name}"}}')
            ]
            problems = (await ring_of(session, agent))["problems"]
            assert ["agent.facts_max" in each["what"] for each in problems] == [True] * len(raised)
            return status, raised

        async def restart_with_limit(limit):
            await ring.stop("a")
            ring.change("a", "agent", "facts_max", limit)
            await ring.start("a")
            await answer(session, agent, "POST", "/v1/clock", {"now": at()})

        alarms = partial(alarms_at, session, *agent.urls)
        assert await write(6) == (200, [])
        assert await write(1) == (200, ["keys_high"])
        async with following_advice("keys_high", "raise agent.facts_max and restart", alarms):
            await restart_with_limit(12)
        assert await write(1) == (200, [])

        assert await write(4) == (200, ["keys_full"])
        assert await write(1) == (503, ["keys_full"])
        assert await metric(session, agent, "tallyring_facts_max") == 12 * shards
        async with following_advice("keys_full", "raise agent.facts_max and restart", alarms):
            await restart_with_limit(20)
        assert await write(1) == (200, [])
