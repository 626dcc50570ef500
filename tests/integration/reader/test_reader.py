"""A reader gives the responses of an agent, on one shard and on four."""

import asyncio
import gzip
import json
import signal
from contextlib import AsyncExitStack
from functools import partial
from typing import NamedTuple

import aiohttp
import pytest
import pytest_asyncio
from redis.asyncio import Redis

from agent.api.call import runs_on_readers
from agent.api.routes import ROUTES
from bench.local_reader import LocalReader
from cluster.commands.finals.export import verify
from cluster.local_ring.ring import LocalRing
from tests.chaos.ranks import RankServer
from tests.integration.fixtures.local_ring_rig import SETTINGS, ask, assert_no_traceback
from tests.integration.fixtures.regions_rig import at
from tests.waiting import eventually

pytestmark = pytest.mark.asyncio(loop_scope="module")

CUP = {
    "rule": "best",
    "windows": [{"name": "day"}, {"name": "all"}],
    "bands": [{"name": "podium", "top": 3}],
    "groups": [{"name": "country"}],
}
YESTERDAY = f"day:{at()[:10]}"
BOARD = "/v1/boards/cup"
BATCH = [
    {"board": "cup", "member": "m7", "neighbors": 2, "previous": True, "profiles": True},
    {"board": "cup", "member": "m8"},
    {"board": "cup", "member": "nobody"},
    {"board": "cup", "limit": 3, "group": "country:DE"},
    {"board": "cup", "members": ["m1", "m2", "nobody"]},
    {"board": "cup", "window": YESTERDAY, "member": "m3", "final": True},
    {"board": "nothing"},
]
READS = [
    (200, f"{BOARD}/entries"),
    (200, f"{BOARD}/entries?limit=5&profiles=true"),
    (200, f"{BOARD}/entries?offset=7&limit=9&window=all"),
    (200, f"{BOARD}/entries?group=country:MX"),
    (200, "/v1/boards/empty/entries"),
    (200, f"{BOARD}/entries/m7?neighbors=3&previous=true&profiles=true"),
    (200, f"{BOARD}/entries/m7?details=false"),
    (200, f"{BOARD}/entries/m7?exact=false"),
    (200, f"{BOARD}/entries/m7?group=country&neighbors=1"),
    (200, f"{BOARD}/entries/m7?max_lag_ms=600000"),
    (200, f"{BOARD}/groups/country"),
    (200, f"{BOARD}/rank?score=5"),
    (200, f"{BOARD}/among?profiles=true", {"members": ["m9", "m7", "banned", "nobody"]}),
    (200, f"{BOARD}/lookup", {"members": ["m9", "m7", "banned", "nobody"]}),
    (200, "/v1/ranks", {"reads": BATCH}),
    (200, "/v1/ranks/m7?limit=2"),
    (200, "/v1/ranks/m7?cursor=counters&window=day"),
    (404, "/v1/ranks/m7?prefix=cup&window=week"),
    (404, f"{BOARD}/entries/nobody?previous=true"),
    (404, f"{BOARD}/entries/banned"),
    (404, f"{BOARD}/entries?window=day:2020-01-01"),
    (404, "/v1/boards/nothing/entries"),
    (400, f"{BOARD}/entries?limit=many"),
    (400, f"{BOARD}/entries?cursor=what"),
    (400, f"{BOARD}/entries/m7?after=what"),
    # These are forwarded.
    (200, "/v1/profiles/m7"),
    (200, f"{BOARD}/windows/{YESTERDAY}/final?limit=3"),
    (200, BOARD),
    (200, f"{BOARD}/scores?prefix=m1&limit=5"),
    (200, f"{BOARD}/history/m7"),
    (200, "/v1/counters"),
    (404, "/v1/profiles/nobody"),
]


class Region(NamedTuple):
    ring: LocalRing
    reader: LocalReader
    session: aiohttp.ClientSession
    details_url: str | None  # of Redis, if it has details

    async def ask(self, method, path, body=None, url=None):
        return await ask(self.session, method, (url or self.reader.url) + path, body)

    async def ok(self, method, path, body=None):
        status, document = await self.ask(method, path, body)
        assert status == 200, document
        return document

    async def play(self, offset):
        entries = [
            {
                "member": name,
                "score": (number + offset) % 11,
                "data": {"number": number},
                "groups": {"country": "DE" if number % 2 else "MX"},
            }
            for number, name in enumerate([*(f"m{n}" for n in range(30)), "banned"])
        ]
        return (await self.ok("POST", f"{BOARD}/entries", {"entries": entries}))["position"]


