"""The group index follows entries, bans, erasures and definitions, and heals like the ranks."""

import asyncio
from collections import defaultdict
from contextlib import suppress
from random import Random

import pytest

from agent.boards.groupings import Grouping
from agent.boards.windows.spec import WindowSpec
from agent.entry import Entry
from agent.errors import Unavailable
from agent.ranks import reads
from agent.ranks.embedded import USER
from agent.ranks.group_index import index_keys, sort_key
from agent.ranks.group_ranks import group_sizes, selection_of
from agent.repair.redis_compare import WindowComparer, compare_keys
from agent.repair.redis_scrubber import RedisScrubber
from agent.replica.corrections import Correct
from tests.integration.fixtures.projection_rig import KEYS, rig
from tests.waiting import eventually

COUNTRY, CLAN = Grouping("country"), Grouping("clan")
SET = KEYS.board("b", "all")
INDEX, MEMBERS = index_keys(SET)


async def shown(agent):
    """Every listed group's scores; None while the index cannot be read."""
    placed, ranks, groups = agent.placed("b"), agent.ranks, {}
    with suppress(Unavailable):
        for grouping in placed.definition.groups:
            for value, _, _ in (await group_sizes(ranks, placed, grouping, b"", 1_000)).sizes:
                text = f"{grouping.name}:{value.decode()}"
                selection = selection_of(placed.definition.groups, text, True)
                view = await ranks.page(placed, 0, 5_000, selection)
                groups[text] = {row.member: row.score for row in view.entries}
        return groups
    return None


async def shows(agent, expected):
    await eventually(lambda: shown(agent), equals=expected)
    await agent.rebuilt()


async def differences(agent):
    placed, log = agent.placed("b"), agent.committer.state.log
    result = await WindowComparer(agent.async_store, agent.client, placed, log).compare_all()
    return result.reason or (result.count, result.unsettled)


def add(agent, member, amount=1, **groups):
    agent.write("b", [Entry(member, add=amount, groups=groups)])


@pytest.mark.parametrize("rule", ["sum", "best", "mean", "distinct"])
async def test_random_history_matches_a_plain_model(agent, rule):
    random, amounts, groups, banned = Random(rule), defaultdict(list), defaultdict(dict), set()
    options = {"min_entries": 2} if rule == "mean" else {}
    agent.define("b", rule=rule, groups=(COUNTRY, CLAN), **options)

    def score(values):
        if rule == "mean":
            return sum(values) * 1_000 // len(values) if len(values) >= 2 else None
        return {"sum": sum, "best": max, "distinct": len}[rule](values) if values else None

    def expected():
        result = defaultdict(dict)
        for member, named in groups.items():
            if member not in banned and (total := score(amounts[member])) is not None:
                for name, value in named.items():
                    if value:
                        result[f"{name}:{value}"][member] = total
        return result

    def entry(member):
        names = random.sample(["country", "clan"], random.randint(0, 2))
        named = {name: random.choice(["a", "ab", "é:/", None]) for name in names}
        groups[member] |= named
        if rule == "distinct" and random.random() < 0.4:  # a group without a score
            return Entry(member, actor="nobody", present=False, groups=named)
        amount = random.randint(0 if rule == "best" else -5, 9)
        amounts[member].append(amount)
        if rule == "distinct":
            return Entry(member, actor=str(len(amounts[member])), groups=named)
        return Entry(member, **{"score" if rule == "best" else "add": amount}, groups=named)

    async with agent.projecting():
        for step in range(40):
            agent.write("b", [entry(f"m{random.randrange(8 + 3 * step)}") for _ in range(9)])
            member = f"m{random.randrange(8)}"
            (agent.lift if member in banned else agent.ban)(member)
            banned ^= {member}
            if step == 15:
                await agent.redis.flushall()
            if step == 25:
                agent.projector.rebuild(["b"])
            if step % 4 == 3:
                await shows(agent, expected())
        await eventually(lambda: differences(agent), equals=(0, 0))


