"""Any process reads the ranks of all shards from Redis: single server, Sentinel and Cluster."""

import os
import signal
import time
from contextlib import AsyncExitStack, contextmanager
from math import inf
from random import Random

import aiohttp
import pytest
import pytest_asyncio

from agent.entry import rfc3339
from agent.ranks.client import RankClient
from agent.ranks.keys import watermark_in
from agent.ranks.profiles import fetch_profiles, profile_keys
from bench import rank_servers
from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.local_ring_rig import SETTINGS, ask, members, process_at, send
from tests.integration.shards.test_shards import SHARDS
from tests.oracles.scores import Rules, ranked
from tests.waiting import eventually

pytestmark = pytest.mark.asyncio(loop_scope="module")


class Region:
    def __init__(self, agent, session):
        self.agent, self.session = agent, session

    async def request(self, path, method="GET", body=None):
        return await ask(self.session, method, f"{self.agent.url}/v1/boards/{path}", body)

    async def ok(self, *request):
        status, body = await self.request(*request)
        assert status == 200, body
        return body

    async def write(self, board, entries):
        position = (await self.ok(f"{board}/entries", "POST", {"entries": entries}))["position"]
        await self.ok(f"{board}/entries?after={position}")
        return position

    @contextmanager
    def killed(self, shard):
        """Kill a shard, and keep the supervisor from restarting it."""
        self.agent.process.send_signal(signal.SIGSTOP)
        try:
            os.kill(process_at(self.agent.port + shard), signal.SIGKILL)
            yield
        finally:
            self.agent.process.send_signal(signal.SIGCONT)


@pytest_asyncio.fixture(
    scope="module", loop_scope="module", params=["single", "sentinels", "cluster"]
)
async def region(request, tmp_path_factory):
    settings, urls = {**SETTINGS, "ring": {**SETTINGS["ring"], "shards": SHARDS}}, {}
    async with AsyncExitStack() as stack:
        if request.param != "single":
            servers = getattr(rank_servers, request.param)(tmp_path_factory.mktemp("redis"))
            urls["eu"] = (await stack.enter_async_context(servers)).url
        if request.param == "sentinels":
            settings["redis"] = {**settings.get("redis", {}), "read": "replica"}
        ring = LocalRing(["eu"], settings=settings, redis_urls=urls)
        await stack.enter_async_context(ring)
        yield Region(ring["eu"], await stack.enter_async_context(aiohttp.ClientSession()))


def rows(entries):
    return [(entry["rank"], entry["member"], entry["score"]) for entry in entries]


def expected_rows(scores, times, ties, order):
    standings = {name: (score, times[name]) for name, score in scores.items()}
    return [line[:3] for line in ranked(Rules("sum", order, ties), standings, tie_max=inf)]


async def test_profiles_are_read_from_the_hash_of_every_shard(region):
    names = {members(shard, 1, SHARDS, "named")[0]: f"Name {shard}" for shard in range(SHARDS)}
    body = {"profiles": [{"member": member, "name": name} for member, name in names.items()]}
    await send(region.session, region.agent, "POST", "/v1/profiles", body)
    await region.ok("named", "PUT", {"rule": "sum"})
    await region.write("named", [{"member": member, "add": 1} for member in [*names, "nameless"]])
    redis, owners = RankClient(region.agent.redis_url, 5.0, 1), []
    for shard in range(SHARDS):
        ((node, _),) = await redis.by_node([shard])
        owners.append(await node.command("HMGET", profile_keys(shard).watermark, "ring", "region"))
    fetched = await fetch_profiles(redis, dict(enumerate([name] for name in names)), owners)
    await redis.close()
    stored = [
        (fetched[shard].profiles[0].name, fetched[shard].is_current) for shard in range(SHARDS)
    ]
    assert stored == [(name, True) for name in names.values()]

    async def shown():
        page = await region.ok("named/entries?profiles=true&limit=101")
        return {row["member"]: row["profile"] and row["profile"]["name"] for row in page["entries"]}

    await eventually(shown, equals=names | {"nameless": None})


async def assert_reads(region, board, expected):
    for index, row in enumerate(expected):
        assert rows([await region.ok(f"{board}/entries/{row[1]}")]) == [row]
        member = await region.ok(f"{board}/entries/{row[1]}?neighbors=1")
        assert rows([member]) == [row]
        assert rows(member["neighbors"]) == expected[:index][-1:] + expected[index + 1 :][:1]
    for offset in range(3, len(expected) - 2, 5):
        page = await region.ok(f"{board}/entries?offset={offset}&limit=2")
        assert (rows(page["entries"]), page["total"]) == (expected[offset:][:2], len(expected))
        for cursor, start in ((page["next"], offset + 2), (page["previous"], offset - 2)):
            other = await region.ok(f"{board}/entries?cursor={cursor}&limit=2")
            assert (rows(other["entries"]), other["offset"]) == (expected[start:][:2], start)
    friends = await region.ok(f"{board}/among", "POST", {"members": [row[1] for row in expected]})
    assert rows(friends["entries"]) == expected


