"""Direct readers without an agent: lost keys, concurrent writes, Sentinel and Cluster."""

import asyncio
import time
from contextlib import AsyncExitStack, asynccontextmanager, suppress

import pytest
import pytest_asyncio
from tallyring import AsyncClient, RankStoreDown, Rebuilding, TallyringError, TooStale
from tallyring.redis import AsyncReader, layout

from agent.ranks import keys
from agent.region.abbreviation import rounded
from cluster.local_ring.agent import free_port
from cluster.local_ring.rank_servers import cluster, sentinels, start_server
from cluster.local_ring.ring import LocalRing
from tests.integration.barrier import settled
from tests.integration.rank_servers_rig import fail, move_slot
from tests.integration.test_ties_readers import TRY_LATER, go, javascript, python_here, run
from tests.waiting import eventually

pytestmark = pytest.mark.asyncio(loop_scope="module")

MEMBERS = 2_000
FIRST, SECOND = keys.Keys(0), keys.Keys(1)
ACL = "~lb:* ~ct:* ~tr:* +eval +evalsha +get +hmget +hgetall +zcard +zcount +zscore"
ACL += " +zrange +zrevrange +zrank +zrevrank"


async def fill(url):
    """Let a two-shard agent fill Redis, then stop it. Member `mN` has rank N."""
    async with (
        LocalRing(["eu"], redis_urls={"eu": url}, settings={"ring": {"shards": 2}}) as ring,
        AsyncClient(ring["eu"].url, timeout_s=60) as game,
    ):
        await game.define("cup", rule="sum", ties="shared", windows=["all", "day"])
        await game.define("prices", rule="sum", decimals=2)
        await game.import_scores("cup", {f"m{n}": -n for n in range(1, MEMBERS + 1)})
        await game.count("games", 3)
        await settled(ring)


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def server(tmp_path_factory):
    async with AsyncExitStack() as stack:
        server = await start_server(stack, tmp_path_factory.mktemp("reader") / "redis")
        await fill(server.url)
        yield server


@pytest_asyncio.fixture(loop_scope="module")
async def reader(server):
    await server.ask("ACL", "SETUSER", "game", "on", ">pw", *ACL.split())
    async with AsyncReader(server.url.replace("//", "//game:pw@")) as reader:
        assert (await reader.rank("cup", "m1928")).rank == 1928
        yield reader


@asynccontextmanager
async def temporarily(server, command, key, *arguments):
    assert await server.ask("COPY", key, f"saved:{key}")
    await server.ask(command, key, *arguments)
    try:
        yield
    finally:
        await server.ask("RENAME", f"saved:{key}", key)


@pytest.mark.parametrize(
    "command",
    [
        ("DEL", SECOND.board("cup", "all")),
        ("DEL", SECOND.meta("cup", "all")),
        ("DEL", SECOND.watermark),
        ("DEL", FIRST.watermark),
        ("HSET", SECOND.watermark, "ring", "local~1.4"),
        ("HSET", SECOND.meta("cup", "all"), "generation", 9),
    ],
)
async def test_a_partial_board_is_an_error(server, reader, command):
    async with temporarily(server, *command):
        reads = reader.top("cup"), reader.rank("cup", "m1"), reader.among("cup", ["m1"])
        errors = await asyncio.gather(*reads, reader.rank("cup", "nobody"), return_exceptions=True)
        assert [type(error) for error in errors] == [Rebuilding] * 4
    assert (await reader.top("cup")).total == MEMBERS


async def test_a_lost_counter_is_not_zero(server, reader):
    (key,) = await server.ask("KEYS", "ct:*")
    async with temporarily(server, "DEL", key):
        with pytest.raises(Rebuilding):
            await reader.counter("games")
    assert await reader.counter("games") == 3


