"""A reader's exact and estimated ranks over sorted sets that the test writes itself."""

import asyncio
import math
from bisect import bisect_left, insort
from contextlib import AsyncExitStack
from dataclasses import replace
from random import Random
from types import SimpleNamespace

import pytest

from agent.errors import Unavailable
from agent.ranks.client import ACL_RULES, RankClient
from agent.ranks.embedded import as_agent
from agent.ranks.estimates import CHECK_MAX_S, CHECK_S, READS_MIN, EstimatingRanks
from agent.ranks.histogram import EXACT_RANKS
from agent.ranks.keys import Claim, Keys, Watermark, meta_of
from agent.ranks.samples import (
    AGE_MAX_MS,
    HURRIED_CALLS,
    HURRY_S,
    LOOKUPS_MAX,
    REFRESH_MIN_MS,
    REFRESH_MS,
    fetch_samples,
)
from agent.ranks.scripts import RANKS
from agent.shards import name_of_shard, shard_of
from bench import rank_servers
from tests.integration.fixtures.projection_rig import NOW_MS, no_times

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
        client = self.client(as_agent(url or self.url))
        return EstimatingRanks(config, client, None, watermarks, None, no_times, clock=self.clock)

    async def estimating(self, url=None, member=FAR):
        """A reader that has samples, and no longer refreshes them."""
        ranks = self.reader(url)
        for now_s in (self.now_s - REFRESH_MIN_MS / 1000, self.now_s):
            self.now_s = now_s
            for _ in range(READS_MIN + 1):
                assert (await ranks.estimate(self.placed, member)).exact
            await self.refresh(ranks)
        assert not (await ranks.estimate(self.placed, member)).exact
        return ranks

    async def refresh(self, ranks):
        """Take the samples that are due. Shared ones are deleted, as they age by Redis's clock."""
        while not ranks._due.empty():
            for key in await self.command(0, "KEYS", "tr:*:samples:*"):
                await self.command(0, "UNLINK", key)
            await ranks._refresh(ranks._due.get_nowait())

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
    region.now_s = AGE_MAX_MS / 2000
    assert not (await ranks.estimate(region.placed, FAR)).exact
    region.now_s = AGE_MAX_MS / 1000
    for _ in range(2 * READS_MIN):
        view = await ranks.estimate(region.placed, FAR)
        assert (view.exact, view.as_of) == (True, {"eu": 2})


@pytest.mark.parametrize("split", [False, True])
async def test_neighbors_and_batches_read_only_their_members_shards(region, split):
    await region.fill(LARGE)
    ranks, top = await region.estimating(), region.expected()[0][1]
    ranks.sets.must_split = split
    commands = await region.commands_of(ranks.estimate(region.placed, FAR, 2))
    assert (commands["evalsha"], commands["hmget"], commands["zrevrange"]) == (1, 1, 1)
    commands = await region.commands_of(ranks.estimates(region.placed, [FAR, "m2001", "m2002"]))
    assert (commands["zrevrank"], commands.get("zcount")) == (3, None)
    views = await ranks.estimates(region.placed, [FAR, top, "unranked", FAR])
    assert [view.member and (view.member.member, view.exact) for view in views] == [
        (FAR, False),
        (top, True),
        None,
        (FAR, False),
    ]


class Game:
    """Players who join and add points at fixed rates, with their ranks from one sorted list."""

    def __init__(self, region, joins_per_s, plays_per_s):
        self.region, self.rates = region, (joins_per_s, plays_per_s)
        self.random, self.scores, self.order = Random(5), [], []

    def key(self, player):
        return self.scores[player], b"%d" % player

    async def play(self, seconds):
        joins, plays = (int(rate * seconds) for rate in self.rates)
        players = self.random.sample(range(len(self.scores)), min(plays, len(self.scores)))
        for player in players:
            del self.order[bisect_left(self.order, self.key(player))]
        players += range(len(self.scores), len(self.scores) + joins)
        self.scores += [0] * joins
        for player in players:
            self.scores[player] += int(self.random.lognormvariate(6, 1))
        if self.order:
            for player in players:
                insort(self.order, self.key(player))
        else:
            self.order = sorted(map(self.key, players))
        await self.region.write({str(player): self.scores[player] for player in players})

    def rank(self, player):
        encoding, key = self.region.placed.encoding, self.key(player)
        if encoding.ties == "shared":
            key = (key[0] + (not encoding.low),)
        ahead = bisect_left(self.order, key)
        return ahead + 1 if encoding.low else len(self.order) - ahead + (len(key) == 1)

    async def check(self, ranks, reads):
        """Check random reads with neighbors, and return whether each far one was estimated."""
        players = self.random.sample(range(len(self.scores)), reads)
        placed, estimated = self.region.placed, []
        views = await asyncio.gather(*(ranks.estimate(placed, str(each), 2) for each in players))
        for player, view in zip(players, views, strict=True):
            rows = [int(entry.member) for entry in view.entries]
            expected = [*map(self.rank, rows)]
            assert rows[view.member_at] == player
            assert [entry.score for entry in view.entries] == [self.scores[row] for row in rows]
            assert [*view.ranks] == pytest.approx(expected, rel=0 if view.exact else 0.01)
            assert [*map(sorted({*view.ranks}).index, view.ranks)] == [
                *map(sorted({*expected}).index, expected)
            ]
            assert expected == sorted(expected)
            assert view.ranks[-1] <= view.total
            assert view.exact or expected[0] > EXACT_RANKS
            if self.rank(player) > EXACT_RANKS:
                estimated.append(not view.exact)
        return estimated


