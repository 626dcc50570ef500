"""After the barrier, a single read of any store sees every write."""

from redis.asyncio import Redis

from agent.shards import shard_of
from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.barrier import settled
from tests.integration.fixtures.file_damage import cells
from tests.integration.fixtures.local_ring_rig import SETTINGS, SUM, add, define


async def test_writes_from_a_partition_are_in_every_redis_and_database(session):
    async with LocalRing(("a", "b"), links=True, settings=SETTINGS) as ring:
        await define(session, ring, SUM)
        ring.cut_off("b")
        await add(session, ring["a"], "m", 1)
        await add(session, ring["b"], "m", 10)
        ring.heal()
        await settled(ring)
        shard = shard_of(b"m", ring["a"].shards)
        for agent in ring.agents.values():
            async with Redis.from_url(agent.redis_url) as redis:
                assert await redis.zscore(agent.keys("b:all")[shard], "m") == 11
        await settled(ring, flushed=True)
        for agent in ring.agents.values():
            assert sum(member == b"m" for _, member, _ in cells(agent.databases[shard])) == 2
