"""A region whose processes respond, but whose work does not complete, reports that."""

import asyncio
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager
from functools import partial

import aiohttp
import pytest
from redis.asyncio import Redis

from bench import process_faults
from bench.local_reader import LocalReader
from bench.rank_servers import start_server
from cluster.local_ring.ring import LocalRing
from tests.alarms import alarms_at, following_advice
from tests.integration.fixtures.either_client import background
from tests.integration.fixtures.local_ring_rig import SETTINGS, SUM, ask, assert_no_traceback
from tests.integration.fixtures.stalling_disk import allow_stalls, stalled_disk
from tests.waiting import eventually

pytestmark = pytest.mark.parametrize("shards", [1, 2])

TOP = "/v1/boards/b/entries"
CURRENT, STALE = None, "true"

until = partial(eventually, within_s=40, poll_s=0.1)


class Regions:
    """`eu` has its own Redis and a reader. Ann starts with 10."""

    def __init__(self, ring, reader, redis, session):
        self.ring, self.reader, self.redis, self.session = ring, reader, redis, session
        self.eu, self.us = ring["eu"].first_url, ring["us"].first_url

    async def add(self, url, amount, members=("ann",)):
        entries = [{"member": member, "add": amount} for member in members]
        assert (await ask(self.session, "POST", url + TOP, {"entries": entries}))[0] == 200

    async def ann(self, url):
        async with self.session.get(f"{url}{TOP}/ann") as response:
            return (await response.json()).get("score"), response.headers.get("Tallyring-Stale")

    async def shows(self, *expected):
        for url in (self.reader.url, self.eu):
            await until(partial(self.ann, url), equals=expected)

    async def alarms(self):
        return await alarms_at(self.session, *self.ring["eu"].urls)

    async def get(self, url):
        return (await ask(self.session, "GET", url))[1]


@asynccontextmanager
async def regions_of(folder, shards, *, links=False, **settings):
    async with AsyncExitStack() as stack:
        enter = stack.enter_async_context
        url = (await start_server(stack, folder / "redis", "--save", "")).url
        settings = SETTINGS | {"ring": SETTINGS["ring"] | {"shards": shards}} | settings
        ring = LocalRing(["eu", "us"], links=links, settings=settings, redis_urls={"eu": url})
        await enter(ring)
        await ring.define([SUM])
        reader, redis = await enter(LocalReader(ring["eu"])), await enter(Redis.from_url(url))
        regions = Regions(ring, reader, redis, await enter(aiohttp.ClientSession()))
        await regions.add(regions.eu, 10)
        await regions.shows(10, CURRENT)
        await until(partial(regions.ann, regions.us), equals=(10, CURRENT))
        yield regions
        assert_no_traceback(ring["eu"].log, ring["us"].log, reader.log)


async def test_ranks_are_stale_while_redis_is_full(tmp_path, shards):
    async with regions_of(tmp_path, shards) as regions:
        redis = regions.redis
        await redis.config_set("maxmemory", 1)
        await regions.add(regions.eu, 5)
        await regions.shows(10, STALE)
        assert (await redis.info("errorstats"))["errorstat_OOM"]["count"]
        async with following_advice("ranks", "maxmemory: raise it", regions.alarms):
            await redis.config_set("maxmemory", 0)
        await regions.shows(15, CURRENT)


