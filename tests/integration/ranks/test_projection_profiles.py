"""The hash of profiles follows the log, and is restored after every kind of loss."""

import json
from contextlib import AsyncExitStack
from functools import partial

import pytest

from agent.crdt import profile
from agent.projection import profiles as projection
from agent.projection.conditional_writer import ConditionalWriter
from agent.projection.profiles import PROFILES_ID, ProfileHash
from agent.ranks.client import ACL_RULES
from agent.ranks.profiles import fetch_profiles, profile_keys
from agent.region.profiles import ProfileLookup
from agent.region.shard_client import Shards
from agent.repair.redis_scrubber import RedisScrubber
from agent.replica.collection import ForgetNames
from agent.replica.profiles import ProfileChange, SetProfiles
from agent.replica.ring_changes import Announce
from bench.rank_servers import start_server
from tests.integration.fixtures.projection_rig import dying, rig
from tests.waiting import eventually

KEYS = profile_keys(0)
OWNERS = [("demo", "eu")]
NAMES = {f"m{number:03}": f"Name {number}" for number in range(120)}
LONG_NAMES = {f"m{number:04}": f"{number:0250}" for number in range(6_000)}


@pytest.fixture(autouse=True)
def small_slices(monkeypatch):
    monkeypatch.setattr(projection, "PAGE_PROFILES", 25)
    monkeypatch.setattr(projection, "SLICE_PAGES", 1)


def rename(agent, names):
    changes = [
        ProfileChange(0, member.encode(), profile.pack(name, None) if name else profile.DELETED)
        for member, name in names.items()
    ]
    agent.run(SetProfiles(changes))


async def in_redis(agent):
    """The names in a complete hash; None without one."""
    fields = await agent.redis.hgetall(KEYS.served)
    if fields.pop(b"", None) is None:
        return None
    return {member.decode(): json.loads(text)["name"] for member, text in fields.items()}


async def holds(agent, names):
    await eventually(partial(in_redis, agent), equals=names)


async def looked_up(agent, *members):
    lookup = ProfileLookup(agent.rank_store.reads, agent.async_store, Shards(), OWNERS)
    return [each and each.name for each in await lookup.of(members)]


def without(*members):
    return {member: name for member, name in NAMES.items() if member not in members}


async def test_ring_without_profiles_has_no_profile_keys(agent):
    scores = agent.fill(3)
    async with agent.projecting():
        await agent.serving(scores)
        agent.erase("eve")
        await agent.projected("points")
        assert await agent.redis.keys("*profile*") == []
        assert not await agent.redis.hexists(KEYS.watermark, "profiles")
        assert await fetch_profiles(agent.client, {0: ["ann"]}, OWNERS) == {0: ([None], True)}


async def test_hash_follows_renames_deletions_and_erasures(agent):
    async with agent.projecting():
        await agent.holding()
        rename(agent, NAMES)
        await holds(agent, NAMES)
        rename(agent, {"m001": "New", "m002": None})
        agent.ban("m003")
        agent.erase("m004")
        await holds(agent, without("m002", "m004") | {"m001": "New"})
        assert await looked_up(agent, "m001", "m002", "m001") == ["New", None, "New"]


@pytest.mark.parametrize("loss", [("FLUSHALL",), ("UNLINK", KEYS.served)])
async def test_lost_hash_is_never_read_as_empty_and_is_refilled(agent, loss):
    rename(agent, NAMES)
    async with agent.projecting():
        await holds(agent, NAMES)
    await agent.redis.execute_command(*loss)
    assert await fetch_profiles(agent.client, {0: ["m001"]}, OWNERS) == {}
    assert await looked_up(agent, "m001", "nobody") == ["Name 1", None]
    async with agent.projecting():
        await holds(agent, NAMES)
        await agent.redis.execute_command(*loss)
        rename(agent, {"m001": "New"})  # may recreate the key with this profile alone
        await holds(agent, NAMES | {"m001": "New"})


