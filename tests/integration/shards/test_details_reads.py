"""With `redis.details`, a rank read gets its rows' details and profiles from its script call."""

import time
from contextlib import AsyncExitStack, asynccontextmanager
from random import Random

import aiohttp
import pytest
import pytest_asyncio
from redis.asyncio import Redis

from agent.entry import rfc3339
from agent.ranks.client import RankClient
from agent.ranks.profiles import READ_PROFILES, profile_keys
from agent.ranks.scripts import RANKS
from bench import rank_servers
from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.local_ring_rig import SETTINGS, members, send
from tests.integration.shards.test_region_reads import Region, expected_rows
from tests.waiting import eventually

pytestmark = pytest.mark.asyncio(loop_scope="module")

SHARDS = 4
NAMES = [f"m{n}" for n in range(30)]
PROFILES = {name: name.upper() for name in NAMES[::2]}


@pytest_asyncio.fixture(scope="module", loop_scope="module", params=["single", "cluster"])
async def region(request, tmp_path_factory):
    settings = {**SETTINGS, "ring": {**SETTINGS["ring"], "shards": SHARDS}}
    settings["redis"], urls = {**settings.get("redis", {}), "details": True}, {}
    async with AsyncExitStack() as stack:
        if request.param == "cluster":
            servers = rank_servers.cluster(tmp_path_factory.mktemp("redis"))
            urls["eu"] = (await stack.enter_async_context(servers)).url
        ring = LocalRing(["eu"], settings=settings, redis_urls=urls)
        await stack.enter_async_context(ring)
        region = Region(ring["eu"], await stack.enter_async_context(aiohttp.ClientSession()))
        region.is_cluster = request.param == "cluster"
        body = {"profiles": [{"member": member, "name": name} for member, name in PROFILES.items()]}
        await send(region.session, region.agent, "POST", "/v1/profiles", body)
        yield region


async def fill(region, board, ties, order):
    """Returns the expected rows of the window, and of the group `clan:a`."""
    random, now_ms = Random(board), time.time_ns() // 10**6
    definition = {"rule": "best", "ties": ties, "order": order, "groups": [{"name": "clan"}]}
    await region.ok(board, "PUT", definition)
    scores = {name: random.choice((1, 2, 2, 2, 3, random.randrange(9))) for name in NAMES}
    times = {name: now_ms // 60_000 * 60_000 - 60_000 * random.randrange(3) for name in NAMES}
    clans = {name: random.choice("aab") for name in NAMES}
    entries = [
        {"member": m, "score": scores[m], "at": times[m], "data": [m], "groups": {"clan": clans[m]}}
        for m in NAMES
    ]
    await region.write(board, entries)
    return [
        [
            (*row, rfc3339(times[row[1]]), [row[1]], PROFILES.get(row[1]))
            for row in expected_rows(chosen, times, ties, order)
        ]
        for chosen in (scores, {name: scores[name] for name in NAMES if clans[name] == "a"})
    ]


def rows(entries):
    fields = ("rank", "member", "score", "reached_at", "data")
    return [(*map(e.get, fields), e["profile"] and e["profile"]["name"]) for e in entries]


async def assert_reads(region, board, expected, group=""):
    """Returns the number of requests."""
    query, count = f"profiles=true{group and f'&group={group}'}", 0
    for index, row in enumerate(expected):
        neighbors = index % 4
        member = await region.ok(f"{board}/entries/{row[1]}?neighbors={neighbors}&{query}")
        around = expected[max(0, index - neighbors) : index] + expected[index + 1 :][:neighbors]
        assert (rows([member]), rows(member["neighbors"])) == ([row], around)
        count += 1
    for offset in range(1, len(expected) + 5, 4):
        page = await region.ok(f"{board}/entries?offset={offset}&limit=3&{query}")
        assert (rows(page["entries"]), page["offset"]) == (expected[offset:][:3], offset)
        count += 1
        for cursor, rest in (
            ("next", expected[offset + 3 :][:3]),
            ("previous", expected[:offset][-3:]),
        ):
            if page[cursor]:
                other = await region.ok(f"{board}/entries?cursor={page[cursor]}&limit=3&{query}")
                assert rows(other["entries"]) == rest
                assert other["offset"] == expected.index(rest[0])
                count += 1
    return count


@asynccontextmanager
async def monitored(url):
    """Yields a list that afterwards has the commands that clients sent, without scripts' own."""
    async with Redis.from_url(url) as redis, redis.monitor() as monitor:
        commands = []
        yield commands
        await redis.echo("end")
        while (seen := await monitor.next_command())["command"] != "ECHO end":
            if seen["client_type"] != "lua":
                commands.append(seen["command"])


@pytest.mark.parametrize("order", ["high", "low"])
@pytest.mark.parametrize("ties", ["first", "last", "shared", "member"])
async def test_rows_match_a_plain_sort(region, ties, order):
    whole, clan = await fill(region, board := f"{ties}-{order}", ties, order)
    await assert_reads(region, board, whole)
    await assert_reads(region, board, clan, "clan:a")


async def test_a_read_needs_one_script_call_and_no_shard(region):
    whole, clan = await fill(region, "calls", "shared", "high")

    async def read_all():
        friends = await region.ok("calls/among?profiles=true", "POST", {"members": NAMES})
        assert rows(friends["entries"]) == whole
        count = await assert_reads(region, "calls", whole)
        return 1 + count + await assert_reads(region, "calls", clan, "clan:a")

    with region.killed(1):
        requests = await read_all()
        if not region.is_cluster:
            async with monitored(region.agent.redis_url) as commands:
                await read_all()
            assert sum(RANKS.digest in each for each in commands) == requests
            assert not any(READ_PROFILES.digest in each for each in commands)
            assert not any(each.startswith("HMGET") and ":details" in each for each in commands)

    async def has_restarted():
        entry = {"member": members(1, 1, SHARDS)[0], "score": 1}
        return (await region.request("calls/entries", "POST", entry))[0] == 200

    await eventually(has_restarted)


@pytest.mark.parametrize("fault", ["missing", "corrupt", "wrong type"])
async def test_what_redis_lacks_comes_from_the_shards(region, fault):
    whole, _ = await fill(region, board := fault.replace(" ", "-"), "first", "high")
    redis = RankClient(region.agent.redis_url, 5.0, 1, shard=2)
    details = redis.keys.board(board, "all") + ":details"
    name = min(PROFILES.keys() & map(bytes.decode, await redis.command("HKEYS", details)))
    if fault == "corrupt":
        assert await redis.command("HSET", details, name, "5") == 0
        assert await redis.command("HSET", profile_keys(2).served, name, "{") == 0
    else:
        assert await redis.command("UNLINK", details) == 1
    if fault == "wrong type":
        await redis.command("SET", details, "text")
    await redis.close()
    await assert_reads(region, board, whole)