async def test_agent_reports_its_stalled_disk_and_blames_no_peer(tmp_path, shards, monkeypatch):
    allow_stalls(monkeypatch)
    async with regions_of(tmp_path, shards) as regions:
        ready = partial(regions.get, f"{regions.eu}/readyz?shard=all")

        async def problems(url):
            ring = await regions.get(f"{url}/v1/ring")
            states = {each["contact"]["state"] for each in ring["members"] if each["contact"]}
            return states, {each["what"].partition(":")[0] for each in ring["problems"]}

        with ExitStack() as stall:
            stall.enter_context(stalled_disk(regions.ring["eu"]))
            await regions.add(regions.us, 5, ["ann", *"bcdefg"])
            reasons = [f"shard {shard}: writes: stalled" for shard in range(shards)]
            await until(ready, equals={"ready": False, "reasons": reasons})
            entry = {"member": "ann", "add": 100}
            status, problem = await ask(regions.session, "POST", regions.eu + TOP, entry)
            assert (status, problem["code"], problem["definite"]) == (503, "busy", True)
            await regions.shows(10, STALE)
            for url in (regions.eu, regions.us):
                await until(partial(problems, url), equals=({"ok"}, {"eu rejects writes"}))
            async with following_advice("writes", "check this agent's disk", regions.alarms):
                stall.close()
        await until(ready, equals={"ready": True, "reasons": []})
        await regions.shows(15, CURRENT)
        await until(partial(problems, regions.eu), equals=({"ok"}, set()))


@pytest.mark.parametrize("loses_redis", [False, True])
async def test_restarted_agent_is_stale_until_it_has_caught_up(tmp_path, shards, loses_redis):
    """The small chunks make the backlog last, and `us` keeps writing meanwhile."""
    gossip = SETTINGS["gossip"] | {"chunk_rows_max": 8}
    async with regions_of(tmp_path, shards, gossip=gossip) as regions:
        ring, seen = regions.ring, set()
        ring.kill("eu")
        for batch in range(10):
            await regions.add(regions.us, 1, [f"m{batch}-{n}" for n in range(1_000)])
        await regions.add(regions.us, 99)
        await until(partial(regions.ann, regions.reader.url), equals=(10, STALE))
        if loses_redis:  # as an embedded one does
            await regions.redis.flushall()

        async def is_current():
            views = {await regions.ann(url) for url in (regions.reader.url, regions.eu)}
            seen.update(views)
            return views == {(109, CURRENT)}

        async def write():
            await regions.add(regions.us, 1, ["bob", "cy", "di"])

        async with background(eventually(write, poll_s=0.05, steady=True)):
            await ring.start("eu")
            await eventually(is_current, poll_s=0.05, steady=True)
        assert (10, CURRENT) not in seen
        assert (10, STALE) in seen


async def test_start_does_not_wait_for_a_lost_peer_and_a_heal_is_not_stale(tmp_path, shards):
    gossip = SETTINGS["gossip"] | {"chunk_rows_max": 8}
    async with regions_of(tmp_path, shards, links=True, gossip=gossip) as regions:
        ring, marks = regions.ring, set()
        ring.cut_off("eu")
        await ring.stop("eu")
        await ring.start("eu")
        await regions.add(regions.eu, 1)
        await regions.shows(11, CURRENT)
        for url in (regions.eu, regions.us):
            for batch in range(4):
                await regions.add(url, 1, [f"m{batch}-{n}" for n in range(1_000)])
            await regions.add(url, 100)
        assert any(ring.refused)

        async def scores():
            views = [await regions.ann(url) for url in (regions.reader.url, regions.eu, regions.us)]
            marks.update(mark for _, mark in views)
            return {score for score, _ in views}

        ring.heal()
        await eventually(scores, equals={211}, poll_s=0.05)
        assert marks == {CURRENT}


async def test_paused_agent_is_stale_until_it_has_caught_up(tmp_path, shards):
    gossip = SETTINGS["gossip"] | {"chunk_rows_max": 8}
    async with regions_of(tmp_path, shards, gossip=gossip) as regions:
        process_faults.pause(regions.ring, "eu")
        try:
            queued_read = asyncio.create_task(regions.ann(regions.eu))
            for batch in range(8):
                await regions.add(regions.us, 1, [f"m{batch}-{n}" for n in range(1_000)])
            await regions.add(regions.us, 99)
            await until(partial(regions.ann, regions.reader.url), equals=(10, STALE))
        finally:
            process_faults.resume(regions.ring, "eu")
        assert await queued_read == (10, STALE)

        async def views():
            seen = {await regions.ann(url) for url in (regions.reader.url, regions.eu)}
            assert (10, CURRENT) not in seen
            return seen

        await eventually(views, equals={(109, CURRENT)}, poll_s=0.05, steady=True)