async def test_profile_is_right_after_every_step_of_a_rebuild(agent, monkeypatch):
    scores, apply, steps = agent.fill(3), ConditionalWriter._apply, []
    rename(agent, NAMES)

    async def observed(writer, *arguments):
        await apply(writer, *arguments)
        has_ranks = not writer.is_preparing and await agent.redis.exists(KEYS.watermark)
        steps.append((has_ranks, await in_redis(agent), await looked_up(agent, "m119")))

    async with agent.projecting():
        await holds(agent, NAMES)
        await agent.redis.flushall()
        monkeypatch.setattr(ConditionalWriter, "_apply", observed)
        await eventually(lambda: steps and steps[-1][1] == NAMES)
        await agent.serving(scores)
    assert (True, None, ["Name 119"]) in steps  # the ranks are back before the hash
    assert {name for _, _, (name,) in steps} == {"Name 119"}


async def test_eviction_of_all_profile_keys_is_not_read_as_no_profiles(agent):
    rename(agent, NAMES)
    async with agent.projecting():
        await holds(agent, NAMES)
    assert await agent.redis.unlink(*await agent.redis.keys("*profile*"))
    assert await looked_up(agent, "m001") == ["Name 1"]
    async with agent.projecting():
        await holds(agent, NAMES)


async def test_profiles_in_the_redis_of_another_ring_are_not_served(agent, server, tmp_path):
    rename(agent, NAMES)
    async with rig(tmp_path / "other", server.url, ring="other") as other, other.projecting():
        rename(other, {"m001": "Stranger"})
        await holds(other, {"m001": "Stranger"})
        assert await looked_up(agent, "m001", "m002") == ["Name 1", "Name 2"]