@pytest.mark.parametrize("order", ["high", "low"])
@pytest.mark.parametrize("ties", ["first", "last", "shared", "member"])
async def test_reads_match_a_plain_sort(region, ties, order):
    board, random, now_ms = f"{ties}-{order}", Random(1), time.time_ns() // 10**6
    definition = {"rule": "sum", "ties": ties, "order": order, "score": {"min": -7, "max": 7}}
    await region.ok(board, "PUT", definition)
    scores = {f"m{n}": random.choice((-7, 1, 7)) for n in range(24)}
    times = {name: now_ms - random.randrange(2) for name in scores}
    entries = [{"member": name, "add": scores[name], "at": times[name]} for name in scores]
    await region.write(board, entries)
    await assert_reads(region, board, expected_rows(scores, times, ties, order))
    assert (await region.ok(f"{board}/entries/m1"))["reached_at"] == rfc3339(times["m1"])
    for score in (-8, -7, 0, 1, 7, 8):
        better = sum(each < score if order == "low" else each > score for each in scores.values())
        tied = list(scores.values()).count(score)
        response = await region.ok(f"{board}/rank?score={score}")
        assert (response["rank"], response["tied"]) == (1 + better + tied * (ties == "first"), tied)


async def test_rank_of_a_score_and_ranks_without_details(region):
    await region.ok("dry", "PUT", {"rule": "best"})
    assert (await region.ok("dry/rank?score=60"))["rank"] == 1
    await region.write("dry", [{"member": f"m{n}", "score": n} for n in (90, 50, 10)])
    response = await region.ok("dry/rank?score=60")
    assert (response["rank"], response["total"]) == (2, 3)
    await region.write("dry", [{"member": members(3, 1, SHARDS)[0], "score": 99, "data": 5}])
    for details, data in (("true", 5), ("false", None)):
        response = await region.ok(f"dry/entries/{members(3, 1, SHARDS)[0]}?details={details}")
        assert (response["rank"], response["data"]) == (1, data)
    for query, status in (("", 400), ("score=", 400), ("score=x", 400), (f"score={2**60}", 422)):
        assert (await region.request(f"dry/rank?{query}"))[0] == status


async def test_ranks_outlive_a_shard_but_not_its_sorted_set(region):
    scores = {
        name: n + 1 for shard in range(SHARDS) for n, name in enumerate(members(shard, 2, SHARDS))
    }
    for board in ("sparse", "down"):
        await region.ok(board, "PUT", {"rule": "sum", "ties": "member"})
    await region.write("sparse", [{"member": members(0, 1, SHARDS)[0], "add": 1}])
    position = await region.write("down", [{"member": m, "add": n} for m, n in scores.items()])
    expected = expected_rows(scores, scores, "member", "high")
    with region.killed(1):
        await assert_reads(region, "down", expected)
        assert (await region.ok("sparse/entries"))["total"] == 1
        before = await region.ok(f"down/entries?after={position}")
        await region.write("sparse", [{"member": members(0, 1, SHARDS)[0], "add": 1}])
        redis = RankClient(region.agent.redis_url, 5.0, 1, shard=1)
        frozen_ms = watermark_in(*await redis.hashes([redis.keys.watermark])).as_of["eu"]

        async def as_of_stops_at_the_dead_shard():
            return (await region.ok("down/entries?offset=1"))["as_of"] == {"eu": rfc3339(frozen_ms)}

        await eventually(as_of_stops_at_the_dead_shard)
        assert rows(before["entries"]) == expected
        unwritten = position.split(",")[1].split("-")[0] + "-ffffff-ffffff"
        assert (await region.request(f"down/entries?after={unwritten}"))[0] == 503
        assert await redis.command("UNLINK", redis.keys.board("down", "all")) == 1
        await redis.close()

        async def fails():  # a replica may still have the set
            _, body = await region.request("down/entries?offset=1")
            assert body.get("total") in (None, len(scores))
            return body.get("code") == "rebuilding"

        await eventually(fails)

    async def recovers():
        return (await region.request("down/entries?offset=1"))[0] == 200

    await eventually(recovers)
    await assert_reads(region, "down", expected)


async def test_a_write_to_a_lost_set_does_not_yield_a_partial_board(region):
    await region.ok("lost", "PUT", {"rule": "sum"})
    entries = [{"member": name, "add": 1} for name in members(2, 5, SHARDS)]
    await region.write("lost", entries)
    redis = RankClient(region.agent.redis_url, 5.0, 1, shard=2)
    assert await redis.command("UNLINK", redis.keys.board("lost", "all")) == 1
    await redis.close()
    position = (await region.ok("lost/entries", "POST", entries[0]))["position"]

    async def is_served():
        status, body = await region.request(f"lost/entries?after={position}")
        assert status == 503 or body["total"] == 5
        return status == 200

    await eventually(is_served)
