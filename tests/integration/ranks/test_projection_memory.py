"""With too little memory Redis serves the windows that fit; the others say why not."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from agent.boards.groupings import Grouping
from agent.entry import Entry
from agent.errors import Unavailable
from agent.projection.status import Counts
from agent.ranks.keys import Keys
from tests.integration.fixtures import projection_rig
from tests.integration.fixtures.projection_rig import Rig, rig, valkey
from tests.integration.ranks.test_group_index import shown, shows
from tests.waiting import eventually

KEYS = Keys()

BOARDS = 8
MEMBERS = 1_000
SCORES = {f"{number:0200}": number for number in range(1, MEMBERS + 1)}
LOOKS = 40  # of the agent at Redis: one each 0.05 s


@pytest.fixture
async def agent(tmp_path: Path) -> AsyncIterator[Rig]:
    async with valkey(tmp_path / "redis") as server, rig(tmp_path / "eu", server.url) as made:
        for number in range(BOARDS):
            made.define(f"b{number}", rule="sum", ties="shared")
            made.add(f"b{number}", SCORES)
        yield made


async def squeeze(agent: Rig) -> None:
    """Leave Redis room for about half of the boards."""
    empty = int((await agent.redis.info("memory"))["used_memory"])
    async with agent.projecting():
        await agent.projected(f"b{BOARDS - 1}")
    full = int((await agent.redis.info("memory"))["used_memory"])
    await agent.redis.flushall()
    await agent.redis.config_set("maxmemory", empty + (full - empty) * 2 // 3)


async def served(agent: Rig) -> dict[str, str]:
    """By board: nothing where it is served right, else why it is not served."""
    found = {}
    for number in range(BOARDS):
        board, why = f"b{number}", ""
        try:
            right = await agent.scores(board) == SCORES
        except Unavailable as error:
            right, why = error.code == "rebuilding", error.detail
        assert right, board
        found[board] = why
    return found


@pytest.mark.parametrize("policy", ["noeviction", "allkeys-lru"])
async def test_what_fits_is_served_and_the_rest_says_why(agent: Rig, policy, monkeypatch) -> None:
    monkeypatch.setattr(projection_rig, "PAGE", 100)  # a large response would evict keys
    await agent.redis.config_set("maxmemory-policy", policy)
    await squeeze(agent)
    projector = agent.projector
    async with agent.projecting():

        async def settled() -> bool:
            answers = [*(await served(agent)).values()]
            return 2 <= answers.count("") < BOARDS and all(
                not why or "no memory" in why for why in answers
            )

        await eventually(settled)
        assert projector.memory.evicts == (policy != "noeviction")
        before = projector.status().counts
        await agent.moving(LOOKS)
        assert work(projector.status().counts) - work(before) <= 3 * BOARDS * MEMBERS
        assert projector.status().counts.rebuilds == before.rebuilds
        if projector.memory.evicts:
            whole_ones = [board for board, why in (await served(agent)).items() if not why]
            assert await agent.redis.delete(KEYS.board(whole_ones[0], "all"))

            async def noticed() -> bool:
                await served(agent)  # never as an empty one
                return projector.status().counts.lost > before.lost

            await eventually(noticed)
        await agent.redis.config_set("maxmemory", 0)

        async def whole() -> bool:
            return not any((await served(agent)).values())

        await eventually(whole)
        assert not projector.memory.waiting()


# 0.97 is more than backfills may use. Other data makes the remainder large enough for a request.
@pytest.mark.parametrize(("share", "other_bytes"), [(0.9, 0), (0.97, 30_000_000)])
async def test_a_board_without_room_beside_its_old_set_is_filled_in_its_place(
    agent: Rig, share: float, other_bytes: int
) -> None:
    await agent.redis.setrange("other", other_bytes, "x")
    async with agent.projecting():
        await agent.projected(f"b{BOARDS - 1}")
        await agent.redis.zadd(KEYS.board("b0", "all"), {next(iter(SCORES)): 999})
        used = int((await agent.redis.info("memory"))["used_memory"])
        await agent.redis.config_set("maxmemory", int(used / share))
        await eventually(lambda: agent.projector.memory.limit_bytes)
        assert agent.projector.rebuild(["b0"])
        await agent.serving(SCORES, "b0")
        assert not agent.projector.memory.waiting()


async def test_a_set_that_lost_its_meta_does_not_block_its_replacement(agent: Rig) -> None:
    scores = {f"{number:0200}": number for number in range(1, 10 * MEMBERS + 1)}
    agent.add("b0", {name: score for name, score in scores.items() if name not in SCORES})
    async with agent.projecting():
        await agent.serving(scores, "b0")
        used = int((await agent.redis.info("memory"))["used_memory"])
        await agent.redis.config_set("maxmemory", used + 1_500_000)  # half of that set
        await agent.redis.delete(KEYS.meta("b0", "all"))
        await eventually(agent.projector.memory.waiting, equals=[("b0", "all")])
        await agent.serving(scores, "b0")


async def test_a_policy_that_evicts_every_rebuild_comes_with_advice(agent: Rig) -> None:
    await agent.redis.config_set("maxmemory-policy", "allkeys-lru")
    await agent.redis.config_set("maxmemory", 2**30)
    async with agent.projecting():

        async def gives_up() -> bool:
            await agent.redis.flushall()  # as an eviction of the watermark
            return "evicts each rebuild" in agent.projector.status().error

        await eventually(gives_up)
        assert "set its maxmemory-policy to 'noeviction'" in agent.projector.status().error


@pytest.mark.parametrize("policy", ["noeviction", "allkeys-lru"])
async def test_groups_without_room_are_unavailable_until_there_is_room(tmp_path, policy):
    async with valkey(tmp_path / "redis") as server, rig(tmp_path / "eu", server.url) as agent:
        agent.define("b", rule="sum", ties="shared", groups=(Grouping("clan"),))
        scores = {f"{number:0200}": number for number in range(1, 3_001)}
        agent.write("b", [Entry(name, add=n, groups={"clan": "x"}) for name, n in scores.items()])
        async with agent.projecting():
            await shows(agent, {"clan:x": scores})
        used = int((await agent.redis.info("memory"))["used_memory"])
        size = await agent.redis.memory_usage(KEYS.board("b", "all"))  # the index is larger
        await agent.redis.flushall()
        await agent.redis.config_set("maxmemory-policy", policy)
        await agent.redis.config_set("maxmemory", used - size)
        async with agent.projecting():
            await eventually(agent.projector.memory.waiting, equals=[("b", "all")])
            assert await shown(agent) is None
            await agent.redis.config_set("maxmemory", 0)
            await shows(agent, {"clan:x": scores})


def work(counts: Counts) -> int:
    """How many members were written."""
    return counts.members + counts.refilled