@pytest.mark.parametrize("policy", ["noeviction", "allkeys-lru"])
async def test_full_redis_serves_ranks_with_stored_profiles_until_there_is_room(agent, policy):
    names, scores = dict(LONG_NAMES), agent.fill(3)
    rename(agent, names)
    async with agent.projecting():
        await holds(agent, names)
    size = await agent.redis.memory_usage(KEYS.served)
    used = (await agent.redis.info("memory"))["used_memory"]
    await agent.redis.flushall()
    await agent.redis.config_set("maxmemory-policy", policy)
    await agent.redis.config_set("maxmemory", used - size // 2)
    async with agent.projecting():
        await eventually(agent.projector.memory.waiting, equals=[PROFILES_ID])
        rename(agent, {"m0001": "New", "m0002": None})
        agent.add("points", {"late": 1})
        await agent.serving(scores | {"late": 1})
        assert await looked_up(agent, "m0001", "m0002", "m5999") == ["New", None, names["m5999"]]
        assert await in_redis(agent) is None
        await agent.redis.config_set("maxmemory", 0)
        del names["m0002"]
        await holds(agent, names | {"m0001": "New"})


async def test_profiles_that_fill_redis_do_not_stop_the_ranks(agent):
    names, scores = LONG_NAMES, agent.fill(3)
    async with agent.projecting():
        await agent.serving(scores)
        used = (await agent.redis.info("memory"))["used_memory"]
        await agent.redis.config_set("maxmemory", used + 500_000)
        rename(agent, names)
        agent.add("points", {"late": 1})
        await agent.serving(scores | {"late": 1})
        assert await looked_up(agent, "m5999") == [names["m5999"]]
        await eventually(agent.projector.memory.waiting, equals=[PROFILES_ID])
        await agent.redis.config_set("maxmemory", 0)
        await holds(agent, names)


async def test_takeover_serves_the_old_hash_and_keeps_changes_made_during_the_refill(
    server, tmp_path, monkeypatch
):
    async with rig(tmp_path / "eu", server.url) as agent:
        rename(agent, NAMES)
        async with agent.projecting():
            await holds(agent, NAMES)
        rename(agent, {"m000": "Missed", "m119": None})
    fill, slices = ProfileHash.fill, [2]

    async def limited(self):
        slices[0] -= 1
        return slices[0] >= 0 and await fill(self)

    monkeypatch.setattr(ProfileHash, "fill", limited)
    async with rig(tmp_path / "eu", server.url, new_log=True) as agent, agent.projecting():
        await eventually(lambda: agent.redis.hlen(KEYS.filling), equals=51)
        assert await in_redis(agent) == NAMES
        assert await looked_up(agent, "m000", "m119") == ["Missed", None]
        rename(agent, {"m001": "Early", "m100": "Late"})
        agent.erase("m002")
        changes = {"m001": "Early", "m100": "Late"}
        await holds(agent, without("m002") | changes)
        slices[0] = 10**6
        await holds(agent, without("m002", "m119") | changes | {"m000": "Missed"})


async def test_restart_keeps_a_complete_hash_and_finishes_an_interrupted_refill(agent, monkeypatch):
    rename(agent, NAMES)
    async with agent.projecting():
        await holds(agent, NAMES)
    await agent.redis.hset(KEYS.served, "stranger", '{"name":"S","data":null}')

    async def stalled(_):
        return False

    with dying(), monkeypatch.context() as patch:
        patch.setattr(ProfileHash, "fill", stalled)
        async with agent.projecting():
            await agent.moving(3)
            assert not await agent.redis.exists(KEYS.filling)
            id_ = agent.projector.rebuild()
            await eventually(lambda: agent.redis.exists(KEYS.filling))
            await eventually(lambda: not agent.projector.status().boards_rebuilding)
    look = partial(agent.projector.rebuild_requests.rebuilds.progress, id_)
    assert not look(None).ended
    async with agent.projecting():
        await holds(agent, NAMES)
        await eventually(lambda: look(agent.projector.windows).ended)


async def test_tombstone_without_a_name_removes_the_profile(agent):
    agent.run(Announce("eu", "http://eu"))
    rename(agent, NAMES)
    async with agent.projecting():
        await holds(agent, NAMES)
    agent.run(ForgetNames((agent.erase("m007"),)))
    async with agent.projecting():
        await holds(agent, without("m007"))


@pytest.mark.parametrize("rules", [ACL_RULES, ACL_RULES.replace(" +hdel", "")], ids=["new", "old"])
async def test_erasure_works_with_and_without_hdel_in_the_acl(tmp_path, rules):
    async with AsyncExitStack() as stack:
        server = await start_server(stack, tmp_path / "redis")
        await server.ask("ACL", "SETUSER", "tallyring", "on", ">pw", *rules.split())
        url = f"redis://tallyring:pw@127.0.0.1:{server.port}"
        async with rig(tmp_path / "eu", url, plain_url=server.url) as agent, agent.projecting():
            rename(agent, NAMES)
            await holds(agent, NAMES)
            rename(agent, {"m001": None})
            agent.erase("m002")
            await holds(agent, without("m001", "m002"))
            assert agent.projector.status().counts.failures == 0


@pytest.mark.parametrize("wrong", [3, 110])
async def test_scrubber_repairs_wrong_missing_and_foreign_profiles(agent, wrong):
    rename(agent, NAMES)
    scrubber = RedisScrubber(
        agent.async_store, agent.client, agent.projector, agent.now_ms, round_s=1.0, scan_s=3_600.0
    )
    async with agent.projecting():
        await holds(agent, NAMES)
        await eventually(lambda: agent.projector.follows)
        assert (await scrubber.compare(PROFILES_ID)).count == 0
        corrupt = dict.fromkeys([*NAMES][:wrong], '{"name":"Wrong","data":null}')
        await agent.redis.hset(KEYS.served, mapping=corrupt | {"stranger": "{"})
        await agent.redis.hdel(KEYS.served, "m119")
        assert await looked_up(agent, "stranger", "m119") == [None, "Name 119"]
        await scrubber.scan()
        await eventually(lambda: agent.redis.hexists(KEYS.served, "stranger"), equals=False)
        await holds(agent, NAMES)
        assert scrubber.counts.differences == wrong + 2


async def test_takeover_by_a_database_without_profiles_replaces_a_lost_hash(server, tmp_path):
    async with rig(tmp_path / "old", server.url) as agent:
        rename(agent, NAMES)
        async with agent.projecting():
            await holds(agent, NAMES)
        await agent.redis.unlink(KEYS.served)
    async with rig(tmp_path / "restored", server.url) as agent, agent.projecting():
        await holds(agent, {})
