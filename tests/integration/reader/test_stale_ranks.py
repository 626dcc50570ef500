"""Agents and readers report stale ranks, and clients then read from another region."""

import asyncio
import os
import signal
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial

import aiohttp
from tallyring import Client

from agent.ranks.staleness import STALE_S
from bench.local_reader import LocalReader
from bench.rank_servers import start_server
from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.either_client import following, needs_node, python, typescript
from tests.integration.fixtures.local_ring_rig import SETTINGS, SUM, ask, members, process_at
from tests.waiting import eventually

TOP, CURRENT = "/v1/boards/b/entries", "/readyz?for=current"


@asynccontextmanager
async def ring_with_reader(folder, names, **settings):
    async with AsyncExitStack() as stack:
        urls = {"eu": (await start_server(stack, folder / "redis", "--save", "")).url}
        ring = LocalRing(names, links=True, settings=SETTINGS | settings, redis_urls=urls)
        await stack.enter_async_context(ring)
        await ring.define([SUM])
        async with LocalReader(ring["eu"]) as reader, aiohttp.ClientSession() as session:
            yield ring, reader, session


async def expect(session, url, status, stale=None, headers=None):
    async def read():
        async with session.get(url, headers=headers) as response:
            return response.status, response.headers.get("Tallyring-Stale")

    await eventually(read, equals=(status, stale), poll_s=0.1)


@needs_node
async def test_clients_leave_a_dead_agent_and_return_despite_a_partition(tmp_path):
    async with AsyncExitStack() as stack:
        enter = stack.enter_async_context
        rig = ring_with_reader(tmp_path, ["eu", "us"], agent={"clock": "manual"})
        ring, reader, session = await enter(rig)
        urls = [reader.url, ring["us"].url]

        async def add(region, amount):
            entry = {"member": "ann", "add": amount}
            assert (await ask(session, "POST", ring[region].url + TOP, entry))[0] == 200

        await add("eu", 10)
        for url in urls:
            await expect(session, f"{url}{TOP}/ann", 200)
        calls = [await enter(client(urls)) for client in (python, typescript)]
        streams = [await enter(following(call)) for call in calls]
        blocking = stack.enter_context(Client(urls))

        async def shown():
            scores = {(await asyncio.to_thread(blocking.rank, "b", "ann")).score}
            for call, pages in zip(calls, streams, strict=True):
                scores |= {await call("rank", "ann"), *await call("batch", "ann")}
                scores.add(pages[-1].get("ann") if pages else None)
            return scores

        await eventually(shown, equals={10}, poll_s=0.1)
        ring.kill("eu")
        await add("us", 5)
        await eventually(shown, equals={15}, poll_s=0.1)
        await expect(session, reader.url + CURRENT, 503)
        await expect(session, f"{reader.url}{TOP}/nobody", 404, "true")
        for path in ("/healthz", "/readyz", "/readyz?for=ranks"):
            await expect(session, reader.url + path, 200)

        async def is_partitioned():
            _, page = await ask(session, "GET", ring["us"].url + TOP)
            return page.get("max_lag_ms", 0) > 3_000 * STALE_S

        ring.cut_off("eu")
        await ring.start("eu")
        await add("eu", 100)
        await eventually(is_partitioned, poll_s=0.1)
        await eventually(shown, equals={110}, poll_s=0.1)
        for url in (*urls, ring["eu"].url):
            await expect(session, url + CURRENT, 200)


async def test_one_frozen_shard_is_reported_by_the_other_shard_and_the_reader(tmp_path):
    async with ring_with_reader(tmp_path, ["eu"], ring={"shards": 2}) as (ring, reader, session):
        urls = [reader.url, ring["eu"].first_url]
        entries = {"entries": [{"member": f"m{n}", "add": 1} for n in range(20)]}
        _, written = await ask(session, "POST", urls[1] + TOP, entries)
        await expect(session, f"{reader.url}{TOP}?after={written['position']}", 200)
        pid = process_at(ring["eu"].port + 1)
        os.kill(pid, signal.SIGSTOP)
        try:
            stale = 503, {"ready": False, "reasons": ["ranks: shard 1 is stale"]}
            for url in urls:
                check = partial(ask, session, "GET", url + CURRENT)
                await eventually(check, equals=stale, poll_s=0.1)
                await expect(session, url + TOP, 200, "true")
                await expect(session, f"{url}/readyz?for=ranks", 200)
                entry = {"member": members(0, 1)[0], "add": 1}
                status, written = await ask(session, "POST", f"{url}{TOP}?rank=true", entry)
                assert (status, "rank" in written["entries"][0]) == (200, False)
        finally:
            os.kill(pid, signal.SIGCONT)
        for url in urls:
            await expect(session, url + CURRENT, 200)
            await expect(session, url + TOP, 200)
            await expect(session, url + TOP, 304, "false", {"If-None-Match": "*"})
