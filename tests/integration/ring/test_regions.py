"""Of several agents in one region each is a replica, and one writes to Redis."""

from __future__ import annotations

import time
from contextlib import AsyncExitStack
from functools import partial

import aiohttp
from tallyring.redis import AsyncReader
from yarl import URL

from cluster.local_ring.proxy import Proxy
from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.local_ring_rig import (
    SETTINGS,
    SUM,
    add,
    all_met,
    define,
    metric,
    ring_of,
    send,
    show,
)
from tests.waiting import eventually

FOLLOWING = 'tallyring_projection_phase{phase="following"}'


async def isolated_write_shows_as_lag(session, ring, redis_link):
    """eu-2 loses its peers and Redis at once. Its sibling reports the lag, but stays current."""
    ring.cut_off("eu-2")
    redis_link.cut()
    await add(session, ring["eu-2"], "m", 1_000)
    written_s, url = time.time(), ring["eu-1"].url
    async with AsyncReader(ring["eu-1"].redis_url) as reader:

        async def is_renewed():
            return (await reader.top("b")).as_of["us"].timestamp() > written_s

        await eventually(is_renewed)
        assert (await reader.top("b")).as_of["eu"].timestamp() < written_s
    age_ms = int(1_000 * (time.time() - written_s))
    async with session.get(f"{url}/v1/boards/b/entries?limit=2") as response:  # not cached
        page = await response.json()
    assert [entry["score"] for entry in page["entries"]] == [111]
    assert page["as_of"]["eu"] < page["as_of"]["us"]
    assert page["max_lag_ms"] >= age_ms
    assert "Tallyring-Stale" not in response.headers
    async with session.get(f"{url}/v1/boards/b/entries?max_lag_ms={age_ms}") as response:
        assert (await response.json())["code"] == "too_stale"
    async with session.get(f"{url}/readyz?for=current") as response:
        assert response.status == 200


async def both_serve_ranges(session, ring):
    """Each agent is the first to read a range, which only one of them can compute."""
    first, year = ring["eu-1"], time.gmtime().tm_year
    definition = {"rule": "sum", "windows": [{"name": "year"}]}
    await send(session, first, "PUT", "/v1/boards/years", definition)
    entry = {"member": "m", "add": 7}
    await send(session, first, "POST", "/v1/boards/years/entries", entry)
    for years, name in enumerate(("eu-1", "eu-2"), 1):
        await eventually(partial(has_entry, session, ring[name]))
        path = f"/v1/boards/years/entries/m?window=year:{year}..{year + years}"
        assert (await send(session, ring[name], "GET", path))["score"] == 7


async def has_entry(session, agent):
    async with session.get(f"{agent.url}/v1/boards/years/entries/m") as response:
        return response.ok


async def test_two_agents_of_one_region_and_one_of_another(
    session: aiohttp.ClientSession,
) -> None:
    async with LocalRing(("us",), settings=SETTINGS, links=True) as ring, AsyncExitStack() as stack:
        first = await ring.add("eu-1", start=False)
        ring.change("eu-1", "agent", "region", "eu")
        await ring.start("eu-1")
        redis = URL(first.redis_url)
        link = await stack.enter_async_context(Proxy((redis.host, redis.port)))
        ring.use_redis("eu-2", str(redis.with_port(link.address[1])))
        await ring.add("eu-2", start=False)
        ring.change("eu-2", "agent", "region", "eu")
        await ring.start("eu-2")
        await define(session, ring, SUM)
        await all_met(session, ring)
        for number, name in enumerate(("us", "eu-1", "eu-2")):
            await add(session, ring[name], "m", 10**number)
        await show(session, ring, {"m": 111})

        async def one_projects() -> bool:
            values = [await metric(session, ring[name], FOLLOWING) for name in ("eu-1", "eu-2")]
            return sorted(values) == [0.0, 1.0]

        await eventually(one_projects)
        await both_serve_ranges(session, ring)
        for agent in ring.agents.values():
            answer = await send(session, agent, "GET", "/v1/counters/x")
            assert set(answer["as_of"]) == {"us", "eu"}
        shown = await ring_of(session, ring["us"])
        regions = {member["name"]: member["region"] for member in shown["members"]}
        assert regions == {"us": "us", "eu-1": "eu", "eu-2": "eu"}
        lags = {(cell["region"], cell["of"]): cell for cell in shown["matrix"]}
        assert set(lags) == {("us", "eu"), ("eu", "us"), ("eu", "eu")}

        async def all_known() -> bool:
            matrix = (await ring_of(session, ring["us"]))["matrix"]
            return all(cell["lag_ms"] is not None and cell["rows"] == 0 for cell in matrix)

        await eventually(all_known)
        await isolated_write_shows_as_lag(session, ring, link)
        await ring.stop("eu-2")  # its region is known only as far as its slowest agent
        one = (await send(session, ring["us"], "GET", "/v1/counters/x"))["as_of"]

        async def stands() -> bool:
            """us goes on, eu stands at what eu-2 said last."""
            two = (await send(session, ring["us"], "GET", "/v1/counters/x"))["as_of"]
            again = (await send(session, ring["us"], "GET", "/v1/counters/x"))["as_of"]
            return bool(two["eu"] == again["eu"] >= one["eu"] and again["us"] > two["us"])

        await eventually(stands)

        async def the_other_goes_on() -> bool:
            members = (await ring_of(session, ring["us"]))["members"]
            as_of = {member["name"]: member["as_of"] for member in members}
            return bool(as_of["eu-2"] < as_of["eu-1"])

        await eventually(the_other_goes_on)
        last = (await send(session, ring["us"], "GET", "/v1/counters/x"))["as_of"]["eu"]
        members = (await ring_of(session, ring["us"]))["members"]
        assert {m["name"]: m["as_of"] for m in members}["eu-2"] == last
