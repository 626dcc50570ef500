"""The copy for `keep_yesterday` survives what it can, and never keeps an erased name."""

import asyncio
import time

import pytest

from agent.boards.windows.spec import WindowSpec
from agent.boards.windows.zones import DAY_MS
from agent.boards.yesterday import copy_of, today
from agent.errors import Unavailable
from agent.projection.window import EXPIRY_MARGIN_MS
from agent.ranks.keys import TAKEN
from agent.replica.collection import ForgetNames
from agent.replica.ring_changes import Announce
from tests.integration.fixtures.projection_rig import rig
from tests.waiting import eventually

SPEC = WindowSpec("all", keep_yesterday=True)
SCORES = {f"m{number:04}": number + 1 for number in range(2_500)}


async def copied(agent):
    """The scores in today's copy, and how long after the day's start it was taken."""
    day = today(SPEC, agent.now_ms())
    try:
        view = await agent.ranks.page(copy_of(agent.board("points"), SPEC, day), 0, 2 * len(SCORES))
    except Unavailable:
        return None
    return {row.member: row.score for row in view.entries}, view.as_of[TAKEN] - day.start_ms


async def next_day(agent):
    agent.at_ms += DAY_MS
    agent.projector.wake()
    await agent.projector.wait_for_copies(100)


async def second_day(agent, scores=SCORES, **definition):
    """Leaves `scores` in the copy, and one more member in the window."""
    agent.run(Announce("eu", "http://eu"))
    agent.define("points", rule="sum", windows=(SPEC,), **definition)
    agent.add("points", scores)
    async with agent.projecting():
        await agent.projected("points")
        await next_day(agent)
        agent.add("points", {"today": 7})
        await agent.projected("points")
        assert await copied(agent) == (scores, 0)


async def test_restarts_take_overs_and_rebuilds_keep_the_copy(server, tmp_path):
    async with rig(tmp_path, server.url) as agent:
        await second_day(agent)
        now_ms = agent.at_ms
    for new_log in (False, True):
        async with rig(tmp_path, server.url, new_log=new_log) as agent:
            agent.at_ms = now_ms
            async with agent.projecting():
                await agent.projected("points")
                assert agent.projector.rebuild(["points"])
                await agent.moving(20)
                await eventually(lambda agent=agent: not agent.projector.status().boards_rebuilding)
                assert await copied(agent) == (SCORES, 0)


async def test_a_copy_that_redis_lost_is_taken_again_with_its_real_time(agent):
    await second_day(agent)
    await agent.redis.flushall()
    late_ms = agent.at_ms - today(SPEC, agent.at_ms).start_ms
    async with agent.projecting():
        await eventually(lambda: copied(agent), equals=(SCORES | {"today": 7}, late_ms))


@pytest.mark.parametrize("missed", ["nothing", "the name", "the tombstone"])
async def test_an_erased_name_leaves_the_copy(server, tmp_path, missed):
    async with rig(tmp_path, server.url) as agent:
        await second_day(agent)
        tombstone = agent.erase("m1234")
        if missed != "nothing":
            agent.run(ForgetNames((tombstone,)))
        now_ms = agent.at_ms
    async with rig(tmp_path, server.url, new_log=missed == "the tombstone") as agent:
        agent.at_ms = now_ms
        others = {member: score for member, score in SCORES.items() if member != "m1234"}
        async with agent.projecting():
            await eventually(lambda: copied(agent), equals=(others, 0))


async def test_only_todays_copy_stays_in_redis(agent):
    await second_day(agent, {"ann": 1})
    agent.at_ms += DAY_MS  # while the agent is stopped

    async def copies():
        return {key.partition(b"@")[2].partition(b":")[0] for key in await agent.redis.keys("*@*")}

    async with agent.projecting():
        for _ in range(2):
            await eventually(copies, equals={b"%d" % today(SPEC, agent.at_ms).start_ms})
            await next_day(agent)
        agent.define("points", rule="sum")
        await eventually(copies, equals=set())


async def test_scores_beyond_the_declared_range_are_copied_exactly(agent, tmp_path):
    async with rig(tmp_path / "us", agent.config.redis.url, region="us") as other:
        agent.define("points", rule="sum", windows=(SPEC,))
        other.pull(agent)
        limit = agent.placed("points").definition.score_range()[1]
        for each in (agent, other):
            each.add("points", {"ann": limit})
        agent.pull(other)
    async with agent.projecting():
        await agent.serving({"ann": 2 * limit})
        await next_day(agent)
        assert await copied(agent) == ({"ann": 2 * limit}, 0)


async def test_a_clock_step_does_not_wait_for_a_copy_that_is_already_late(server, agent, tmp_path):
    async with rig(tmp_path / "us", server.url, agent="us") as unreachable:
        unreachable.run(Announce("us", "http://us"))
        agent.pull(unreachable)
    agent.define("points", rule="sum", windows=(SPEC,))
    async with agent.projecting():
        await agent.projected("points")
        async with asyncio.timeout(50):  # half of the wait's own limit
            await next_day(agent)
        assert await copied(agent) is None


async def test_an_option_that_is_added_after_a_clock_jump_is_late(agent):
    agent.define("points", rule="sum")
    agent.add("points", {"ann": 1})
    async with agent.projecting():
        await agent.projected("points")
        await next_day(agent)
        agent.define("points", rule="sum", windows=(SPEC,))
        late_ms = agent.at_ms - today(SPEC, agent.at_ms).start_ms
        await eventually(lambda: copied(agent), equals=({"ann": 1}, late_ms))


async def test_the_system_clock_starts_a_copy_that_expires_with_its_day(server, tmp_path):
    noon_ms = DAY_MS // 2 - time.time_ns() // 1_000_000 % DAY_MS
    async with rig(tmp_path, server.url, clock="system", skew_ms=noon_ms) as agent:
        agent.define("points", rule="sum", windows=(SPEC,))
        async with agent.projecting():
            await eventually(lambda: copied(agent))
            agent.add("points", {"ann": 1})
            agent._skew_ms += DAY_MS // 2
            await eventually(lambda: copied(agent))
            scores, delay_ms = await copied(agent)
            assert scores == {"ann": 1}
            assert 0 <= delay_ms <= agent.now_ms() % DAY_MS
            expiries_ms = [await agent.redis.pttl(key) for key in await agent.redis.keys("*@*")]
            assert [0 < each <= DAY_MS + EXPIRY_MARGIN_MS for each in expiries_ms] == [True, True]
