"""Each result counts once while regions die, answers are lost, and the client is killed."""

from __future__ import annotations

import asyncio
import json
import os
import signal
import sys
from collections import Counter
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, aclosing, contextmanager
from pathlib import Path

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer
from redis import Redis
from tallyring import AsyncClient, Entry, TooStale, Unreachable

from bench import process_faults
from bench.faulty_proxy import FaultyProxy
from cluster.local_ring.agent import LocalAgent
from cluster.local_ring.board_spec import BoardSpec
from cluster.local_ring.proxy import Direction
from cluster.local_ring.ring import LocalRing
from tests.waiting import eventually

SETTINGS = {"gossip": {"backoff_max_s": 0.5, "interval_s": 0.5}}
PLAYERS, WRITERS = 7, 8
WAITING = 5_000  # entries in the outbox of the process that is killed
DELAY_S = 1.0  # of its links: it is killed before it hears that the first entries are counted

# It fills its outbox, says so, and sends until it is killed.
KILLED = """
import sys, time
from tallyring import Client, Entry
players, waiting = int(sys.argv[1]), int(sys.argv[2])
with Client(sys.argv[4:], outbox=sys.argv[3]) as game:
    game.send_later(*(Entry("b", f"m{n % players}", add=n) for n in range(waiting)))
    print("full", flush=True)
    time.sleep(600)
"""


class Links:
    """Two regions, and a client's link to each."""

    def __init__(self, ring: LocalRing, eu: FaultyProxy, us: FaultyProxy) -> None:
        self.ring, self.eu, self.us = ring, eu, us
        self.urls = [f"http://127.0.0.1:{proxy.address[1]}" for proxy in (eu, us)]

    async def show(self, expected: Counter[str]) -> None:
        """Wait until each region shows exactly this."""
        for agent in self.ring.agents.values():
            async with AsyncClient(agent.url) as game:

                async def equal(game: AsyncClient = game) -> bool:
                    return {entry.member: entry.score for entry in await game.top("b")} == expected

                await eventually(equal)


@pytest.fixture
async def links() -> AsyncIterator[Links]:
    async with AsyncExitStack() as stack:
        ring = await stack.enter_async_context(LocalRing(("eu", "us"), settings=SETTINGS))
        await ring.define([BoardSpec("b", "sum", ties="member")])
        eu, us = [
            await stack.enter_async_context(FaultyProxy(("127.0.0.1", agent.port)))
            for agent in ring.agents.values()
        ]
        yield Links(ring, eu, us)


async def test_regions_die_and_answers_are_lost(links: Links, tmp_path: Path) -> None:
    expected, seen = Counter[str](), Counter[str]()
    ends = asyncio.Event()

    async def play(game: AsyncClient, writer: int) -> None:
        number = 0
        while not ends.is_set():
            number += 1
            member = f"m{(writer + number) % PLAYERS}"
            expected[member] += 3 * number + 1
            game.tally.add("b", member)
            await game.send_later(Entry("b", member, add=2 * number))
            written = await game.add("b", member, number)
            seen["duplicate"] += written.duplicate
            seen["queued"] += written.queued

    async with (
        AsyncClient(links.urls, outbox=tmp_path / "outbox") as game,
        asyncio.TaskGroup() as writers,
    ):
        for writer in range(WRITERS):
            writers.create_task(play(game, writer))
        while not seen["duplicate"]:  # counted, and the answer did not arrive
            links.eu.cut_after(1, Direction.DOWN)
            lost = links.eu.cut_transfers
            await eventually(lambda: links.eu.cut_transfers > lost)  # noqa: B023
        links.ring.kill("eu")
        by_us = links.us.traffic.forwarded_down
        await eventually(lambda: links.us.traffic.forwarded_down > by_us + 10_000)
        links.us.cut()
        await eventually(lambda: seen["queued"] > WRITERS)
        links.us.heal()
        await links.ring.start("eu")
        ends.set()
    await links.show(expected)


async def test_a_killed_process_leaves_its_outbox_to_the_next_one(
    links: Links, tmp_path: Path
) -> None:
    expected = Counter[str]()
    for number in range(WAITING):
        expected[f"m{number % PLAYERS}"] += number
    outbox = tmp_path / "outbox"
    for proxy in (links.eu, links.us):
        proxy.delay(DELAY_S)
    arguments = [str(PLAYERS), str(WAITING), str(outbox), *links.urls]
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-c", KILLED, *arguments, stdout=asyncio.subprocess.PIPE
    )
    assert process.stdout is not None
    assert await process.stdout.readline() == b"full\n"
    async with AsyncClient(links.ring["eu"].url) as observer:

        async def counted() -> int:
            return sum(entry.score for entry in await observer.top("b"))

        await eventually(counted)
        process.kill()
        await process.wait()
        assert 0 < await counted() < expected.total(), "it was killed in the middle"
    for proxy in (links.eu, links.us):
        proxy.delay(0)
    async with AsyncClient(links.urls, outbox=outbox) as game:
        await game.flush()
    await links.show(expected)


async def test_live_tops_leave_connections_to_writes(links: Links) -> None:
    async with AsyncClient(links.ring["eu"].url) as game:
        written = await game.add("b", "ann")
        tops = [game.live("b", after=written) for _ in range(101)]  # many pools allow only 100
        await asyncio.gather(*(anext(top) for top in tops))
        assert (await game.add("b", "ann")).score["all"] == 2
        await asyncio.gather(*(top.aclose() for top in tops))


async def test_a_region_is_not_left_because_a_call_had_little_time(links: Links) -> None:
    async with AsyncClient(links.urls, timeout_s=DELAY_S) as game:
        links.eu.delay(2 * DELAY_S)
        with pytest.raises(Unreachable):
            await game.counter("visits")
        links.eu.delay(0)
        await game.counter("visits")
    assert links.us.traffic.forwarded_down == 0


