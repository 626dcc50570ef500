"""Two shards on one cluster node behind a plain URL, and rank reads that keep failing."""

from contextlib import AsyncExitStack
from functools import partial

import aiohttp
import pytest
import pytest_asyncio
from tallyring import AsyncClient
from tallyring.redis import AsyncReader

from agent.ranks.embedded import USER
from agent.ranks.keys import Keys
from agent.ranks.primary import SLOTS
from bench.rank_servers import start_server
from cluster.local_ring.agent import free_port
from cluster.local_ring.ring import LocalRing
from tests.alarms import alarms_at, following_advice
from tests.integration.fixtures.barrier import settled
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.local_ring_rig import SUM, add, scores, send
from tests.waiting import eventually

pytestmark = [pytest.mark.asyncio(loop_scope="module"), pytest.mark.slow]

RANKS = {f"player-{rank}": rank for rank in range(1, 21)}


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def region(tmp_path_factory):
    async with AsyncExitStack() as stack:
        options = ("--cluster-enabled", "yes", "--cluster-port", str(free_port()))
        server = await start_server(stack, tmp_path_factory.mktemp("node") / "redis", *options)
        await server.ask("CLUSTER", "ADDSLOTSRANGE", 0, SLOTS - 1)

        async def is_up():
            return b"cluster_state:ok" in await server.ask("CLUSTER", "INFO")

        await eventually(is_up)
        ring = LocalRing(["eu"], redis_urls={"eu": server.url}, settings={"ring": {"shards": 2}})
        await stack.enter_async_context(ring)
        game = await stack.enter_async_context(AsyncClient(ring["eu"].url, timeout_s=60))
        await game.define("cup", rule="sum")
        await game.import_scores("cup", {member: 100 - rank for member, rank in RANKS.items()})
        await settled(ring)
        yield server, ring["eu"], game


async def get(url):
    async with aiohttp.ClientSession() as session, session.get(url) as response:
        return response.status, await response.json(content_type=None)


async def test_the_read_that_discovers_the_cluster_node_ranks_over_all_shards(region):
    server, agent, _ = region
    for url in agent.urls:
        status, body = await get(f"{url}/v1/boards/cup/entries/player-20?exact=true")
        assert (status, body.get("rank")) == (200, 20)
    assert (await server.redis.info("errorstats"))["errorstat_CROSSSLOT"]["count"] > 0


async def test_the_agent_and_the_direct_reader_merge_the_shards(region):
    server, _, game = region
    async with AsyncReader(server.url) as direct:
        for reader in (game, direct):
            page = await reader.top("cup", limit=50)
            assert {entry.member: entry.rank for entry in page} == RANKS
            assert len((await reader.among("cup", RANKS)).entries) == len(RANKS)
            for member, rank in RANKS.items():
                own = await reader.rank("cup", member, around=1)
                neighbors = [each for each in (rank - 1, rank + 1) if each in RANKS.values()]
                assert (own.rank, own.score) == (rank, 100 - rank)
                assert [RANKS[entry.member] for entry in own.neighbors] == neighbors


async def test_a_persistent_read_failure_is_reported_and_clears_without_reads(region):
    server, agent, _ = region
    page = f"{agent.url}/v1/boards/cup/entries?limit=7"
    ready = f"{agent.url}/readyz?for=ranks&shard=all"
    member = f"{agent.url}/v1/boards/cup/entries/player-3?exact=true"

    async def readiness():
        return (await get(ready))[0]

    async def alarms():
        return (await get(f"{agent.url}/v1/ring"))[1]["alarms"]

    await server.ask("ACL", "SETUSER", USER, "-zrevrank")  # pages and projection still work
    try:
        assert (await get(member))[1]["code"] == "rank_store_down"
        await eventually(readiness, equals=503)
        assert (await get(page))[0] == 200
        (reason,) = (await get(ready))[1]["reasons"]
        assert reason.endswith("ranks: reads are failing")
        assert (await get(f"{agent.url}/readyz?shard=all"))[0] == 200
        (alarm,) = await alarms()
        assert "cannot read ranks" in alarm
        async with aiohttp.ClientSession() as session:
            raised = partial(alarms_at, session, *agent.urls)
            async with following_advice("ranks", "ACL", raised):
                await server.ask("ACL", "SETUSER", USER, "+zrevrank")
    finally:
        await server.ask("ACL", "SETUSER", USER, "+zrevrank")
    await eventually(readiness, equals=200)
    await eventually(alarms, equals=[])
    assert (await get(member))[1]["rank"] == 3
    log = agent.log.read_text()
    assert (log.count("rank_reads_failing"), log.count("rank_reads_recovered")) == (1, 1)
    assert "EVALSHA" not in log + alarm  # its arguments include member names


async def test_a_shard_that_is_missing_from_redis_fails_readiness(region):
    server, agent, _ = region
    watermark = Keys(1).watermark

    async def reasons():
        return (await get(f"{agent.url}/readyz?for=ranks"))[1]["reasons"]

    ring = await server.ask("HGET", watermark, "ring")

    async def reasons_while_foreign():
        await server.ask("HSET", watermark, "ring", "other")
        await get(f"{agent.url}/v1/boards/cup/entries?limit=8")
        return await reasons()

    try:
        await eventually(reasons_while_foreign, equals=["ranks: reads are failing"])
    finally:
        await server.ask("HSET", watermark, "ring", ring)
    await eventually(reasons, equals=[])


async def test_bans_and_erasures_reach_a_full_cluster_node(region):
    server, agent, _ = region
    async with aiohttp.ClientSession() as session:
        ranked = partial(scores, session, agent)
        await send(session, agent, "PUT", "/v1/boards/b", SUM.document())
        for member in ("ann", "banned", "erased"):
            await add(session, agent, member, 1)
        await eventually(ranked, equals={"ann": 1, "banned": 1, "erased": 1})

        await server.ask("CONFIG", "SET", "maxmemory", 1)
        for member in ("ann", "banned", "erased"):
            await add(session, agent, member, 1)
        await Cli(agent).says("ban", "banned")
        await send(session, agent, "DELETE", "/v1/members/erased")
        await eventually(ranked, equals={"ann": 1})
        alarms = partial(alarms_at, session, *agent.urls)
        async with following_advice("ranks", "maxmemory: raise it", alarms):
            await server.ask("CONFIG", "SET", "maxmemory", 0)
        await eventually(ranked, equals={"ann": 2})
