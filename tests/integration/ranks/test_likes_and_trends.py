"""Unlikes in sliding windows, and the order of a decaying trend, on agent processes."""

import asyncio
from contextlib import asynccontextmanager

import aiohttp
import pytest
from tallyring.redis import Reader

from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.local_ring_rig import all_met
from tests.integration.fixtures.regions_rig import SETTINGS, Regions, at, path
from tests.waiting import eventually


@asynccontextmanager
async def running(names, shards):
    settings = SETTINGS | {
        "ring": SETTINGS["ring"] | {"shards": shards},
        "projection": SETTINGS["projection"] | {"trend_s": 0.3},
    }
    async with LocalRing(names, settings=settings) as ring, aiohttp.ClientSession() as session:
        game = Regions(ring, session)
        await game.set_clock(at())
        await all_met(session, ring)
        yield game


@pytest.mark.parametrize(("shards", "calendar"), [(1, "day"), (2, "week")])
async def test_an_unlike_cancels_the_like_of_an_earlier_day(shards, calendar):
    async with running(("a", "b"), shards) as game:
        windows = [{"name": name} for name in ("all", calendar, "last:7d")]
        await game.define("likes", rule="distinct", members="players", windows=windows)
        actors_of = "boards", "likes", "actors", "clip"

        async def get(*parts):
            return await game.send("a", "GET", path(*parts) + "?window=last:7d")

        async def shows(score, actors):
            await game.holds({"likes": {"all": {"clip": score}, "last:7d": {"clip": score}}})
            assert (await get(*actors_of))["actors"] == actors
            assert (await get(*actors_of, "ann"))["present"] == ("ann" in actors)
            parts = (await get("explain", "likes", "clip"))["parts"]
            assert sum(part["amount"] for part in parts) == score

        for actor in ("ann", "bob", "cy"):
            await game.write("a", "likes", member="clip", actor=actor)
        await shows(3, ["ann", "bob", "cy"])
        await game.set_clock(at(days=1))
        await game.write("b", "likes", member="never liked", actor="ann", present=False)
        await game.write("b", "likes", member="clip", actor="ann", present=False)
        await shows(2, ["bob", "cy"])
        if calendar == "day":
            await game.holds({"likes": {"day:2026-12-01": {}}})

        await game.set_clock(at(days=2))
        await game.write("b", "likes", member="clip", actor="ann")
        await shows(3, ["ann", "bob", "cy"])
        await game.write("b", "likes", member="clip", actor="bob")
        await game.write("b", "likes", member="clip", actor="bob", present=False)
        await game.write("b", "likes", member="clip", actor="cy", present=False)
        await shows(1, ["ann"])

        await game.send("a", "DELETE", path("members", "cy"))

        async def is_erased():
            return (await game.send("a", "GET", path("members", "cy")))["complete"]

        await eventually(is_erased)
        await game.write("a", "likes", member="clip", actor="dee")
        await game.write("a", "likes", member="clip", actor="eve")
        await shows(3, ["ann", "dee", "eve"])


@pytest.mark.parametrize("shards", [1, 4])
async def test_a_trend_ranks_equal_scores_by_their_weights(shards):
    async with running(("a",), shards) as game:
        await game.define("hot", rule="trend", members="players", half_life="6h")
        viewed = ["new", "m2", "m9", "m1", "m7", "m3", "m8", "m4", "m6", "m5", "old"]
        for age, member in enumerate(viewed):
            await game.write("a", "hot", member=member, add=1, at=at(minutes=-30 * age))
        await game.write("a", "hot", member="huge", add=2**44 + 1)
        order = ["huge", *viewed]
        expected = [(member, 1 + 2**44 * (member == "huge"), None) for member in order]

        async def rows():
            entries = (await game.page_of("a", "hot", limit=20))["entries"]
            return [(row["member"], row["score"], row["reached_at"]) for row in entries]

        await eventually(rows, equals=expected)
        pages = [await game.page_of("a", "hot", limit=5)]
        while cursor := pages[-1]["next"]:
            pages.append(await game.page_of("a", "hot", limit=5, cursor=cursor))
        assert [row["member"] for page in pages for row in page["entries"]] == order
        back = await game.page_of("a", "hot", limit=5, cursor=pages[1]["previous"])
        assert back["entries"] == pages[0]["entries"]
        for rank, member in enumerate(order, 1):
            where = path("boards", "hot", "entries", member) + "?neighbors=1"
            own = await game.send("a", "GET", where)
            assert own["rank"] == rank
            assert {row["member"] for row in own["neighbors"]} | {member} == {
                *order[max(0, rank - 2) : rank + 1]
            }

        def read_directly():
            with Reader(game.ring["a"].redis_url, timeout_s=60) as reader:
                page = reader.top("hot", limit=20).entries
                ranks = [reader.rank("hot", member).rank for member in order]
                return [(row.member, row.score, row.reached_at) for row in page], ranks

        assert await asyncio.to_thread(read_directly) == (expected, [*range(1, len(order) + 1)])