@pytest.mark.usefixtures("production_deadlines")
async def test_a_read_goes_on_without_a_write_whose_region_died() -> None:
    async with LocalRing(("eu", "us"), links=True, settings=SETTINGS) as ring:
        await ring.define([BoardSpec("b", "sum", ties="member")])
        urls = [ring["eu"].url, ring["us"].url]
        async with AsyncClient(urls, after_s=1.0, timeout_s=5.0) as game:
            first = await game.add("b", "ann", 5)
            async with AsyncClient(ring["us"].url) as us:
                seen = await us.rank("b", "ann", after=first)
                assert (seen.score, seen.includes_after) == (5, True)
                ring.cut_off("eu")
                elsewhere = await us.count("visits", 2)
            assert await game.counter("visits", after=elsewhere) == 2, "the next region has it"
            won = await game.add("b", "ann", 30)
            new = await game.add("b", "zoe", 30)
            counted = await game.count("visits")
            ring.kill("eu")
            rank = await game.rank("b", "ann", after=won)
            assert (rank.score, rank.includes_after) == (5, False)
            assert not (await game.top("b", after=won)).includes_after
            assert not (await anext(game.live("b", after=won))).includes_after
            with pytest.raises(TooStale):  # it may have a rank, which no region knows
                await game.rank("b", "zoe", after=new)
            with pytest.raises(TooStale):
                await game.counter("visits", after=counted)
            again = await game.add("b", "ann")
            assert (await game.rank("b", "ann", after=again)).includes_after


@contextmanager
def paused_ranks(agent: LocalAgent) -> Iterator[None]:
    """Leave a region's Valkey silent, with its connections open."""
    with Redis.from_url(agent.redis_url) as server:
        number = server.info("server")["process_id"]
    os.kill(number, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(number, signal.SIGCONT)


@pytest.mark.usefixtures("production_deadlines")
async def test_reads_leave_a_region_without_ranks(links: Links) -> None:
    async with AsyncClient(links.urls) as game:
        await game.add("b", "ann", 5)
        top = game.live("b")
        await anext(top)
        with paused_ranks(links.ring["eu"]):
            won = await game.add("b", "ann", 30)
            assert won.region == links.urls[0], "it takes writes"
            rank = await game.rank("b", "ann", after=won)
            assert (rank.score, rank.includes_after) == (35, True)
            again = await game.add("b", "ann", 1)
            assert (await game.rank("b", "ann", after=again)).includes_after
            shown = [entry.score for entry in await anext(top)]
            assert shown[0] in (35, 36), "the stream goes on in the other region"
            await game.add("b", "ann", 4)
            while [entry.score for entry in await anext(top)] != [40]:
                pass
        await top.aclose()


async def test_a_read_asks_first_where_the_write_was_taken(links: Links) -> None:
    async with AsyncClient(links.urls) as game, AsyncClient(links.ring["us"].url) as us:
        await us.rank("b", "ann", after=await game.add("b", "ann", 5))
        process_faults.limit_files(links.ring, "eu", 0)  # its disk refuses writes
        won = await game.add("b", "ann", 30)
        assert won.region == links.urls[1]
        before = links.eu.traffic.forwarded_down
        assert (await game.rank("b", "ann", after=won)).includes_after
        assert links.eu.traffic.forwarded_down == before
        process_faults.limit_files(links.ring, "eu", None)


async def test_live_stream_returns_to_the_first_region_if_none_has_ranks(monkeypatch) -> None:
    """Regions that say so at once: an agent needs seconds to see that its Redis is silent."""
    # If this process paused for ELSEWHERE_S between two attempts, eu would be tried again.
    monkeypatch.setattr("tallyring._http.transport.monotonic", lambda: 0.0)
    opened, recovers = Counter[str](), asyncio.Event()
    stale = b'event: stale\ndata: {"code": "rank_store_down", "status": 503}\n\n'
    page = {"board": "b", "window": "all", "total": 0, "as_of": {}, "max_lag_ms": 0, "entries": []}

    async def live(request: web.Request) -> web.StreamResponse:
        region = request.match_info["region"]
        opened[region] += 1
        response = web.StreamResponse(headers={"Content-Type": "text/event-stream"})
        await response.prepare(request)
        await response.write(b"retry: 2000\n\n" + stale)
        await recovers.wait()
        if region == "eu":
            await response.write(f"id: 1\nevent: top\ndata: {json.dumps(page)}\n\n".encode())
        return response

    app = web.Application()
    app.router.add_get("/{region}/v1/boards/b/live", live)
    async with TestServer(app) as server:
        urls = [str(server.make_url(region)) for region in ("/eu", "/us")]
        async with AsyncClient(urls) as game, aclosing(game.live("b")) as top:

            async def first() -> None:
                assert (await anext(top)).total == 0

            async with asyncio.TaskGroup() as group:
                group.create_task(first())
                await eventually(lambda: opened["eu"] == 2)
                with pytest.raises(TimeoutError):
                    await eventually(lambda: opened.total() > 3, within_s=1.0)
                recovers.set()
    assert opened == {"eu": 2, "us": 1}


async def test_a_call_ends_in_time_where_no_answer_comes(monkeypatch) -> None:
    # Only timeout_s can end the call.
    monkeypatch.setattr("tallyring._http.transport.ANSWER_S", 3_600.0)
    async with LocalRing(("eu",)) as ring, AsyncClient(ring["eu"].url, timeout_s=0.5) as game:
        process_faults.pause(ring, "eu")
        with pytest.raises(Unreachable):
            await game.top("b")
        with pytest.raises(Unreachable):
            await game.add("b", "ann")
        process_faults.resume(ring, "eu")
