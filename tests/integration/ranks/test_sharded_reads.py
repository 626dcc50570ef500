"""A reader's exact and estimated ranks over sorted sets that the test writes itself."""

import asyncio
from bisect import bisect_left
from contextlib import AsyncExitStack, suppress
from dataclasses import replace
from random import Random
from types import SimpleNamespace

import pytest

from agent.errors import Unavailable
from agent.ranks.client import ACL_RULES, RankClient
from agent.ranks.estimates import CHECK_MAX_S, READS_MIN, EstimatingRanks
from agent.ranks.histogram import EXACT_RANKS
from agent.ranks.keys import Claim, Keys, Watermark, meta_of
from agent.ranks.samples import AGE_MAX_MS, HURRIED_CALLS, HURRY_S, fetch_samples
from agent.shards import name_of_shard, shard_of
from cluster.local_ring import rank_servers
from tests.integration.fixtures.projection_rig import NOW_MS
from tests.waiting import eventually

SHARDS = 8
LARGE = {f"m{n}": n // 5 for n in range(20_000)}
FAR = "m2000"  # its rank is about 18,000
OTHER = (shard_of(FAR.encode(), SHARDS) + 1) % SHARDS


class Region:
    """One board in Redis, and readers on a manual clock."""

    def __init__(self, stack, agent, url):
        self.stack, self.agent, self.url = stack, agent, url
        self.redis, self.now_s, self.batch, self.scores = self.client(url), 0.0, 0, {}

    def client(self, url):
        client = RankClient(url, 30.0, 4)
        self.stack.push_async_callback(client.close)
        return client

    def clock(self):
        return self.now_s

    def reader(self, url=None):
        config = replace(self.agent.config, ring=replace(self.agent.config.ring, shards=SHARDS))
        watermarks = SimpleNamespace(watermark=None)
        return EstimatingRanks(
            config, self.client(url or self.url), None, watermarks, clock=self.clock
        )

    async def estimating(self, url=None, member=FAR):
        """A reader that has samples, and no longer refreshes them."""
        ranks = self.reader(url)

        async def is_estimated():
            return not (await ranks.estimate(self.placed, member)).exact

        task = asyncio.create_task(ranks.run())
        try:
            await eventually(is_estimated)
        finally:
            task.cancel()
            with suppress(asyncio.CancelledError):
                await task
        return ranks

    async def command(self, shard, *parts):
        ((node, _),) = await self.redis.by_node([shard])
        return await node.command(*parts)

    async def fill(self, scores, **definition):
        self.agent.define("b", rule="sum", **definition)
        self.placed = self.agent.placed("b")
        await self.write(scores)

    async def write(self, scores):
        self.scores |= scores
        self.batch += 1
        rows = [[] for _ in range(SHARDS)]
        for name, score in scores.items():
            composite = self.placed.encoding.composite(score, NOW_MS)
            rows[shard_of(name.encode(), SHARDS)] += composite, name
        for shard, keys in enumerate(map(Keys, range(SHARDS))):
            if rows[shard]:
                await self.command(shard, "ZADD", keys.board("b", "all"), *rows[shard])
            claim = Claim(name_of_shard("demo", shard, SHARDS), "eu", "eu-1", 1)
            watermark = Watermark(claim, self.batch, self.batch, {}, {"eu": self.batch}, 1)
            meta = meta_of(self.placed) | {"populated": "1"}
            for key, fields in (
                (keys.watermark, watermark.fields()),
                (keys.meta("b", "all"), meta),
            ):
                await self.command(
                    shard, "HSET", key, *(x for pair in fields.items() for x in pair)
                )

    def expected(self):
        """The (rank, member) of all rows, by a plain sort."""
        encoding, scores = self.placed.encoding, self.scores
        names = sorted(scores, key=lambda m: (scores[m], m.encode()), reverse=not encoding.low)
        keys = [scores[name] if encoding.low else -scores[name] for name in names]
        return [
            (1 + (bisect_left(keys, keys[at]) if encoding.ties == "shared" else at), name)
            for at, name in enumerate(names)
        ]

    async def commands_of(self, read):
        """How often a read runs each command, also from scripts."""
        await self.agent.redis.config_resetstat()
        await read
        stats = await self.agent.redis.info("commandstats")
        return {name.removeprefix("cmdstat_"): each["calls"] for name, each in stats.items()}


@pytest.fixture
async def region(agent, server, monkeypatch):
    monkeypatch.setattr("agent.ranks.sorted_sets.STAMP_S", 3_600)
    async with AsyncExitStack() as stack:
        yield Region(stack, agent, server.url)


async def assert_estimates(region, ranks):
    """Returns the share of estimates beyond the top."""
    rows = region.expected()[::37]
    views = await asyncio.gather(*(ranks.estimate(region.placed, name) for _, name in rows))
    for (rank, name), view in zip(rows, views, strict=True):
        assert (view.member.member, view.member.score) == (name, region.scores[name])
        assert view.member.rank == pytest.approx(rank, rel=0 if view.exact else 0.01)
        assert view.exact or rank > EXACT_RANKS
        assert view.total == len(region.scores)
    return sum(not view.exact for view in views) / sum(rank > EXACT_RANKS for rank, _ in rows)


@pytest.mark.parametrize("order", ["high", "low"])
@pytest.mark.parametrize("ties", ["first", "shared"])
@pytest.mark.parametrize("split", [False, True])
async def test_neighbors_match_a_plain_sort_for_ties_of_any_size(region, ties, order, split):
    random, prefixes = Random(1), ("", "a", "B", "é", "p" * 14, "p" * 15, "p" * 31)
    scores = [*range(-60, 60), *[-20] * 9, *[-19] * 50, *[0] * 130, *[30] * 520]
    named = {f"{random.choice(prefixes)}{n}": score for n, score in enumerate(scores)}
    await region.fill(named, ties=ties, order=order)
    ranks, expected = region.reader(), region.expected()
    ranks.sets.must_split = split

    async def check(at, count):
        view, first = await ranks.member(region.placed, expected[at][1], count), max(0, at - count)
        assert [entry[:2] for entry in view.entries] == expected[first : at + count + 1]
        assert (view.member_at, view.total) == (at - first, len(scores))
        assert view.first == (first if count else expected[at][0] - 1)

    await asyncio.gather(*(check(at, (1, 2, 0, 2, 10, 1, 11)[at % 7]) for at in range(len(scores))))
    assert (await ranks.member(region.placed, "unranked", 1)).total == len(scores)


async def test_unchanged_shards_are_not_reported_again(region):
    await region.fill({f"m{n}": n for n in range(100)})
    ranks = region.reader()
    assert (await region.commands_of(ranks.member(region.placed, "m5", 2)))["zcard"] == SHARDS
    commands = await region.commands_of(ranks.member(region.placed, "m5", 2))
    assert (commands.get("zcard"), commands["hmget"], commands["zrevrange"]) == (None, SHARDS, 1)
    await region.write({"new": 100})
    view = await ranks.member(region.placed, "m5", 2)
    assert (view.member.rank, view.total, view.as_of) == (96, 101, {"eu": 2})


@pytest.mark.parametrize(("ties", "order"), [("first", "high"), ("shared", "low")])
async def test_estimates_are_within_1_percent_while_scores_change(region, ties, order):
    await region.fill(LARGE, ties=ties, order=order)
    ranks = await region.estimating(member=region.expected()[18_000][1])
    assert await assert_estimates(region, ranks) > 0.9
    for stride in (401, 53, 7):
        await region.write(dict.fromkeys([*LARGE][::stride], 9_999))
        await assert_estimates(region, ranks)


async def test_an_estimate_reads_one_shard_and_has_the_age_of_its_samples(region):
    await region.fill(LARGE)
    ranks = await region.estimating()
    commands = await region.commands_of(ranks.estimate(region.placed, FAR))
    assert (commands["evalsha"], commands["hmget"], commands.get("zcount")) == (1, 1, None)
    unranked = await ranks.estimate(region.placed, "unranked")
    assert (unranked.member, unranked.total) == (None, len(LARGE))
    await region.write({})
    assert (await ranks.estimate(region.placed, FAR)).as_of == {"eu": 1}
    for region.now_s in (AGE_MAX_MS / 2000, AGE_MAX_MS / 1000):
        assert (await ranks.estimate(region.placed, FAR)).exact  # checks the other shards
    for _ in range(2 * READS_MIN):
        view = await ranks.estimate(region.placed, FAR)
        assert (view.exact, view.as_of) == (True, {"eu": 2})


@pytest.mark.parametrize("key", ["wm", "b:all", "b:all:meta"])
async def test_a_lost_key_fails_exact_reads_at_once_and_estimates_within_a_second(region, key):
    async def unreachable(*_):
        raise Unavailable("busy", "the shard is down")

    await region.fill(LARGE)
    ranks = await region.estimating()
    ranks.sets.ask_owner = unreachable
    assert await region.command(OTHER, "UNLINK", Keys(OTHER).watermark.removesuffix("wm") + key)
    with pytest.raises(Unavailable):
        await ranks.member(region.placed, FAR, 0)
    with pytest.raises(Unavailable):
        await ranks.estimate(
            region.placed, next(m for m in LARGE if shard_of(m.encode(), SHARDS) == OTHER)
        )
    region.now_s += CHECK_MAX_S
    for _ in range(2):
        with pytest.raises(Unavailable):
            await ranks.estimate(region.placed, FAR)


async def test_processes_share_samples(region, monkeypatch):
    def fetch():
        return fetch_samples(region.reader().sets, region.redis, region.placed, region.clock)

    for name, ms in (("AGE_MAX_MS", 900_000), ("REFRESH_MS", 600_000), ("CLAIM_MS", 600_000)):
        monkeypatch.setattr(f"agent.ranks.samples.{name}", ms)
    await region.fill(LARGE)
    redis = region.agent.redis
    assert "zrevrange" in await region.commands_of(fetch())
    assert "zrevrange" not in await region.commands_of(fetch())
    key, claim = sorted(await redis.keys("tr:*"))
    await redis.pexpire(key, 800_000)
    assert (await fetch()).taken_s <= -100
    await redis.pexpire(key, 200_000)
    assert await fetch() is None
    await redis.unlink(claim)
    await region.write({})
    assert (await fetch()).as_of == {"eu": 2}
    await redis.set(key, "corrupt", keepttl=True)
    assert "zrevrange" in await region.commands_of(fetch())


async def test_a_slow_process_samples_several_shards_per_call(region):
    await region.fill(LARGE)
    ranks, times_s = region.reader(), iter([0.0])
    await ranks.member(region.placed, FAR, 0)
    fetch = fetch_samples(ranks.sets, region.redis, region.placed, lambda: next(times_s, HURRY_S))
    assert (await region.commands_of(fetch))["evalsha"] == HURRIED_CALLS + 2  # to claim and store
    assert await assert_estimates(region, await region.estimating()) > 0.9


@pytest.mark.parametrize("restriction", ["documented ACL", "no SET", "full"])
async def test_estimates_do_not_need_to_write(region, restriction):
    await region.fill(LARGE)
    rules = [*ACL_RULES.split(), *["-set"] * (restriction == "no SET")]
    await region.redis.command("ACL", "SETUSER", "reader", "on", ">pw", *rules)
    if restriction == "full":
        await region.redis.command("CONFIG", "SET", "maxmemory", 1)
    await region.estimating(region.url.replace("//", "//reader:pw@"))
    stats = (await region.agent.redis.info("commandstats")).get("cmdstat_set", {})
    assert bool(stats.get("calls")) == (restriction == "documented ACL")


@pytest.mark.slow
async def test_a_cluster_serves_estimates_and_reads_of_any_one_shard(agent, tmp_path):
    async with rank_servers.cluster(tmp_path / "cluster") as servers, AsyncExitStack() as stack:
        region = Region(stack, agent, servers.url)
        await region.fill(LARGE)
        ranks = await region.estimating()
        assert await assert_estimates(region, ranks) > 0.9
        for name in {shard_of(name.encode(), SHARDS): name for name in LARGE}.values():
            assert (await ranks.among(region.placed, [name.encode()])).entries[0].member == name
