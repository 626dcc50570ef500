"""With two agents in a region, a page has the writes of both, or is marked as stale."""

import asyncio
from collections import Counter
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial

import aiohttp

from bench.local_reader import LocalReader
from bench.rank_servers import start_server
from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.local_ring_rig import SETTINGS, SUM, add, assert_no_traceback
from tests.waiting import eventually

until = partial(eventually, poll_s=0.05)


class Region:
    """Agents "a" and "b" on one Redis, with a reader. At first "a" projects."""

    def __init__(self, ring, redis, reader, session):
        self.ring, self.redis, self.reader, self.session = ring, redis, reader, session
        self.seen = Counter()

    async def add(self, name, amount):
        await add(self.session, self.ring[name], "ann", amount)

    async def page(self, limit=10):
        """The sum of the reader's page and whether it is marked as stale; None after an error."""
        url = f"{self.reader.url}/v1/boards/b/entries?limit={limit}"
        async with self.session.get(url) as response:
            if not response.ok:
                return None
            total = sum(row["score"] for row in (await response.json())["entries"])
            page = total, "Tallyring-Stale" in response.headers
        self.seen[page] += 1
        return page

    async def watch_renewals(self, name, count):
        """Read pages until an agent has renewed its lease so often that readers have noticed."""
        leases = set()

        async def has_renewed():
            await self.page()
            owner, until_ms = await self.redis.ask("HMGET", "lb:{s0}:wm", "agent", "lease_until_ms")
            if owner == name.encode():
                leases.add(int(until_ms) // 1_000)
            return len(leases) > count

        await until(has_renewed)


@asynccontextmanager
async def two_agents(folder):
    async with AsyncExitStack() as stack:
        enter = stack.enter_async_context
        redis = await start_server(stack, folder / "redis", "--save", "")
        settings = SETTINGS | {
            "agent": {"region": "eu"},
            "ring": SETTINGS["ring"] | {"shards": 1},
            "projection": {"check_s": 0.25, "lease_s": 2.0},
        }
        urls = dict.fromkeys("ab", redis.url)
        ring = await enter(LocalRing(["a"], links=True, settings=settings, redis_urls=urls))
        await ring.add("b")
        await ring.define([SUM])
        reader, session = await enter(LocalReader(ring["a"])), await enter(aiohttp.ClientSession())
        region = Region(ring, redis, reader, session)
        await region.add("b", 1)
        await until(region.page, equals=(1, False))
        yield region
        assert_no_traceback(ring["a"].log, ring["b"].log, reader.log)


async def test_agent_that_was_down_longer_returns_first(tmp_path):
    async with two_agents(tmp_path) as region:
        await region.ring.stop("b")
        await region.add("a", 10)
        await until(region.page, equals=(11, False))
        await region.ring.stop("a")

        region.seen.clear()
        await region.ring.start("b")
        await region.watch_renewals("b", 3)
        assert not region.seen[1, False], region.seen
        assert await region.page() == (1, True)

        await region.ring.start("a")
        await until(region.page, equals=(11, False))
        assert not region.seen[1, False], region.seen


async def test_standby_accepts_writes_that_cannot_reach_the_projecting_agent(tmp_path):
    async with two_agents(tmp_path) as region:
        region.ring.cut_off("b")
        await region.add("b", 10)
        await until(region.page, equals=(1, True))
        region.ring.heal()
        await until(region.page, equals=(11, False))


async def test_failover_is_not_stale_for_the_last_writes_of_a_crashed_agent(tmp_path):
    async with two_agents(tmp_path) as region:
        region.ring.cut_off("b")
        await region.add("a", 10)
        await until(region.page, equals=(11, False))
        await asyncio.sleep(0.5)  # two intervals, in which "a" reports that write
        region.ring.kill("a")
        await region.add("b", 100)
        await region.watch_renewals("b", 2)
        await until(region.page, equals=(101, False))


async def test_page_that_was_cached_while_stale_is_not_served_as_current(tmp_path):
    async with two_agents(tmp_path) as region:
        region.ring.cut_off("b")
        await region.add("b", 10)
        await until(region.page, equals=(1, True))

        async def read_without_pause(limit):
            """Each limit has its own cached page. They expire at different times."""
            await asyncio.sleep(limit / 10)
            await until(partial(region.page, limit), equals=(11, False), steady=True)

        region.seen.clear()
        async with asyncio.TaskGroup() as readers:
            for limit in range(1, 11):
                readers.create_task(read_without_pause(limit))
            await asyncio.sleep(1)
            region.ring.heal()
        assert not region.seen[1, False], region.seen
