"""With `redis.details`, a hash beside each sorted set has the exact standing of its members."""

import asyncio
from random import Random

import pytest

from agent.boards.definition import ScoreRange
from agent.boards.groupings import Grouping
from agent.boards.windows.spec import WindowSpec
from agent.crdt import body
from agent.entry import Entry
from agent.projection import rebuild_queue
from agent.ranks.details import unpack_details
from tests.integration.fixtures.projection_rig import KEYS, rig
from tests.waiting import eventually

HASH = KEYS.board("b", "all") + ":details"


async def stored(agent):
    """(score, time, data) by member, of every field in the hash."""
    standings = {}
    for name, value in (await agent.redis.hgetall(HASH)).items():
        score, reached_ms, data = unpack_details(value)
        standings[name.decode()] = score, reached_ms, data and body.unpack(data)
    return standings


async def stores(agent, expected):
    await eventually(lambda: stored(agent), equals=expected)


def score(agent, member, value, data):
    agent.write("b", [Entry(member, score=value, data=data)])
    return value, agent.now_ms(), data


@pytest.mark.parametrize("groups", [None, (Grouping("country"),)], ids=["plain", "grouped"])
@pytest.mark.parametrize("rule", ["sum", "best", "latest"])
async def test_random_history_matches_a_plain_model(tmp_path, server, monkeypatch, rule, groups):
    monkeypatch.setattr(rebuild_queue, "SMALL_MEMBERS_MAX", 10)  # both ways to fill a window
    random, model, hidden = Random(rule), {}, set()
    async with rig(tmp_path / "eu", server.url, details=True) as agent, agent.projecting():
        agent.define("b", rule=rule, groups=groups)
        for step in range(60):
            member, value = f"m{random.randrange(4 + step // 2)}", random.randint(1, 3)
            if rule == "sum":
                agent.add("b", {member: value})
                model[member] = model.get(member, (0,))[0] + value, agent.now_ms(), b""
            else:
                entered = score(agent, member, value, {"step": f"{step}:"})
                if rule == "latest" or value > model.get(member, (0,))[0]:
                    model[member] = entered
            if step % 3 == 0:
                member = f"m{random.randrange(4)}"
                (agent.lift if member in hidden else agent.ban)(member)
                hidden ^= {member}
            if step == 8:
                await agent.redis.flushall()
            if step == 40:
                agent.projector.rebuild(["b"])
            if step % 4 == 3:
                await stores(agent, {m: own for m, own in model.items() if m not in hidden})
        erased = max(model.keys() - hidden)
        agent.erase(erased)
        await stores(agent, {m: own for m, own in model.items() if m not in {erased, *hidden}})
        agent.reset("b")
        await stores(agent, {})


async def test_changing_the_setting_fills_or_deletes_the_hash(tmp_path, server):
    expected = {}
    for turn, details in enumerate([False, True, False, True]):
        async with rig(tmp_path / "eu", server.url, details=details) as agent, agent.projecting():
            agent.at_ms += turn * 10_000
            if not turn:
                agent.define("b", rule="latest")
            for member in ("always", f"once-{turn}"):
                expected[member] = score(agent, member, 5, {"turn": turn})
            await agent.projected("b")
            assert details or not await agent.redis.exists(HASH)
            await stores(agent, expected if details else {})

            async def flag():
                return await agent.redis.hget(KEYS.meta("b", "all"), "details") == b"1"

            await eventually(flag, equals=details)


async def test_only_windows_that_need_details_have_them_and_they_expire(tmp_path, server):
    windows = WindowSpec("day"), WindowSpec("last:2d")
    async with (
        rig(tmp_path / "eu", server.url, details=True, clock="system") as agent,
        agent.projecting(),
    ):
        agent.define("b", rule="best", windows=windows)
        agent.define("exact", rule="sum", windows=windows, score=ScoreRange(0, 1_000))
        score(agent, "ann", 1, {"car": 7})
        agent.add("exact", {"ann": 1})
        await agent.projected("exact")
        key = KEYS.board("b", agent.placed("b").window.id)
        assert await agent.redis.keys("*:details") == [f"{key}:details".encode()]
        assert abs(await agent.redis.ttl(f"{key}:details") - await agent.redis.ttl(key)) < 60
        assert await agent.redis.ttl(key) > 0


async def test_a_large_read_in_flight_does_not_delay_a_small_one(tmp_path, server, monkeypatch):
    async def held(source, steps, **options):
        if steps[0].kind == "range":
            in_flight.set()
            await release.wait()
        return await read(source, steps, **options)

    async with rig(tmp_path / "eu", server.url, details=True) as agent, agent.projecting():
        agent.define("b", rule="best")
        _, at_ms, _ = score(agent, "ann", 5, None)
        await agent.projected("b")
        placed, read = agent.placed("b"), agent.ranks.sets.read
        in_flight, release = asyncio.Event(), asyncio.Event()
        monkeypatch.setattr(agent.ranks.sets, "read", held)
        page = asyncio.ensure_future(agent.ranks.page(placed, 0, 1_000))
        await in_flight.wait()
        view = await agent.ranks.member(placed, "ann", 2)
        assert (view.member.rank, view.reading.details) == (1, {b"ann": b"5:%d:" % at_ms})
        assert not page.done()
        release.set()
        assert (await page).entries == view.entries
