"""The audit names and repairs wrong values in Redis, and ignores those on their way."""

from __future__ import annotations

import asyncio
from functools import partial
from random import Random

import pytest

from agent.boards.windows.spec import WindowSpec
from agent.entry import Entry
from agent.projection.conditional_writer import ConditionalWriter
from agent.projection.expected import count_ranked
from agent.ranks.keys import Keys
from agent.repair.comparer import DIFFERENCES_MAX, Comparison
from agent.repair.redis_compare import WindowComparer
from tests.integration.fixtures.projection_rig import Rig
from tests.waiting import eventually

KEYS = Keys()

BOARD = KEYS.board("points", "all")


async def compare(agent: Rig, board: str, page: int = 50) -> Comparison:
    placed = agent.placed(board)
    comparer = WindowComparer(
        agent.async_store, agent.client, placed, agent.committer.state.log, page=page
    )
    return await comparer.compare_all()


async def test_each_kind_of_difference_is_named_and_repaired(agent: Rig) -> None:
    agent.define("points", rule="sum", ties="shared")
    scores = {f"p{number:04}": number for number in range(500)}
    agent.add("points", scores)
    agent.add("counters", {"visits": 7, "likes": 3})
    async with agent.projecting():
        await agent.projected("points")
        await agent.projected("counters")
        clean = await compare(agent, "points")
        assert (clean.members, clean.count, clean.unsettled, clean.skipped) == (500, 0, 0, "")
        await agent.redis.zadd(BOARD, {"p0007": 9_000, "nobody": 5})
        await agent.redis.zrem(BOARD, "p0499")
        await agent.redis.set("ct:{s0}:visits", "8")
        found = await compare(agent, "points")
        assert found.count == 3
        assert set(map(str, found.differences)) == {
            "p0007: SQLite has score 7, Redis has score 9000",
            "p0499: SQLite has score 499, Redis has nothing",
            "nobody: SQLite has nothing, Redis has score 5",
        }
        (counter,) = (await compare(agent, "counters")).differences
        assert counter.in_sqlite == "score 7, counter 7"
        assert counter.in_redis == "score 7, counter 8"
        refills = agent.projector.status().counts.refills
        assert agent.projector.rebuild(["points"])
        assert agent.projector.rebuild(["counters"])

        async def mended() -> bool:
            parts = [await compare(agent, name) for name in ("points", "counters")]
            return all(part.count == 0 and not part.skipped for part in parts)

        await eventually(mended)
        assert await agent.scores("points") == scores
        assert agent.projector.status().counts.refills == refills + 2
        await agent.redis.zadd(BOARD, {"p0007": 9_000})
        assert agent.projector.rebuild()
        await eventually(mended)
        assert await agent.redis.keys("*new*") == []
    assert agent.projector.status().counts.rebuilds == 1


async def test_a_board_is_served_while_it_is_repaired(
    agent: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    agent.define("points", rule="sum", ties="shared")
    agent.add("points", {f"p{number:04}": number for number in range(3_000)})
    write = ConditionalWriter.write
    served = 0

    async def watched(link: ConditionalWriter, *args: object, **options: object) -> None:
        nonlocal served
        await write(link, *args, **options)  # type: ignore[arg-type]
        view = await agent.ranks.page(agent.placed("points"), 0, 1)
        served += view.total == 3_000

    async with agent.projecting():
        await agent.projected("points")
        refilled = agent.projector.status().counts.refilled
        monkeypatch.setattr(ConditionalWriter, "write", watched)
        assert agent.projector.rebuild(["points"])

        async def repaired() -> bool:
            status = agent.projector.status()
            return status.counts.refilled >= refilled + 3_000 and not status.boards_rebuilding

        await eventually(repaired)
    assert served > 3


async def test_nothing_is_told_that_is_on_its_way(agent: Rig) -> None:
    random = Random(3)
    agent.define("points", rule="latest", ties="shared")
    names = [f"p{number}" for number in range(200)]
    agent.write("points", [Entry(name, score=1) for name in names])
    await_write = asyncio.Event()

    async def writes() -> None:
        while True:
            chosen = [Entry(name, score=random.randrange(9)) for name in random.sample(names, 40)]
            agent.write("points", chosen)
            await_write.set()
            await agent.moving()

    async with agent.projecting(), asyncio.TaskGroup() as group:
        await agent.projected("points")
        writing = group.create_task(writes())
        await await_write.wait()
        for _ in range(10):
            found = await compare(agent, "points", page=20)
            assert (found.count, found.skipped) == (0, "")
            assert found.members == 200
        await agent.redis.zadd(BOARD, {"nobody": 5})
        found = await compare(agent, "points", page=20)
        assert [difference.member for difference in found.differences] == [b"nobody"]
        writing.cancel()


async def test_what_can_not_be_compared_is_skipped(agent: Rig) -> None:
    agent.define("points", rule="sum", ties="shared")
    agent.add("points", {f"p{number:04}": number for number in range(DIFFERENCES_MAX + 50)})
    assert (await compare(agent, "points")).skipped == "Redis is being rebuilt"
    async with agent.projecting():
        await agent.projected("points")
        other = await WindowComparer(
            agent.async_store,
            agent.client,
            agent.placed("points"),
            agent.committer.state.log + 1,
        ).compare_all()
        assert "projects from another log" in other.skipped
        await agent.redis.zremrangebyrank(BOARD, 0, -2)
        found = await compare(agent, "points")
        assert found.count == DIFFERENCES_MAX + 49
        assert len(found.differences) == DIFFERENCES_MAX
        await agent.redis.delete(f"{BOARD}:meta")
        assert (await compare(agent, "points")).skipped.startswith("the window is being rebuilt")


async def test_members_with_too_few_entries_are_in_neither(agent: Rig) -> None:
    agent.define("form", rule="mean", min_entries=2)
    agent.write("form", [Entry(name, add=1) for name in "aabbbc"])
    async with agent.projecting():
        await agent.serving({"a": 1_000, "b": 1_000}, "form")
        found = await compare(agent, "form")
        assert (found.members, found.count, found.unsettled) == (2, 0, 0)
        agent.ban("a")
        await agent.serving({"b": 1_000}, "form")
        placed = agent.placed("form")
        count = partial(count_ranked, board_window=placed)
        assert await agent.async_store.read(count) == 1


async def test_a_member_with_only_an_unlike_is_not_expected_in_redis(agent: Rig) -> None:
    agent.define("likes", rule="distinct", windows=(WindowSpec("day"), WindowSpec("last:7d")))
    agent.write("likes", [Entry("new", actor="ann"), Entry("old", actor="ann", present=False)])
    async with agent.projecting():
        await agent.serving({"new": 1}, "likes")
    count = partial(count_ranked, board_window=agent.placed("likes"))
    assert await agent.async_store.read(count) == 1