@pytest.mark.parametrize(
    ("age_s", "ties", "order", "share_min"),
    [
        (60, "member", "high", 0.3),
        (60, "shared", "low", 0.3),
        (3_600, "shared", "high", 0.9),
    ],
)
async def test_estimates_stay_within_1_percent_while_a_window_grows(
    region, age_s, ties, order, share_min
):
    await region.fill({}, ties=ties, order=order)
    game, ranks = Game(region, 100_000 / age_s, 100_000 / age_s), region.reader()
    await game.play(age_s)
    estimated = []
    for _ in range(16):
        region.now_s += 0.25
        await game.play(0.25)
        estimated += await game.check(ranks, 60)
        await region.refresh(ranks)
    assert sum(estimated[200:]) / len(estimated[200:]) > share_min


async def test_estimates_stop_while_the_other_shards_do_not_respond(region, monkeypatch):
    await region.fill(LARGE)
    ranks, fetch = await region.estimating(), RANKS.call
    hanging, failure = asyncio.Event(), asyncio.Event()

    async def call(client, keys, arguments):
        if Keys(OTHER).watermark.encode() in keys:
            hanging.set()
            await failure.wait()
            raise TimeoutError
        return await fetch(client, keys, arguments)

    monkeypatch.setattr(RANKS, "call", call)
    region.now_s += CHECK_S
    check = asyncio.create_task(ranks.estimate(region.placed, FAR))
    await hanging.wait()
    assert not (await ranks.estimate(region.placed, FAR)).exact
    failure.set()
    with pytest.raises(Unavailable):
        await check
    region.now_s += CHECK_MAX_S
    for read in (ranks.estimate(region.placed, FAR, 2), ranks.estimates(region.placed, [FAR])):
        with pytest.raises(Unavailable) as raised:
            await read
        assert raised.value.code == "rank_store_down"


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
        return fetch_samples(region.reader().sets, region.redis, region.placed, None, region.clock)

    for name in ("REFRESH_MIN_MS", "REFRESH_MS", "CLAIM_MS"):
        monkeypatch.setattr(f"agent.ranks.samples.{name}", 600_000)
    monkeypatch.setattr("agent.ranks.samples.AGE_MAX_MS", 900_000)
    await region.fill(LARGE)
    redis = region.agent.redis
    assert "zrevrange" in await region.commands_of(fetch())
    assert "zrevrange" not in await region.commands_of(fetch())
    key, claim = sorted(await redis.keys("tr:*"))
    await redis.pexpire(key, 800_000)
    shared = await fetch()
    assert (shared.taken_s <= -100, shared.samples.rates) == (True, [])
    await redis.unlink(claim)
    await region.write({})
    replaced = await fetch()
    assert (replaced.as_of, {*replaced.samples.rates}) == ({"eu": 2}, {0})
    await redis.set(key, "corrupt", keepttl=True)
    assert await fetch() is None
    await redis.unlink(claim)
    assert "zrevrange" in await region.commands_of(fetch())


async def test_samples_are_due_sooner_while_ranks_move(region):
    async def sample_after(scores, earlier):
        region.now_s += 1
        await region.write(scores)
        await region.redis.command("UNLINK", "none", *await region.agent.redis.keys("tr:*"))
        sets = region.reader().sets
        return await fetch_samples(sets, region.redis, region.placed, earlier, region.clock)

    await region.fill(LARGE)
    first = await sample_after({}, None)
    steady = await sample_after({}, first)
    moving = await sample_after({f"new{n}": 9_999 for n in range(500)}, steady)
    intervals_ms = [1000 * (each.due_s - each.taken_s) for each in (first, steady, moving)]
    assert intervals_ms == [REFRESH_MIN_MS, REFRESH_MS, REFRESH_MIN_MS]


async def test_a_sampling_call_makes_a_bounded_number_of_lookups(region, monkeypatch):
    await region.fill({f"m{n}": n for n in range(40_000)})
    sets, lookups = region.reader().sets, []
    read = sets.read

    def counting(source, steps, **options):
        lookups.append(sum(len(step.subject) for step in steps))
        return read(source, steps, **options)

    monkeypatch.setattr(sets, "read", counting)
    sampled = await fetch_samples(sets, region.redis, region.placed, None, region.clock)
    assert max(lookups) == LOOKUPS_MAX < len(sampled.samples.cuts)
    ahead = [*map(sum, zip(*sampled.samples.counts, strict=True))]
    scores = [-cut >> region.placed.encoding.b for cut in sampled.samples.cuts]
    assert ahead == [0, *(39_999 - score for score in scores), 40_000]


async def test_a_very_large_window_has_half_as_many_cuts(region, monkeypatch):
    async def cuts():
        ranks = await region.estimating()
        assert await assert_estimates(region, ranks) > 0.8
        sampled = await fetch_samples(ranks.sets, region.redis, region.placed, None, region.clock)
        return sampled.samples.cuts

    await region.fill({f"m{n}": n * 7 % 40_000 for n in range(40_000)})
    dense = await cuts()
    monkeypatch.setattr("agent.ranks.samples.SPARSE_MEMBERS_MIN", 40_000)
    assert await cuts() == dense[::2]


async def test_a_slow_process_samples_several_shards_per_call(region):
    await region.fill(LARGE)
    ranks, times_s = region.reader(), iter([0.0, 0.0])
    await ranks.member(region.placed, FAR, 0)
    parts = ranks.sets, region.redis, region.placed, None
    expected = (await fetch_samples(*parts, region.clock)).samples
    await region.agent.redis.unlink(*await region.agent.redis.keys("tr:*"))

    async def sample():
        assert (await fetch_samples(*parts, lambda: next(times_s, HURRY_S))).samples == expected

    other_calls = 3 + math.ceil(len(expected.cuts) / LOOKUPS_MAX)  # claim, sizes, store, cuts
    assert (await region.commands_of(sample()))["evalsha"] == HURRIED_CALLS + other_calls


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
