"""Two agents that share a Redis without replicating with each other."""

import re
from contextlib import AsyncExitStack
from functools import partial

import pytest
from redis.asyncio import Redis

from agent.projection.status import Phase
from agent.ranks.embedded import as_agent
from agent.replica.ring_changes import Announce, CaughtUp
from cluster.local_ring.ring import LocalRing
from tests.alarms import Alarms, alarms_at, following_advice
from tests.integration.fixtures.local_ring_rig import SETTINGS, SUM, add, define, scores, send
from tests.integration.fixtures.projection_rig import rig, valkey
from tests.waiting import eventually


async def decides_again(agent):
    for _ in range(3):
        await agent.projector.moved.wait()


@pytest.mark.parametrize("name", ["eu-2", "eu-1"])
async def test_an_agent_without_seeds_does_not_replace_the_ranks(server, tmp_path, name):
    async with (
        rig(tmp_path / "a", server.url, lease_s=60.0) as first,
        rig(tmp_path / "b", server.url, lease_s=60.0, agent=name) as second,
        AsyncExitStack() as stack,
    ):
        for port, each in enumerate((first, second), 1):
            each.run(Announce("eu", f"http://127.0.0.1:{port}"), CaughtUp())
        filled = first.fill(20)
        second.define("points", rule="sum", ties="shared")
        second.add("points", {"stray": 1})
        await stack.enter_async_context(first.projecting())
        await first.projected("points")
        async with second.projecting():
            await second.in_phase(Phase.REFUSED)
            assert "ring.seeds" in second.projector.alarms()["redis_shared"]
            await stack.aclose()
            await decides_again(second)
            assert await first.scores("points") == filled
            await first.redis.flushall()
            await decides_again(second)
            assert await first.redis.dbsize() == 0
            if name != first.config.name:  # it projects once it has joined
                second.pull(first)
                await second.serving(filled | {"stray": 1})
                assert second.projector.alarms() == {}


@pytest.mark.slow
@pytest.mark.parametrize("advice", ["set ring.seeds", "use a separate Redis", "delete the key"])
async def test_each_remedy_gives_the_second_agent_its_ranks(server, session, tmp_path, advice):
    urls = {"eu": server.url, "eu-2": server.url}
    async with (
        LocalRing(["eu"], settings=SETTINGS, redis_urls=urls) as ring,
        valkey(tmp_path / "separate") as separate,
    ):
        await define(session, ring, SUM)
        await add(session, ring["eu"], "ann", 1)
        second = await ring.add("eu-2", start=False)
        ring.change("eu-2", "agent", "region", "eu")
        ring.change("eu-2", "ring", "seeds", [])
        ring.launch("eu-2")  # it never becomes ready for ranks

        alarms = partial(alarms_at, session, *second.urls)
        async with following_advice("redis_shared", advice, alarms) as message:
            if advice == "set ring.seeds":
                ring.change("eu-2", "ring", "seeds", [ring["eu"].url])
            elif advice == "use a separate Redis":
                ring.change("eu-2", "redis", "url", as_agent(separate.url))
            else:
                await ring.stop("eu")
                async with Redis.from_url(server.url) as redis:
                    assert await redis.delete(re.search(r"delete the key (\S+)", message)[1])
            await ring.stop("eu-2")
            await ring.start("eu-2")

        await send(session, second, "PUT", "/v1/boards/b", SUM.document())
        await add(session, second, "bob", 2)
        expected = {"ann": 1, "bob": 2} if advice == "set ring.seeds" else {"bob": 2}
        await eventually(partial(scores, session, second), equals=expected)
        await eventually(alarms, equals=Alarms(set(), []))