async def test_freshness_is_that_of_the_oldest_shard(server):
    later_s = int(time.time()) + 3 * 86_400
    async with (
        AsyncReader(server.url, clock=lambda: later_s) as reader,
        temporarily(server, "HSET", SECOND.watermark, "as_of", '{"eu":5000}'),
    ):
        page = await reader.top("cup")
        assert (page.as_of["eu"].timestamp(), page.max_lag_ms) == (5, later_s * 1000 - 5000)
        with pytest.raises(TooStale):
            await reader.top("cup", window="day")


async def test_deep_pages_are_contiguous_while_members_arrive(server, reader):
    key, arrived = SECOND.board("cup", "all"), 1
    async with temporarily(server, "ZADD", key, 1, "new1"):
        reads = asyncio.gather(*(reader.top("cup", offset=n) for n in range(900, 1900, 97)))
        while not reads.done() and arrived < 500:
            arrived += 1
            await server.ask("ZADD", key, arrived, f"new{arrived}")
        for page in await reads:
            first = page.offset + 1 - (page.total - MEMBERS)
            assert [entry.member for entry in page] == [f"m{first + n}" for n in range(10)]
    assert arrived > 2


async def test_cancelling_one_read_leaves_its_batch_intact(reader):
    cancelled, kept = (asyncio.create_task(reader.rank("cup", "m7")) for _ in range(2))
    await asyncio.sleep(0)
    cancelled.cancel()
    assert (await kept).rank == 7


async def test_a_closed_connection_is_replaced(server, reader):
    assert await server.redis.client_kill_filter(user="game")
    assert await reader.counter("games") == 3


@pytest.mark.parametrize(
    "url", ["redis://{}", "rediss+cluster://{}", "rediss+sentinel://{}/main/1"]
)
async def test_unreachable_redis(url):
    async with AsyncReader(url.format(f":hunter2@127.0.0.1:{free_port()}")) as reader:
        with pytest.raises(RankStoreDown) as raised:
            await reader.top("cup")
    assert "hunter2" not in str(raised.value)
    with pytest.raises(TallyringError, match="closed"):
        await reader.top("cup")


@pytest.mark.parametrize(("topology", "fault"), [(sentinels, fail), (cluster, move_slot)])
async def test_reads_follow_the_primary(tmp_path, topology, fault):
    async with topology(tmp_path) as servers, AsyncReader(servers.url) as reader:

        async def read():
            with suppress(RankStoreDown):
                return (await reader.rank("cup", "m1928")).rank, await reader.counter("games")

        await fill(servers.url)
        await eventually(read, equals=(1928, 3))
        primary = await servers.primary()
        await fault(servers)
        await eventually(read, equals=(1928, 3))

        async def has_moved():
            return await servers.primary() is not primary

        await eventually(has_moved)


@pytest.mark.parametrize("language", [python_here, javascript, go])
async def test_examples_fail_instead_of_returning_wrong_results(server, language, tmp_path):
    command = [*await asyncio.to_thread(language, tmp_path), str(server.port)]
    reads = [("page", "cup", "all", "0", "1"), ("rank", "cup", "all", "m1")]
    for arguments in (*reads, ("counter", "games")):
        result = await run(command, *arguments)
        assert (result.returncode, result.stdout, "one shard" in result.stderr) == (1, "", True)
    async with (
        temporarily(server, "HSET", FIRST.watermark, "ring", "unsharded"),
        temporarily(server, "DEL", FIRST.board("cup", "all")),
    ):
        assert "decimals" in (await run(command, "page", "prices", "all", "0", "1")).stderr
        for arguments in reads:
            assert (await run(command, *arguments)).returncode == TRY_LATER


async def test_the_layout_matches_the_agent():
    assert (keys.TAGS, str(keys.CODE_VERSION)) == (layout.TAGS, layout.CODE_VERSION)
    for count in (digits * 10**power for digits in (0, 1, -19, 105, 999) for power in range(16)):
        assert layout.abbreviated(count) == rounded(count)