@pytest_asyncio.fixture(
    scope="module",
    loop_scope="module",
    params=[(1, False), (4, False), (4, True)],
    ids=["1", "4", "4-details"],
)
async def region(request, tmp_path_factory):
    """Everything is set up through the reader."""
    shards, details = request.param
    settings = SETTINGS | {
        "ring": {"shards": shards},
        "redis": {"details": details},
        "agent": {"clock": "manual"},
        "api": {"shard_read_s": 10.0, "after_wait_s": 8.0},
    }
    async with AsyncExitStack() as stack:
        redis = RankServer(tmp_path_factory.mktemp("redis"))
        stack.push_async_callback(redis.stop)
        await redis.start()
        ring = LocalRing(["eu"], settings=settings, redis_urls={"eu": redis.url})
        await stack.enter_async_context(ring)
        reader = await stack.enter_async_context(LocalReader(ring["eu"]))
        session = await stack.enter_async_context(aiohttp.ClientSession())
        region = Region(ring, reader, session, redis.url if details else None)
        await region.ok("POST", "/v1/clock", {"now": at()})
        await region.ok("PUT", BOARD, CUP)
        await region.ok("PUT", "/v1/boards/empty", {"rule": "sum"})
        await region.ok("PUT", "/v1/profiles/m7", {"name": "Seven", "data": {"avatar": 7}})
        await region.ok("PUT", "/v1/bans/banned", {})
        await region.play(0)
        await region.ok("POST", "/v1/clock", {"now": at(days=1)})
        await region.ok("GET", f"{BOARD}/entries?after={await region.play(4)}")

        async def status(path):
            return (await region.ask("GET", path))[0]

        for path in (f"{BOARD}/windows/{YESTERDAY}/final", "/v1/boards/empty/entries"):
            await eventually(partial(status, path), equals=200, poll_s=0.1)
        yield region
        assert_no_traceback(reader.log)


def timeless(document):
    if isinstance(document, dict):
        return {
            name: [*value] if name == "as_of" else timeless(value)
            for name, value in document.items()
            if name != "max_lag_ms"
        }
    return [*map(timeless, document)] if isinstance(document, list) else document


async def test_reads_equal_those_of_an_agent(region):
    for status, path, *body in READS:
        request = "POST" if body else "GET", path, *(body or [None])
        expected = await region.ask(*request, url=region.ring["eu"].url)
        assert expected[0] == status, (path, expected)
        assert timeless([*await region.ask(*request)]) == timeless([*expected]), path
    own = await region.ok("GET", f"{BOARD}/entries/m7?profiles=true")
    assert (own["score"], own["data"], own["profile"]["name"]) == (0, {"number": 7}, "Seven")


async def test_member_ranks_include_a_write_to_a_new_board(region):
    for number in range(3):
        board = f"/v1/boards/level.{number}"
        await region.ok("PUT", board, {"rule": "best"})
        written = await region.ok("POST", f"{board}/entries", {"member": "m1", "score": number})
        page = await region.ok("GET", f"/v1/ranks/m1?prefix=level.&after={written['position']}")
        assert [row["entry"]["score"] for row in page["boards"]] == [*range(number + 1)]


async def test_member_ranks_wait_for_a_sliding_window(region):
    await region.ok("PUT", "/v1/boards/slide", {"rule": "sum", "windows": [{"name": "last:2d"}]})
    for score in (1, 2):
        written = await region.ok("POST", "/v1/boards/slide/entries", {"member": "m1", "add": 1})
        page = await region.ok("GET", f"/v1/ranks/m1?prefix=slide&after={written['position']}")
        assert page["boards"][0]["entry"]["score"] == score


async def test_details_that_redis_has_lost_come_from_the_shards(region):
    path = f"{BOARD}/entries?window=all&offset=1"
    before = await region.ok("GET", path)
    if region.details_url:
        async with Redis.from_url(region.details_url) as redis:
            lost, corrupt, *_ = await redis.keys("*:cup:all:details")
            await redis.delete(lost)
            await redis.hset(corrupt, mapping=dict.fromkeys(await redis.hkeys(corrupt), "?"))
    rows = (await region.ok("GET", path))["entries"]
    assert rows == before["entries"]
    assert all(row["data"] == {"number": int(row["member"][1:])} for row in rows)


