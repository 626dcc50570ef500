"""The Redis connection: TLS, credentials, cancellation and servers that misbehave."""

import asyncio
import ssl
from contextlib import asynccontextmanager, suppress
from datetime import UTC, datetime

import pytest
from redis.exceptions import AuthenticationError, InvalidResponse, ResponseError
from redis.exceptions import ConnectionError as RedisConnectionError

from agent.ranks.client import RankClient, explain
from cluster.commands.operations.certificate_authority import create_authority, issue
from tests.integration.api.test_tls import write_pair
from tests.integration.fixtures.projection_rig import valkey
from tests.waiting import eventually


@pytest.fixture
async def server(tmp_path):
    async with valkey(tmp_path / "valkey") as running:
        yield running


@asynccontextmanager
async def client_of(url, connections_max=1):
    client = RankClient(url, 30.0, connections_max)
    try:
        yield client
    finally:
        await client.close()


@asynccontextmanager
async def listening(handle, **options):
    """A server on a free port; yields the port."""
    handlers = []

    async def serve(reader, writer):
        handlers.append(asyncio.current_task())
        try:
            with suppress(OSError):
                await handle(reader, writer)
        finally:
            writer.transport.abort()

    async with await asyncio.start_server(serve, "127.0.0.1", 0, **options) as listener:
        yield listener.sockets[0].getsockname()[1]
        await asyncio.gather(*handlers)


async def copy(reader, writer):
    try:
        while data := await reader.read(65_536):
            writer.write(data)
    finally:
        writer.close()


async def test_tls_verifies_the_server_and_presents_the_client_certificate(server, tmp_path):
    now = datetime.now(UTC)
    authority = create_authority(now)
    write_pair(tmp_path, "ca", authority)
    write_pair(tmp_path, "redis", issue(authority, "redis", ["localhost"], now, 1))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "redis.pem", tmp_path / "redis.key")
    context.load_verify_locations(tmp_path / "ca.pem")
    context.verify_mode = ssl.CERT_REQUIRED

    async def terminate_tls(reader, writer):
        upstream = await asyncio.open_connection("127.0.0.1", server.port)
        await asyncio.gather(copy(reader, upstream[1]), copy(upstream[0], writer))

    trust = f"ssl_ca_certs={tmp_path}/ca.pem"
    identity = f"ssl_certfile={tmp_path}/redis.pem&ssl_keyfile={tmp_path}/redis.key"
    async with listening(terminate_tls, ssl=context) as port:
        for accepted in (
            f"localhost:{port}?{trust}&{identity}",
            f"127.0.0.1:{port}?{trust}&{identity}&ssl_check_hostname=no",
        ):
            async with client_of(f"rediss://{accepted}") as client:
                assert await client.command("ECHO", b"x" * 200_000) == b"x" * 200_000
        for rejected in (
            f"127.0.0.1:{port}?{trust}&{identity}",
            f"localhost:{port}?{identity}",
            f"localhost:{port}?{trust}",
            f"localhost:{port}?ssl_ca_certs={tmp_path}/missing.pem",
        ):
            async with client_of(f"rediss://{rejected}") as client:
                with pytest.raises(RedisConnectionError):
                    await client.command("PING")


async def test_the_url_selects_user_database_and_client_name(server):
    async with client_of(server.url) as admin:
        await admin.command("ACL", "SETUSER", "ann", "on", ">p@ss", "~*", "+@all")
    address = f"127.0.0.1:{server.port}"
    async with client_of(f"redis://ann:p%40ss@{address}/3?client_name=game") as client:
        fields = (await client.command("CLIENT", "INFO")).split()
        assert {b"user=ann", b"db=3", b"name=game"} <= {*fields}
    async with client_of(f"redis://ann:hunter2@{address}") as client:
        with pytest.raises(AuthenticationError) as raised:
            await client.command("PING")
        assert "hunter2" not in explain(raised.value)


async def test_the_reply_to_a_cancelled_command_reaches_no_other_caller(server):
    async with client_of(server.url) as client, client_of(server.url) as admin:
        blocked = asyncio.create_task(client.command("BLPOP", "queue", 0))

        async def blocked_clients():
            return (await admin.command("INFO", "clients"))["blocked_clients"]

        await eventually(blocked_clients, equals="1")
        following = asyncio.create_task(client.command("ECHO", "mine"))
        blocked.cancel()
        await admin.command("RPUSH", "queue", "late")
        assert await following == b"mine"


async def test_concurrent_commands_share_a_limited_number_of_connections(server):
    async with client_of(server.url, 3) as client:
        batches = [[("CLIENT", "ID"), ("ECHO", number)] for number in range(50)]
        replies = await asyncio.gather(*map(client.pipeline, batches))
        assert [int(echo) for _, echo in replies] == list(range(50))
        assert len({id_ for id_, _ in replies}) == 3


async def test_an_error_in_a_pipeline_is_raised_without_its_arguments(server):
    async with client_of(server.url) as client:
        with pytest.raises(ResponseError) as raised:
            await client.pipeline([("SET", "k", 1), ("ZSCORE", "k", "ann"), ("ECHO", "last")])
        assert "WRONGTYPE" in str(raised.value)
        assert "ann" not in str(raised.value)
        assert await client.command("ECHO", "next") == b"next"


@pytest.mark.parametrize(
    ("reply", "error"),
    [
        (b"HTTP/1.1 400 Bad Request\r\n\r\n", InvalidResponse),
        (b"-ERR max number of clients reached\r\n", RedisConnectionError),
        (b"$10\r\ntrunc", RedisConnectionError),
    ],
)
async def test_an_unusable_reply_is_a_redis_error(reply, error):
    async def respond(reader, writer):
        await reader.read(4_096)
        writer.write(reply)

    async with listening(respond) as port, client_of(f"redis://127.0.0.1:{port}") as client:
        with pytest.raises(error):
            await client.command("PING")


async def test_socket_timeout_ends_a_command_and_those_that_wait_for_its_connection():
    received = []

    async def never_reply(reader, _):
        received.append(await reader.read())

    async with listening(never_reply) as port:
        async with client_of(f"redis://127.0.0.1:{port}?socket_timeout=0.1") as client:
            commands = [client.command("PING") for _ in range(3)]
            outcomes = await asyncio.gather(*commands, return_exceptions=True)
        assert [type(each) for each in outcomes] == [TimeoutError] * 3
        await eventually(lambda: len(received) == 1)
