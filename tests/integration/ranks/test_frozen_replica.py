"""A Redis replica that stops responding is skipped and reported until it recovers."""

import asyncio
import signal
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial

import aiohttp
import pytest

from agent.ranks.embedded import as_agent
from agent.ranks.rank_store import RankStore
from agent.ranks.replica_health import ReplicaHealth
from bench.local_reader import LocalReader
from bench.rank_servers import KINDS, RankServers, start_server
from cluster.local_ring.ring import LocalRing
from tests.alarms import alarms_at, following_advice
from tests.integration.fixtures.command_rig import Cli
from tests.waiting import eventually

NEVER_S = 3_600  # a read that waits for its timeout hangs the test


@asynccontextmanager
async def standalone(folder):
    """A primary that lists its one replica even while that is frozen."""
    options = "--save", "", "--repl-diskless-sync-delay", "0", "--repl-timeout", str(NEVER_S)
    async with AsyncExitStack() as stack:
        primary, replica = [await start_server(stack, folder / name, *options) for name in "ab"]
        await replica.ask("REPLICAOF", "127.0.0.1", primary.port)

        async def replicas():
            return (await primary.ask("ROLE"))[2]

        await eventually(replicas)
        yield RankServers(primary.url, [primary, replica])


@asynccontextmanager
async def watched(url, shards=1):
    store = RankStore(as_agent(url), NEVER_S, None, replica=True)
    health = ReplicaHealth(store.replica, range(shards))
    async with AsyncExitStack() as stack:
        stack.push_async_callback(store.close)
        tasks = await stack.enter_async_context(asyncio.TaskGroup())
        stack.callback(tasks.create_task(health.run()).cancel)
        yield store.replica, health


@pytest.mark.parametrize("kind", KINDS)
async def test_discovered_replica_is_skipped_until_it_recovers(tmp_path, kind):
    async with KINDS[kind](tmp_path) as redis, watched(redis.url, 16) as (client, health):

        async def addresses_read():
            """The servers that new connections would reach."""
            client.renewal.demand()
            nodes = [node for node, _ in await client.by_node(range(16))]
            return {await node.finder.find(0.0) for node in nodes for _ in range(20)}

        for server in redis.servers:  # a cluster lists a replica once it has replicated something
            await server.ask("CONFIG", "SET", "repl-ping-replica-period", 1)
            await server.ask("CONFIG", "SET", "replica-priority", 0)  # prevents a failover
            await server.ask("CONFIG", "SET", "cluster-replica-no-failover", "yes")
        await eventually(lambda: len(health.probes) >= {"cluster": 3, "sentinels": 2}[kind])
        *_, address = health.probes  # in a cluster, not that of the client's own shard
        (replica,) = (each for each in redis.servers if each.port == address[1])
        replica.pause()
        await eventually(lambda: address in health.failing())
        assert address not in await addresses_read()
        replica.process.send_signal(signal.SIGCONT)
        await eventually(health.failing, equals={})

        async def is_read():
            return address in await addresses_read()

        await eventually(is_read)


@pytest.mark.parametrize("end", ["stopped", "expired"])
async def test_unlisted_replica_is_reported_only_while_it_may_be_frozen(tmp_path, monkeypatch, end):
    monkeypatch.setattr("agent.ranks.replica_health.DISCOVERY_S", 0)
    async with standalone(tmp_path) as redis, watched(redis.url) as (client, health):
        primary, replica = redis.servers
        await eventually(lambda: health.probes)
        replica.pause()
        await primary.ask("CLIENT", "KILL", "TYPE", "replica")
        assert (await primary.ask("ROLE"))[2] == []
        await eventually(health.failing)
        if end == "stopped":
            replica.kill()
        else:
            monkeypatch.setattr("agent.ranks.replica_health.UNLISTED_S", 0)
        await eventually(health.failing, equals={})
        await eventually(lambda: not client.finder.skipped)


@pytest.mark.parametrize("shards", [1, 2])
async def test_agent_and_reader_skip_a_frozen_replica_and_status_names_it(tmp_path, shards):
    settings = {"ring": {"shards": shards}, "redis": {"read": "replica", "timeout_s": NEVER_S}}
    async with (
        standalone(tmp_path) as redis,
        LocalRing(["eu"], settings=settings, redis_urls={"eu": redis.url}) as ring,
        LocalReader(ring["eu"]) as reader,
        aiohttp.ClientSession() as session,
    ):
        agent, replica = ring["eu"], redis.servers[1]
        urls, board = [*agent.urls, reader.url], f"{agent.url}/v1/boards/cup"
        assert (await session.put(board, json={"rule": "sum"})).ok
        assert (await session.post(f"{board}/entries", json={"member": "ann", "add": 10})).ok

        async def score(url):
            async with session.get(f"{url}/v1/boards/cup/entries/ann") as response:
                return (await response.json()).get("score")

        async def all_read_the_replica():
            for url in urls:
                await replica.ask("CONFIG", "RESETSTAT")
                if await score(url) != 10:
                    return False
                if "cmdstat_evalsha" not in await replica.ask("INFO", "commandstats"):
                    return False
            return True

        async def status():
            result = await Cli(agent).call("status")
            return result.exit_code, f"127.0.0.1:{replica.port}" in result.output

        await eventually(all_read_the_replica)
        replica.pause()
        async with asyncio.timeout(100):
            for url in urls * 5:
                assert await score(url) == 10
        await eventually(status, equals=(1, True))
        alarms = partial(alarms_at, session, *agent.urls)
        async with following_advice("redis_replica", "restore access to it", alarms):
            replica.process.send_signal(signal.SIGCONT)
        await eventually(status, equals=(0, False))
        await eventually(all_read_the_replica)

        replica.pause()
        async with following_advice("redis_replica", "remove each replica", alarms):
            replica.kill()
        assert [await score(url) for url in urls] == [10] * len(urls)