async def test_concurrent_group_reads_are_batched_like_plain_reads(agent):
    agent.define("b", rule="sum", groups=(COUNTRY,))
    for n in range(6):
        add(agent, f"m{n}", 10 - n, country=f"c{n % 2}")
    async with agent.projecting():
        await eventually(lambda: shown(agent))
        placed = agent.placed("b")
        within = selection_of((COUNTRY,), "country", False)
        for groups, ranks in [
            ([within], [1, 1, 2, 2, 3, 3]),
            ([within, None], [1, 1, 2, 2, 3, 3, 1, 2, 3, 4, 5, 6]),
        ]:
            views = await asyncio.gather(
                *(agent.ranks.member(placed, f"m{n}", 0, each) for each in groups for n in range(6))
            )
            assert [view.member.rank for view in views] == ranks
            assert len({id(view.reading) for view in views}) == 2 * len(groups)  # one, then five


async def test_a_backfill_of_several_chunks_includes_concurrent_changes(agent):
    agent.define("b", rule="sum", groups=(COUNTRY, CLAN, Grouping("x"), Grouping("y")))
    expected = defaultdict(dict)
    agent.write("b", [Entry(f"m{n}", add=n, groups={"y": f"{n % 3}"}) for n in range(2_500)])
    async with agent.projecting():
        for n in range(2_500):
            expected[f"y:{n % 3 if n % 500 else 'moved'}"][f"m{n}"] = n + (n % 500 == 0)
            if n % 500 == 0:
                add(agent, f"m{n}", y="moved")
                await agent.moving()
        await shows(agent, expected)


async def test_a_full_step_of_new_groups_fits_the_lua_stack(agent):
    agent.define("b", rule="sum", groups=tuple(map(Grouping, "wxyz")))
    for version in "12":
        named = [dict.fromkeys("wxyz", f"{version}-{n}") for n in range(300)]
        agent.write("b", [Entry(f"m{n}", add=1, groups=each) for n, each in enumerate(named)])
    async with agent.projecting():
        await eventually(lambda: differences(agent), equals=(0, 0))


async def test_erasure_and_retirement_leave_nothing(agent):
    agent.define("b", rule="sum", groups=(COUNTRY,))
    add(agent, "ann", country="DE")
    add(agent, "secret", country="Secret")
    async with agent.projecting():
        await shows(agent, {"country:DE": {"ann": 1}, "country:Secret": {"secret": 1}})
        agent.erase("secret")
        await shows(agent, {"country:DE": {"ann": 1}})
        stored = await agent.redis.hgetall(MEMBERS), await agent.redis.zrange(INDEX, 0, -1)
        assert "ecret" not in repr(stored)
        agent.retire("b")
        await eventually(lambda: agent.redis.keys(f"{SET}*"), equals=[])


async def test_a_removed_score_returns_in_its_group(agent):
    agent.define("b", rule="best", groups=(COUNTRY,))
    async with agent.projecting():
        agent.write("b", [Entry("ann", score=5, groups={"country": "DE"})])
        await shows(agent, {"country:DE": {"ann": 5}})
        agent.run(Correct("b", b"ann", None, None))
        await shows(agent, {})
        agent.run(Correct("b", b"ann", 3, None))
        await shows(agent, {"country:DE": {"ann": 3}})


async def test_groupings_change_while_the_board_is_served(agent):
    agent.define("b", rule="sum")
    add(agent, "ann", 5)
    async with agent.projecting():
        await agent.serving({"ann": 5}, "b")
        assert await agent.redis.exists(INDEX, MEMBERS) == 0
        assert not await agent.redis.hexists(f"{SET}:meta", "groups")
        agent.define("b", rule="sum", groups=(COUNTRY,))
        add(agent, "ann", 0, country="DE")
        while await shown(agent) != {"country:DE": {"ann": 5}}:
            assert await agent.scores("b") == {"ann": 5}
    agent.define("b", rule="sum", groups=(CLAN, COUNTRY))
    add(agent, "ann", clan="x")
    async with agent.projecting():
        await shows(agent, {"country:DE": {"ann": 6}, "clan:x": {"ann": 6}})
        agent.define("b", rule="sum")
        await eventually(lambda: agent.redis.exists(INDEX, MEMBERS), equals=0)
        assert await agent.scores("b") == {"ann": 6}


