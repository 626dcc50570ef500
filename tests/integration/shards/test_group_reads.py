"""Reads within groups match a plain sort over several shards, on one server and on a cluster."""

import time
from collections import Counter
from contextlib import AsyncExitStack
from random import Random
from urllib.parse import quote

import aiohttp
import pytest
import pytest_asyncio

from bench import rank_servers
from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.local_ring_rig import SETTINGS
from tests.integration.shards.test_region_reads import Region, expected_rows, rows

pytestmark = pytest.mark.asyncio(loop_scope="module")


@pytest_asyncio.fixture(
    scope="module", loop_scope="module", params=[(1, False), (2, False), (2, True)], ids=str
)
async def region(request, tmp_path_factory):
    (shards, is_cluster), urls = request.param, {}
    settings = {**SETTINGS, "ring": {**SETTINGS["ring"], "shards": shards}}
    async with AsyncExitStack() as stack:
        if is_cluster:
            servers = rank_servers.cluster(tmp_path_factory.mktemp("redis"))
            urls["eu"] = (await stack.enter_async_context(servers)).url
        ring = await stack.enter_async_context(
            LocalRing(["eu"], settings=settings, redis_urls=urls)
        )
        yield Region(ring["eu"], await stack.enter_async_context(aiohttp.ClientSession()))


async def assert_group(region, board, group, expected):
    for index, row in enumerate(expected):
        path = f"{board}/entries/{row[1]}?group={group.partition(':')[0]}"
        alone, member = await region.ok(path), await region.ok(f"{path}&neighbors=2")
        for each in (alone, member):
            assert (rows([each]), each["total"], each["group"]) == ([row], len(expected), group)
        assert rows(member["neighbors"]) == expected[:index][-2:] + expected[index + 1 :][:2]
    path = f"{board}/entries?group={quote(group)}&limit=2"
    for offset in range(0, len(expected) + 2, 3):
        page = await region.ok(f"{path}&offset={offset}")
        assert (rows(page["entries"]), page["total"]) == (expected[offset:][:2], len(expected))
        assert (page["next"] is None) == (offset + 2 >= len(expected))
        for cursor, start in ((page["next"], offset + 2), (page["previous"], offset - 2)):
            if cursor:
                other = await region.ok(f"{path}&cursor={cursor}")
                assert (rows(other["entries"]), other["offset"]) == (expected[start:][:2], start)


async def listed(region, board, grouping):
    sizes, cursor = [], ""
    while cursor is not None:
        query = cursor and f"&cursor={quote(cursor)}"
        page = await region.ok(f"{board}/groups/{grouping}?limit=2{query}")
        sizes += [(each["group"], each["size"]) for each in page["groups"]]
        cursor = page["next"]
    return sizes


@pytest.mark.parametrize("order", ["high", "low"])
@pytest.mark.parametrize("ties", ["first", "last", "shared", "member"])
async def test_groups_match_a_plain_sort(region, ties, order):
    board, random, now_ms = f"{ties}-{order}", Random(2), time.time_ns() // 10**6
    definition = {"rule": "sum", "ties": ties, "order": order, "score": {"min": -7, "max": 7}}
    await region.ok(board, "PUT", definition | {"groups": [{"name": "c"}, {"name": "clan"}]})
    scores = {f"m{n}": random.choice((-7, 0, 7)) or 1 for n in range(24)}
    times = {name: now_ms - random.randrange(2) for name in scores}
    clans = {name: random.choice(("a", "a", "a b", "a b", "é")) for name in scores} | {"m0": "z"}
    await region.write(
        board,
        [
            {"member": name, "add": score, "at": times[name], "groups": {"clan": clans[name]}}
            for name, score in scores.items()
        ],
    )
    sizes = sorted(Counter(f"clan:{clan}" for clan in clans.values()).items())
    assert (await listed(region, board, "clan"), await listed(region, board, "c")) == (sizes, [])
    for clan in {*clans.values(), "nobody"}:
        own = {name: score for name, score in scores.items() if clans[name] == clan}
        await assert_group(region, board, f"clan:{clan}", expected_rows(own, times, ties, order))


async def test_each_shard_fills_its_own_divisions(region):
    await region.ok("xp", "PUT", {"rule": "sum", "groups": [{"name": "league", "size": 5}]})
    entries = [{"member": f"m{n}", "add": n, "groups": {"league": "bronze"}} for n in range(23)]
    await region.write("xp", entries)
    sizes = dict(await listed(region, "xp", "league"))
    assert (sum(sizes.values()), max(sizes.values())) == (23, 5)
    assert sum(size < 5 for size in sizes.values()) <= region.agent.shards
    for group in sizes:
        page = rows((await region.ok(f"xp/entries?group={quote(group)}"))["entries"])
        names = sorted((row[1] for row in page), key=lambda name: -int(name[1:]))
        expected = [(rank, name, int(name[1:])) for rank, name in enumerate(names, 1)]
        await assert_group(region, "xp", group, expected)
    status, _ = await region.request(f"xp/entries?group={quote(group)}&offset=10000")
    assert status == (200 if region.agent.shards == 1 else 400)
