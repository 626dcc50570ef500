"""Two agents that share a Redis without replicating with each other."""

from contextlib import AsyncExitStack

import pytest

from agent.projection.status import Phase
from agent.replica.ring_changes import Announce, CaughtUp
from tests.integration.projection_rig import rig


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
        scores = first.fill(20)
        second.define("points", rule="sum", ties="shared")
        second.add("points", {"stray": 1})
        await stack.enter_async_context(first.projecting())
        await first.projected("points")
        async with second.projecting():
            await second.in_phase(Phase.REFUSED)
            assert "ring.seeds" in second.projector.alarms()["redis_shared"]
            await stack.aclose()
            await decides_again(second)
            assert await first.scores("points") == scores
            await first.redis.flushall()
            await decides_again(second)
            assert await first.redis.dbsize() == 0
            if name != first.config.name:  # it projects once it has joined
                second.pull(first)
                await second.serving(scores | {"stray": 1})
                assert second.projector.alarms() == {}