@pytest.mark.parametrize("lost", [[INDEX], [MEMBERS], [INDEX, MEMBERS], [SET]])
async def test_a_lost_key_fails_reads_until_it_is_rebuilt(agent, lost, monkeypatch):
    monkeypatch.setattr(reads, "INDEX_TRIES", 1)
    agent.define("b", rule="sum", groups=(COUNTRY,))
    add(agent, "ann", country="DE")
    async with agent.projecting():
        await shows(agent, {"country:DE": {"ann": 1}})
    assert await agent.redis.delete(*lost) == len(lost)
    assert await shown(agent) is None
    add(agent, "bo", country="DE")
    async with agent.projecting():
        while (groups := await shown(agent)) is None:
            pass
        assert groups == {"country:DE": {"ann": 1, "bo": 1}}


@pytest.mark.parametrize("fault", ["element", "stray", "entry", "directory"])
async def test_the_scrubber_repairs_the_index(agent, fault):
    agent.define("b", rule="sum", ties="shared", groups=(COUNTRY,))
    add(agent, "ann", country="DE")
    scrubber = RedisScrubber(
        agent.async_store, agent.client, agent.projector, agent.now_ms, round_s=1, scan_s=3_600
    )
    async with agent.projecting():
        await shows(agent, {"country:DE": {"ann": 1}})
        element = b"\0\0\0\1" + sort_key(1)
        command = {
            "element": ("ZREM", INDEX, element + b"ann"),
            "stray": ("ZADD", INDEX, 0, element + b"ghost"),
            "entry": ("HDEL", MEMBERS, "ann"),
            "directory": ("ZREM", INDEX, b"\0\0\0\0country:DE"),
        }[fault]
        assert await agent.redis.execute_command(*command) == 1
        assert (await scrubber.compare(("b", "all"))).needs_refill
        await eventually(lambda: differences(agent), equals=(0, 0))
        await shows(agent, {"country:DE": {"ann": 1}})


async def test_an_older_acl_does_not_stop_the_projection(agent):
    await agent.redis.execute_command("ACL", "SETUSER", USER, "-hdel")
    agent.define("b", rule="sum", groups=(COUNTRY,))
    async with agent.projecting():
        add(agent, "ann", country="DE")
        add(agent, "bo", country="FR")
        await shows(agent, {"country:DE": {"ann": 1}, "country:FR": {"bo": 1}})
        agent.ban("bo")
        await shows(agent, {"country:DE": {"ann": 1}})
        await eventually(lambda: differences(agent), equals=(0, 0))
        assert agent.projector.status().counts.failures == 0


async def test_the_index_expires_with_its_window(server, tmp_path):
    async with rig(tmp_path / "eu", server.url, clock="system") as agent, agent.projecting():
        now = agent.now_ms()
        season = WindowSpec("season:s", start="2020-01-01T00:00:00Z", end="2090-01-01T00:00:00Z")
        agent.define("b", rule="sum", ties="shared", windows=(season,), groups=(COUNTRY,))
        agent.write("b", [Entry("ann", add=1, at=now, groups={"country": "DE"})])
        await shows(agent, {"country:DE": {"ann": 1}})
        window = agent.projector.windows.find(("b", "season:s"))
        assert all([await agent.redis.pttl(key) > 0 for key in index_keys(window.key)])
        assert await compare_keys(agent.client, window, agent.projector.windows) == []
        assert not any(map(agent.projector.windows.is_leftover, await agent.redis.keys("lb:*:b:*")))
