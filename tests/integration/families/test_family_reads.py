"""Each board of a family gives the responses of an ordinary board with the same entries."""

import json
import random
from contextlib import AsyncExitStack
from types import SimpleNamespace

import aiohttp
import pytest
import pytest_asyncio
from redis.asyncio import Redis

from agent.entry import rfc3339
from agent.ranks.keys import Keys
from bench import rank_servers
from bench.local_reader import LocalReader
from cluster.local_ring.ring import LocalRing
from tests.chaos.ranks import RankServer
from tests.integration.fixtures.local_ring_rig import (
    SETTINGS,
    answered,
    ask,
    assert_no_traceback,
    members,
)
from tests.integration.shards.test_split import audited
from tests.waiting import eventually

pytestmark = pytest.mark.asyncio(loop_scope="module")

NOW_MS = 1_800_000_000_000
DAY_MS = 86_400_000
SUFFIXES = ["a", "a-1", "a.b", "aa"]  # each begins with the first
MEMBERS = [*(f"m{number}" for number in range(45)), "m1 x", "é" * 128]
WINDOWS = [{"name": "all"}, {"name": "day", "certify": False}]
COLUMNS = [{"name": "wins", "min": 0, "max": 999}, {"name": "falls", "min": 0, "max": 999}]
DEFINITIONS = {
    "low": {"rule": "best", "order": "low"},
    "high": {"rule": "best", "ties": "last"},
    "sum": {"rule": "sum", "ties": "shared"},
    "latest": {"rule": "latest", "ties": "member", "decimals": 2},
    "columns": {"rule": "sum", "columns": COLUMNS},
}
# The number of shards, whether Redis has details, and whether it is a cluster.
LAYOUTS = {"1": (1, False, False), "2-details": (2, True, False), "2-cluster": (2, False, True)}
VARYING = {"as_of", "max_lag_ms", "next", "previous_cursor", "origin", "lsn", "position"}


@pytest_asyncio.fixture(scope="module", loop_scope="module", params=LAYOUTS)
async def region(request, tmp_path_factory):
    """With shards, all requests go through a reader."""
    shards, details, is_cluster = LAYOUTS[request.param]
    settings = SETTINGS | {
        "ring": {"shards": shards},
        "redis": {"details": details},
        "agent": {"clock": "manual"},
        "api": {"shard_read_s": 10.0, "after_wait_s": 8.0, "rank_wait_s": 5.0},
    }
    async with AsyncExitStack() as stack:
        folder = tmp_path_factory.mktemp("redis")
        if is_cluster:  # it reads each shard separately
            redis = await stack.enter_async_context(rank_servers.cluster(folder))
        else:
            redis = RankServer(folder)
            stack.push_async_callback(redis.stop)
            await redis.start()
        ring = LocalRing(["eu"], settings=settings, redis_urls={"eu": redis.url})
        url = (await stack.enter_async_context(ring))["eu"].url
        if shards > 1:
            url = (await stack.enter_async_context(LocalReader(ring["eu"]))).url
        session = await stack.enter_async_context(aiohttp.ClientSession())

        async def call(method, path, body=None):
            return await answered(method, lambda: ask(session, method, url + path, body))

        await call("POST", "/v1/clock", {"now": rfc3339(NOW_MS)})
        profiles = [{"member": member, "name": member.upper()[:20]} for member in MEMBERS[::2]]
        assert (await call("POST", "/v1/profiles", {"profiles": profiles}))[0] == 200
        yield SimpleNamespace(
            call=call, redis=redis, shards=shards, audit=lambda: audited(session, url)
        )
        assert_no_traceback(ring["eu"].log)


def comparable(document):
    """A response without its times and cursors, and with the names of the ordinary boards."""

    def kept(fields):
        is_page = "offset" in fields
        omitted = VARYING | ({"previous"} if is_page else set())
        return {name: value for name, value in fields.items() if name not in omitted}

    return json.loads(json.dumps(document).replace("family-", "plain-"), object_hook=kept)