async def test_cursors_of_an_agent_continue_on_a_reader(region):
    _, first = await region.ask("GET", f"{BOARD}/entries?limit=4", url=region.ring["eu"].url)
    second = await region.ok("GET", f"{BOARD}/entries?limit=4&cursor={first['next']}")
    assert second["entries"] == (await region.ok("GET", f"{BOARD}/entries?limit=8"))["entries"][4:]


async def test_after_includes_a_board_that_was_just_defined_on_an_agent(region):
    agent = region.ring["eu"].url
    for number in range(10):
        path = f"/v1/boards/new-{number}"
        await region.ask("PUT", path, {"rule": "sum"}, url=agent)
        _, written = await region.ask("POST", f"{path}/entries", {"member": "a", "add": 3}, agent)
        own = await region.ok("GET", f"{path}/entries/a?after={written['position']}")
        assert own["score"] == 3


async def test_ban_and_its_lift_reach_the_reader(region):
    path = f"{BOARD}/entries/nobody"
    await region.ok("PUT", "/v1/bans/nobody", {})
    assert "banned" in (await region.ask("GET", path))[1]["hint"]
    await region.ok("DELETE", "/v1/bans/nobody")
    assert "banned" not in (await region.ask("GET", path))[1]["hint"]
    assert "banned" in (await region.ask("GET", f"{BOARD}/entries/banned"))[1]["hint"]


async def test_erased_member_disappears(region):
    await region.ok("PUT", "/v1/boards/erasing", {"rule": "sum"})
    await region.ok("PUT", "/v1/profiles/erased", {"name": "Secret"})
    entries = "/v1/boards/erasing/entries"
    written = await region.ok("POST", entries, {"member": "erased", "add": 1})
    page = f"{entries}?profiles=true"
    assert "Secret" in str(await region.ok("GET", f"{page}&after={written['position']}"))

    async def rows():
        return (await region.ok("GET", page))["entries"]

    await region.ok("DELETE", "/v1/members/erased")
    await eventually(rows, equals=[])


async def test_live_stream_follows_writes(region):
    await region.ok("PUT", "/v1/boards/live", {"rule": "sum"})
    entries = "/v1/boards/live/entries"
    position = (await region.ok("POST", entries, {"member": "a", "add": 1}))["position"]
    url = f"{region.reader.url}/v1/boards/live/live?after={position}"
    async with region.session.get(url) as stream:

        async def next_score():
            async for line in stream.content:
                if line.startswith(b"data: ") and "entries" in (page := json.loads(line[6:])):
                    return page["entries"][0]["score"]
            return None

        assert await next_score() == 1
        await region.ok("POST", entries, {"member": "a", "add": 2})
        assert await next_score() == 3


async def test_headers_bodies_and_streams_are_forwarded(region, tmp_path):
    session, url = region.session, region.reader.url
    body = gzip.compress(json.dumps({"by": 5, "at": at(days=1)}).encode())
    headers = {
        "Content-Type": "application/json",
        "Content-Encoding": "gzip",
        "Idempotency-Key": "once",
    }
    for _ in range(2):
        async with session.post(f"{url}/v1/counters/a%2Fb", data=body, headers=headers) as response:
            assert (await response.json())["value"] == 5
    final = f"{url}{BOARD}/windows/{YESTERDAY}/final"
    async with session.get(f"{final}?format=jsonl") as response:
        (export := tmp_path / "export.jsonl").write_bytes(await response.read())
    assert verify(export).header.members == 30
    async with session.head(final) as response:
        tag, length = response.headers["ETag"], response.content_length
    async with session.get(final) as response:
        assert len(await response.read()) == length
    async with session.get(final, headers={"If-None-Match": tag}) as response:
        assert response.status == 304
    for path in ("/v1/peer", "/v1/shard/3.policy"):
        assert (await region.ask("POST", path, {}))[1]["code"] == "unknown_route"


