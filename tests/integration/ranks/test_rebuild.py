"""A large rebuild under writes, flushes and kills never serves half a board.

In the end Redis equals SQLite, and what was acknowledged is there. On the way no reader sees half a
board, readiness is red until ranks are right, and no key is left without its end.
"""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from pathlib import Path
from typing import Any, cast

import aiohttp
import pytest
from redis.asyncio import Redis
from redis.exceptions import RedisError

from cluster.local_ring.agent import LocalAgent
from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.local_ring_rig import answer, send
from tests.integration.fixtures.projection_rig import valkey
from tests.waiting import eventually

pytestmark = pytest.mark.slow

MEMBERS = 30_000
BATCH = 50
WRITES_PER_S = 1_000
KEY = "lb:{s0}:cup:all"
BOARD: dict[str, Any] = {
    "rule": "sum",
    "ties": "member",
    "windows": [{"name": "all"}, {"name": "day", "keep": "2d"}],
}
SETTINGS = {
    "projection": {"check_s": 0.1, "patrol_s": 3600.0},
    "repair": {"fast_cells_per_s": 1_000_000.0},  # an audit reads all of them at once
}


def name_of(number: int) -> str:
    return f"m{number:06}"


class Writers:
    """Writes a thousand entries a second, and knows what must be there afterwards."""

    def __init__(self, session: aiohttp.ClientSession, agent: LocalAgent) -> None:
        self._session, self._agent = session, agent
        self.sure: Counter[str] = Counter()
        self.unsure: Counter[str] = Counter()  # sent, and never answered
        self.stop = asyncio.Event()

    async def run(self) -> None:
        at, began = 0, time.monotonic()
        while not self.stop.is_set():
            names = [name_of((at * BATCH + i) * 7919 % MEMBERS) for i in range(BATCH)]
            at += 1
            await self._write(names)
            rest = began + at * BATCH / WRITES_PER_S - time.monotonic()
            await asyncio.sleep(max(0.0, rest))

    async def _write(self, names: list[str]) -> None:
        entries = [{"member": name, "add": 1} for name in names]
        url = f"{self._agent.url}/v1/boards/cup/entries"
        try:
            async with self._session.post(url, json={"entries": entries}) as response:
                if response.status == 200:
                    self.sure.update(names)
                elif not (await response.json(content_type=None))["definite"]:
                    self.unsure.update(names)
        except (aiohttp.ClientError, OSError):
            self.unsure.update(names)  # the agent was killed: it may have stored them


class Readers:
    """Looks at the board all the time, over HTTP and in Redis: whole, or not at all."""

    def __init__(self, session: aiohttp.ClientSession, agent: LocalAgent) -> None:
        self._session, self._agent = session, agent
        self.stop = asyncio.Event()
        self.seen: Counter[str] = Counter()

    async def run(self) -> None:
        async with Redis.from_url(self._agent.redis_url) as redis:
            while not self.stop.is_set():
                await self._look(redis)
                await asyncio.sleep(0)

    async def _look(self, redis: Redis) -> None:
        try:
            ready, _ = await answer(self._session, self._agent, "GET", "/readyz?for=ranks")
            status, page = await answer(
                self._session, self._agent, "GET", "/v1/boards/cup/entries?limit=1&offset=1"
            )
        except (aiohttp.ClientError, OSError):
            self.seen["agent away"] += 1
        else:
            if status == 200:
                assert page["total"] == MEMBERS, page
            elif page["code"] == "busy":  # the port opens before the database does
                assert "starting" in page["detail"], page
            else:
                assert page["code"] in ("rebuilding", "rank_store_down"), page
            self.seen[f"ready {ready}, page {status}"] += 1
        try:
            size = await redis.zcard(KEY)
        except (RedisError, OSError):
            self.seen["Redis away"] += 1
            return
        assert size in (0, MEMBERS), size
        self.seen[f"in Redis {size}"] += 1


