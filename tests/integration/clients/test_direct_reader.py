"""Direct readers without an agent: lost keys, concurrent writes, Sentinel and Cluster."""

import asyncio
import json
import os
import ssl
import sys
import time
from contextlib import AsyncExitStack, asynccontextmanager
from datetime import UTC, datetime

import pytest
import pytest_asyncio
from tallyring import AsyncClient, RankStoreDown, Rebuilding, TallyringError, TooStale
from tallyring.redis import AsyncReader, layout

from agent.ranks import keys
from agent.ranks.url_options import check_url
from agent.region.abbreviation import rounded
from bench.rank_servers import cluster, sentinels, start_server
from cluster.commands.operations.certificate_authority import create_authority, issue
from cluster.local_ring.agent import free_port
from cluster.local_ring.ring import LocalRing
from tests.integration.api.test_tls import write_pair
from tests.integration.clients.test_ties_readers import TRY_LATER, go, javascript, python_here, run
from tests.integration.fixtures.barrier import settled
from tests.integration.fixtures.rank_servers_rig import fail, move_slot
from tests.unit import documents
from tests.waiting import eventually

pytestmark = pytest.mark.asyncio(loop_scope="module")

MEMBERS = 2_000
FIRST, SECOND = keys.Keys(0), keys.Keys(1)
ACL = documents.fences(documents.page("docs/guides/direct-reads.md"))[-1].body.split()
LOGIN = "//ranks:PASSWORD@"
# Every option outside TLS that an agent accepts, except those that select a server or user.
OPTIONS = (
    "timeout=5&max_connections=1&socket_timeout=9&socket_connect_timeout=9&socket_keepalive=yes"
    "&socket_read_size=4096&health_check_interval=1&retry_on_timeout=yes&protocol=3&client_name=a"
    "&lib_name=b&lib_version=1&encoding=utf8&encoding_errors=strict&legacy_responses=true"
)
# .ci/run provides an interpreter with the oldest redis-py that the client allows.
PYTHONS = [sys.executable, *filter(None, [os.environ.get("OLDEST_CLIENT_PYTHON")])]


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
        await server.ask(*ACL)
        await fill(server.url)
        yield server


@pytest_asyncio.fixture(loop_scope="module")
async def reader(server):
    async with AsyncReader(server.url.replace("//", LOGIN)) as reader:
        assert (await reader.rank("cup", "m1928")).rank == 1928
        yield reader


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def read():
    """Reads a rank and a counter at a URL that an agent accepts; one result per interpreter."""
    processes = [
        await asyncio.create_subprocess_exec(
            python,
            documents.ROOT / "tests/integration/fixtures/reader_process.py",
            env=os.environ | {"PYTHONPATH": str(documents.ROOT / "client")},
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
        )
        for python in PYTHONS
    ]

    async def read(url):
        check_url(url)
        for process in processes:
            process.stdin.write(f"{url}\n".encode())
        return [json.loads(await process.stdout.readline()) for process in processes]

    yield read
    for process in processes:
        process.stdin.close()
    assert [await process.wait() for process in processes] == [0] * len(PYTHONS)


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
    assert await server.redis.client_kill_filter(user="ranks")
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


@pytest.mark.parametrize(
    ("url", "named"),
    [
        ("embedded", "valkey.port"),
        ("redis://h?colour=red", "colour"),
        ("redis+cluster://h?colour=red", "colour"),
        ("redis://:1?hunter2=x@h", "option"),
        ("redis://ann:hunter2/x@h", "percent-encode"),
        ("redis+cluster://ann:hunter2/x@h", "percent-encode"),
        ("redis://:[hunter2]@h", "percent-encode"),
    ],
)
async def test_unusable_urls_are_rejected_at_once(url, named):
    with pytest.raises(ValueError, match=named) as raised:
        AsyncReader(url)
    assert "hunter2" not in str(raised.value)


async def test_agent_options_and_database_1(server, read):
    for key in await server.ask("KEYS", "*"):
        await server.ask("COPY", key, key, "DB", 1)
    (counter,) = await server.ask("KEYS", "ct:*")
    url = server.url.replace("//", LOGIN)
    async with temporarily(server, "SET", counter, 4):
        assert await read(f"{url}/1?{OPTIONS}") == [[1928, 3]] * len(PYTHONS)
        assert await read(f"{url}?timeout=5") == [[1928, 4]] * len(PYTHONS)


@pytest.mark.parametrize("form", ["rediss://{}", "rediss+cluster://{}", "rediss+sentinel://{}/a"])
async def test_tls_options_apply_and_host_names_are_checked(read, tmp_path, form):
    now, commands = datetime.now(UTC), []
    authority = create_authority(now)
    write_pair(tmp_path, "ca", authority)
    write_pair(tmp_path, "redis", issue(authority, "redis", ["other.example"], now, 1))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "redis.pem", tmp_path / "redis.key")

    async def record(reader, writer):
        commands.append(await reader.read(4096))
        writer.close()

    async with await asyncio.start_server(record, "127.0.0.1", 0, ssl=context) as stub:
        url = form.format(f"127.0.0.1:{stub.sockets[0].getsockname()[1]}")
        url += f"?ssl_ca_certs={tmp_path}/ca.pem&ssl_min_version={ssl.TLSVersion.TLSv1_2.value}"
        assert all(result.startswith("RankStoreDown") for result in await read(url))
        assert commands == []
        for option in ("ssl_check_hostname=no", "ssl_cert_reqs=none"):
            assert all(each.startswith("RankStoreDown") for each in await read(f"{url}&{option}"))
            assert len(commands) >= len(PYTHONS)
            commands.clear()
        # RedisCluster has no arguments for these two, and old versions lack them entirely.
        await read(f"{url}&ssl_check_hostname=no&ssl_ca_path={tmp_path}&ssl_password=x")
        assert commands


async def replicated(primary):
    """Wait until the replicas have all data: a new one receives none for up to a second."""
    _, offset, _ = await primary.ask("ROLE")

    async def caught_up():
        _, _, replicas = await primary.ask("ROLE")
        return all(int(acknowledged) >= offset for _, _, acknowledged in replicas)

    await eventually(caught_up)


@pytest.mark.parametrize(
    ("topology", "database", "fault"), [(sentinels, 1, fail), (cluster, 0, move_slot)]
)
async def test_reads_follow_the_primary(tmp_path, read, topology, database, fault):
    async with topology(tmp_path) as servers:
        for server in servers.servers:
            await server.ask(*ACL)
        await fill(f"{servers.url}/{database}")
        url = f"{servers.url.replace('//', LOGIN)}/{database}?{OPTIONS}"
        await eventually(lambda: read(url), equals=[[1928, 3]] * len(PYTHONS))
        primary = await servers.primary()
        await replicated(primary)
        await fault(servers)
        await eventually(lambda: read(url), equals=[[1928, 3]] * len(PYTHONS))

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