async def test_entries_reach_their_shards_directly_even_on_a_new_board(region):
    agent, members = region.ring["eu"], [f"m{n}" for n in range(8)]

    async def received_by_agents():
        async with region.session.get(f"{agent.url}/metrics?shard=all") as response:
            lines = (await response.text()).splitlines()
        counted = [each for each in lines if each.startswith("tallyring_requests_total")]
        return sum(float(each.split()[-1]) for each in counted if '"/v1/entries"' in each)

    for board in ("likes-1", "likes-2", "likes-3"):
        await region.ask(
            "PUT", f"/v1/boards/{board}", {"rule": "distinct", "members": "players"}, agent.url
        )
        batches = [
            {"entries": [{"board": board, "member": name, "actor": f"a{n}"} for name in members]}
            for n in range(10)
        ]
        await asyncio.gather(*(region.ok("POST", "/v1/entries", each) for each in batches))
        for name in members:
            liked = await region.ok("PUT", f"/v1/boards/{board}/actors/{name}/last")
            assert liked["score"] == {"all": 11}
    assert await received_by_agents() == (30 if agent.shards == 1 else 0)
    _, problem = await region.ask("PUT", "/v1/boards/nothing/actors/m1/a")
    assert problem["code"] == "unknown_board"
    unknown = {"entries": [{"board": "nothing", "member": "m1", "add": 1}]}
    (problem,) = (await region.ok("POST", "/v1/entries?partial=true", unknown))["refused"]
    assert problem["code"] == "unknown_board"


async def test_ranks_are_served_while_the_agents_are_down(region):
    path, ring = f"{BOARD}/entries/m9?details=false&neighbors=1&profiles=true", region.ring
    before = await region.ok("GET", path)
    ring.kill("eu")

    async def lag_ms():
        now = await region.ok("GET", path)
        # The member is in a tie, whose exact times are in the agents' databases or in the details.
        assert timeless(now) == timeless(before) | {"exact": bool(region.details_url)}
        return now["max_lag_ms"]

    async def write_error():
        return (await region.ask("POST", f"{BOARD}/entries", {"member": "m9", "score": 0}))[1]

    async def is_stale():
        return await lag_ms() > 1_500

    await eventually(is_stale, poll_s=0.1)
    assert (await region.ask("GET", f"{path}&max_lag_ms=1000"))[1]["code"] == "too_stale"
    assert (await region.ok("GET", f"{BOARD}/entries"))["total"] == 30
    data = (await region.ok("GET", f"{BOARD}/entries/m9"))["data"]
    assert data == ({"number": 9} if region.details_url else None)
    assert (await write_error())["code"] == "busy"
    await region.ok("GET", "/readyz?for=ranks")

    late = LocalReader(ring["eu"])
    late.launch()
    try:

        async def readiness():
            try:
                return await region.ask("GET", "/readyz", url=late.url)
            except aiohttp.ClientConnectionError:
                return None

        reasons = ["definitions: shard 0 has not responded yet"]
        await eventually(readiness, equals=(503, {"ready": False, "reasons": reasons}))
        assert (await region.ask("GET", path, url=late.url))[1]["code"] == "busy"
        await ring.start("eu")
        await eventually(readiness, equals=(200, {"ready": True, "reasons": []}))
        assert timeless((await region.ask("GET", path, url=late.url))[1]) == timeless(before)
    finally:
        await late.stop()


async def test_processes_share_a_port_and_their_metrics(region):
    async with LocalReader(region.ring["eu"], processes=2) as reader:

        async def get(path):
            async with aiohttp.request("GET", reader.url + path) as response:  # a new connection
                return await response.text()

        async def served():
            await get(f"{BOARD}/entries/m7")
            lines = (await get("/metrics")).splitlines()
            route = 'route="/v1/boards/{board}/entries/{member}",status="2xx"'
            counted = [each for each in lines if each.startswith("tallyring_requests_total")]
            return sorted(each.split('"')[1] for each in counted if route in each)

        await eventually(served, equals=["0", "1"], poll_s=0.05)
        process = reader.process
        process.send_signal(signal.SIGTERM)
        await eventually(lambda: process.returncode, equals=0)


async def test_routes_that_readers_serve_themselves():
    assert {(route.method, route.path) for route in ROUTES if runs_on_readers(route)} == {
        ("GET", "/healthz"),
        ("GET", "/v1/boards/{board}/boards"),
        ("GET", "/v1/boards/{board}/entries"),
        ("GET", "/v1/boards/{board}/entries/{member}"),
        ("GET", "/v1/boards/{board}/groups/{grouping}"),
        ("GET", "/v1/boards/{board}/live"),
        ("GET", "/v1/boards/{board}/rank"),
        ("POST", "/v1/boards/{board}/among"),
        ("POST", "/v1/boards/{board}/live"),
        ("POST", "/v1/boards/{board}/lookup"),
        ("POST", "/v1/ranks"),
        ("GET", "/v1/ranks/{member}"),
        *((route.method, route.path) for route in ROUTES if route.scope == "submit"),
    }