async def test_no_half_board_whatever_happens(tmp_path: Path) -> None:
    timeout = aiohttp.ClientTimeout(total=20)
    # A Redis of its own: an embedded one ends with its agent, and what was half filled with it.
    async with (
        aiohttp.ClientSession(timeout=timeout) as session,
        valkey(tmp_path / "valkey") as server,
        LocalRing(
            ("eu",),
            folder=tmp_path / "ring",
            settings=SETTINGS,
            redis_urls={"eu": server.url},
        ) as ring,
    ):
        agent = ring["eu"]
        await send(session, agent, "PUT", "/v1/boards/cup", BOARD)
        await fill(session, agent, MEMBERS)
        writers, readers = Writers(session, agent), Readers(session, agent)
        async with asyncio.TaskGroup() as group:
            group.create_task(writers.run())
            group.create_task(readers.run())
            await send(session, agent, "POST", "/v1/rebuild", {})
            await half(session, agent)  # a rebuild that serves what is there
            async with Redis.from_url(agent.redis_url) as redis:
                await redis.flushall()
            await eventually(lambda: is_red(session, agent))
            await half(session, agent)
            ring.kill("eu")
            await half_is_there(agent)
            await ring.start("eu")
            await eventually(lambda: is_ready(session, agent))
            page = await send(session, agent, "GET", "/v1/boards/cup/entries?limit=1")
            assert page["total"] == MEMBERS  # ready means that ranks are right
            writers.stop.set()
            readers.stop.set()
        await equal(session, agent, writers)
        assert readers.seen[f"in Redis {MEMBERS}"] > 0
        assert any(key.startswith("ready 503") for key in readers.seen), readers.seen


async def fill(session: aiohttp.ClientSession, agent: LocalAgent, members: int) -> None:
    position = ""
    for start in range(0, members, 10_000):
        entries = [{"member": name_of(start + i), "add": 1} for i in range(10_000)]
        said = await send(session, agent, "POST", "/v1/boards/cup/entries", {"entries": entries})
        position = said["position"]

    async def whole() -> bool:
        status, page = await answer(
            session, agent, "GET", f"/v1/boards/cup/entries?limit=1&after={position}"
        )
        return status == 200 and page["total"] == members

    await eventually(whole)


async def half(session: aiohttp.ClientSession, agent: LocalAgent) -> None:
    """Wait until the first of the two windows is half filled, or the rebuild has ended."""
    began = False

    async def there() -> bool:
        nonlocal began
        _, said = await answer(session, agent, "GET", "/v1/rebuild")
        began = began or bool(said["boards"]) or said["phase"] == "rebuilding"
        filled = said["total"] and said["done"] >= said["total"] / 4
        return bool(filled) or (began and not said["boards"] and said["phase"] == "following")

    await eventually(there, steady=True)


async def half_is_there(agent: LocalAgent) -> None:
    """The agent died in the middle: one window is missing, and the other is whole or missing."""
    async with Redis.from_url(agent.redis_url) as redis:
        rebuilding, batch = await redis.hmget("lb:{s0}:wm", "rebuilding", "batch")
        assert rebuilding == batch is not None
        metas = await redis.keys("lb:{s0}:cup:*:meta")
        sizes = [await redis.zcard(key.removesuffix(b":meta")) for key in metas]
        assert [*filter(None, sizes)] in ([], [MEMBERS])  # tomorrow's window may exist already


async def is_red(session: aiohttp.ClientSession, agent: LocalAgent) -> bool:
    return (await answer(session, agent, "GET", "/readyz?for=ranks"))[0] == 503


async def is_ready(session: aiohttp.ClientSession, agent: LocalAgent) -> bool:
    return (await answer(session, agent, "GET", "/readyz?for=ranks"))[0] == 200


async def equal(session: aiohttp.ClientSession, agent: LocalAgent, writers: Writers) -> None:
    """Every acknowledged write is there, Redis equals SQLite, and every key has its end."""
    after = await send(
        session, agent, "POST", "/v1/boards/cup/entries", {"member": name_of(0), "add": 0}
    )
    writers.sure[name_of(0)] += 0
    await send(session, agent, "GET", f"/v1/boards/cup/entries?limit=1&after={after['position']}")
    async with Redis.from_url(agent.redis_url) as redis:
        rows = cast("list[tuple[bytes, float]]", await redis.zrange(KEY, 0, -1, withscores=True))
        assert len(rows) == MEMBERS
        for name, score in rows:
            least = 1 + writers.sure[name.decode()]
            assert least <= score <= least + writers.unsure[name.decode()], name
        for key in cast("list[bytes]", await redis.keys("lb:*")):
            assert b":new" not in key, key
            ends = await redis.pttl(key.decode())
            assert (ends > 0) == (b":day:" in key), (key, ends)
    await send(session, agent, "POST", "/v1/audit", {})

    async def audited() -> bool:
        _, said = await answer(session, agent, "GET", "/v1/audit")
        if said["state"] == "running":
            return False
        assert (said["state"], said["found"]) == ("done", 0), said
        assert all(not part["skipped"] for part in said["boards"]), said
        return True

    await eventually(audited)