class Twins:
    """Sends each request to a family's boards, and to ordinary boards."""

    def __init__(self, region, kind):
        self.region, self.kind, self.after = region, kind, None

    async def define(self):
        definition = DEFINITIONS[self.kind] | {"windows": WINDOWS}
        names = [f"family-{self.kind}.*", *(f"plain-{self.kind}.{each}" for each in SUFFIXES)]
        for name in names:
            status, document = await self.region.call("PUT", f"/v1/boards/{name}", definition)
            assert status == 200, document

    async def send(self, method, path, body=None, *, status=200):
        """Check that both respond alike. `@` stands for the common start of their names."""
        responses = []
        for start in (f"plain-{self.kind}.", f"family-{self.kind}."):
            own_body = body and json.loads(json.dumps(body).replace("@", start))
            responses.append(await self.region.call(method, path.replace("@", start), own_body))
            if "position" in responses[-1][1]:
                await self.settle(responses[-1][1]["position"])
        (plain_status, plain), (family_status, family) = responses
        assert (family_status, comparable(family)) == (plain_status, comparable(plain)), path
        assert status in (None, plain_status), plain
        return plain, family

    async def settle(self, position):
        assert (await self.region.call("GET", f"/v1/ranks/m0?limit=1&after={position}"))[0] == 200

    def entry(self, rng, **fields):
        """Few scores and times, so that most members are tied in Redis."""
        amount = rng.randrange(6)
        entry = {"member": rng.choice(MEMBERS), "at": NOW_MS - rng.randrange(3_000)}
        if self.kind == "columns":
            return entry | {"add": {"wins": amount, "falls": rng.randrange(2)}} | fields
        if self.kind == "sum":
            return entry | {"add": amount - 2} | fields
        return entry | {"score": amount, "data": {"ghost": rng.randrange(99)}} | fields

    async def compare_reads(self, rng):
        reads = [  # those of different boards share a call to Redis
            {"board": f"@{suffix}", "member": member, "neighbors": rng.randrange(2)}
            for member in rng.sample(MEMBERS, 4)
            for suffix in SUFFIXES
        ]
        await self.send("POST", "/v1/ranks?profiles=true", {"reads": reads})
        for suffix in SUFFIXES:
            board, window = f"/v1/boards/@{suffix}", rng.choice(["all", "day"])
            await self.send("GET", f"{board}/entries?window={window}&profiles=true&limit=500")
            await self.compare_cursors(f"{board}/entries?limit=11&window={window}")
            friends = {"members": rng.sample(MEMBERS, 12)}
            await self.send("POST", f"{board}/among?profiles=true", friends)
            await self.send("POST", f"{board}/lookup", friends)
            await self.send("GET", f"{board}/scores?prefix=m1")
            await self.send("GET", f"{board}/outliers")
            if self.kind != "columns":
                await self.send("GET", f"{board}/rank?score={rng.randrange(6)}")
            for member in rng.sample(MEMBERS, 5):
                query = f"neighbors={rng.choice([0, 2, 12])}&profiles=true&previous=true"
                path = f"{board}/entries/{member}?window={window}&{query}"
                await self.send("GET", path, status=None)
            await self.send("GET", f"{board}/history/{member}?limit=2", status=None)
            reads = [{"member": member, "neighbors": 1}, friends]
            batch = {"reads": [read | {"board": f"@{suffix}"} for read in reads]}
            await self.send("POST", "/v1/ranks", batch)

    async def compare_cursors(self, path):
        """Page to the end, and back once."""
        starts = f"plain-{self.kind}.", f"family-{self.kind}."
        pages = await self.send("GET", f"{path}&offset=2")
        for direction in ("next", "next", "previous"):
            assert (pages[0][direction] is None) == (pages[1][direction] is None)
            if pages[0][direction] is not None:
                paths = [
                    f"{path.replace('@', start)}&cursor={page[direction]}"
                    for start, page in zip(starts, pages, strict=True)
                ]
                pages = [(await self.region.call("GET", each))[1] for each in paths]
                assert comparable(pages[1]) == comparable(pages[0])


@pytest.mark.parametrize("kind", DEFINITIONS)
async def test_boards_of_a_family_respond_like_ordinary_boards(region, kind):
    twins, rng = Twins(region, kind), random.Random(kind)
    await twins.define()
    await twins.send("GET", "/v1/boards/@a/entries?limit=500")
    entries = [twins.entry(rng, board=f"@{rng.choice(SUFFIXES[:3])}") for _ in range(250)]
    await twins.send("POST", "/v1/entries", {"entries": entries})
    for _ in range(4):
        path = f"/v1/boards/@{rng.choice(SUFFIXES)}/entries?neighbors=2&profiles=true"
        await twins.send("POST", path, twins.entry(rng))
    await twins.compare_reads(rng)

    await twins.send("DELETE", "/v1/boards/@a/entries/m2")
    await twins.send("PUT", "/v1/boards/@a-1/bans/m3", {})
    _, ban = await region.call("PUT", "/v1/bans/m4", {})
    await twins.settle(ban["position"])
    await twins.compare_reads(rng)
    _, lift = await region.call("DELETE", "/v1/bans/m4")
    await twins.settle(lift["position"])

    if isinstance(region.redis, RankServer):
        await region.redis.flush()
    _, written = await twins.send("POST", "/v1/boards/@a.b/entries", twins.entry(rng))
    await twins.compare_reads(rng)
    assert written["entries"][0]["member"] in MEMBERS


async def test_audit_finds_no_difference(region):
    audit = await region.audit()
    assert (audit["found"], audit["error"]) == (0, ""), audit


@pytest.mark.parametrize("region", ["1", "2-details"], indirect=True)
async def test_audit_repairs_a_missing_and_a_stray_element(region):
    ann, bob, eve = members(0, 3, region.shards)
    await region.call("PUT", "/v1/boards/damaged.*", {"rule": "best"})
    entries = [{"member": ann, "score": 1}, {"member": bob, "score": 2}]
    _, written = await region.call("POST", "/v1/boards/damaged.a/entries", {"entries": entries})

    async def ranked():
        path = f"/v1/boards/damaged.a/entries?after={written['position']}"
        return [row["member"] for row in (await region.call("GET", path))[1]["entries"]]

    assert await ranked() == [bob, ann]
    async with Redis.from_url(region.redis.url) as redis:
        key = Keys().board("damaged.*", "all")
        *_, best = await redis.zrange(key, 0, -1)
        await redis.zrem(key, best)
        await redis.zadd(key, {best.removesuffix(bob.encode()) + eve.encode(): 0})
    await region.call("POST", "/v1/audit", {"repair": True, "boards": ["damaged.*"]})
    await eventually(ranked, equals=[bob, ann])
