"""Agents and direct readers across TLS renewals, Sentinel logins and Sentinel outages."""

import asyncio
import ssl
from contextlib import AsyncExitStack
from datetime import UTC, datetime

import pytest
from redis.exceptions import RedisError
from tallyring import RankStoreDown
from tallyring.redis.connection import Connection

from agent.ranks.client import explain
from agent.ranks.rank_store import RankStore
from agent.ranks.url_options import check_url
from bench.rank_servers import start_server
from cluster.commands.operations.certificate_authority import create_authority, issue
from tests.integration.api.test_tls import write_pair
from tests.integration.ranks.test_connection import client_of, copy, listening

SCRIPT = "return 7"
SENTINEL_ACL = "+sentinel|get-master-addr-by-name +sentinel|replicas +sentinel|masters"


@pytest.fixture
async def stack():
    async with AsyncExitStack() as stack:
        yield stack


@pytest.fixture
async def primary(stack, tmp_path):
    return await start_server(stack, tmp_path / "primary", "--save", "")


def renew(folder):
    """Replace the CA and the certificate; returns a server context that requires the new ones."""
    now = datetime.now(UTC)
    authority = create_authority(now)
    write_pair(folder, "ca", authority)
    write_pair(folder, "redis", issue(authority, "redis", ["127.0.0.1"], now, 1))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(folder / "redis.pem", folder / "redis.key")
    context.load_verify_locations(folder / "ca.pem")
    context.verify_mode = ssl.CERT_REQUIRED
    return context


async def test_renewed_tls_files_are_reloaded(primary, tmp_path, monkeypatch):
    monkeypatch.setattr("agent.tls.RELOAD_S", 0)
    contexts = [renew(tmp_path)]

    async def terminate_tls(reader, writer):
        await writer.start_tls(contexts[-1])
        upstream = await asyncio.open_connection("127.0.0.1", primary.port)
        await asyncio.gather(copy(reader, upstream[1]), copy(upstream[0], writer))

    async with listening(terminate_tls) as port:
        url = (
            f"rediss://127.0.0.1:{port}?ssl_ca_certs={tmp_path}/ca.pem"
            f"&ssl_certfile={tmp_path}/redis.pem&ssl_keyfile={tmp_path}/redis.key"
        )
        async with client_of(url) as agent, AsyncExitStack() as stack:
            direct = Connection(url, 30.0)
            stack.push_async_callback(direct.close)

            async def reconnect():
                await primary.ask("CLIENT", "KILL", "TYPE", "normal")
                agent.renewal.demand()

            async def read():
                return await agent.command("EVAL", SCRIPT, 0), await direct.run(SCRIPT, ())

            assert await read() == (7, 7)
            contexts.append(renew(tmp_path))
            await reconnect()
            assert await read() == (7, 7)

            (tmp_path / "redis.key").write_text("half written")
            agent.renewal.demand()
            assert await agent.command("PING") == b"PONG"

            (tmp_path / "unknown").mkdir()
            contexts.append(renew(tmp_path))
            contexts.append(renew(tmp_path / "unknown"))
            await reconnect()
            with pytest.raises(RedisError) as rejected:
                await agent.command("PING")
            assert "ssl_ca_certs" in explain(rejected.value)
            with pytest.raises(RankStoreDown) as down:
                await direct.run(SCRIPT, ())
            assert "ssl_ca_certs" in down.value.hint


@pytest.mark.parametrize("fault", ["kill", "pause"])
async def test_sentinel_login_and_outage(stack, primary, tmp_path, fault):
    file = tmp_path / "sentinel.conf"
    file.write_text(
        f"sentinel monitor main 127.0.0.1 {primary.port} 1\n"
        f"user watcher on >secret -@all {SENTINEL_ACL}\n"
    )
    sentinel = await start_server(stack, tmp_path / "sentinel", str(file), "--sentinel")
    await sentinel.ask("ACL", "SETUSER", "default", "off")
    url = f"redis+sentinel://127.0.0.1:{sentinel.port}/main?sentinel_password=secret"
    async with client_of(url) as anonymous:
        with pytest.raises(RedisError) as rejected:
            await anonymous.command("PING")
        assert "sentinel_username" in explain(rejected.value)

    url += "&sentinel_username=watcher"
    check_url(url)
    store, direct = RankStore(url, 30.0, None, replica=True), Connection(url, 6.0)
    stack.push_async_callback(store.close)
    stack.push_async_callback(direct.close)
    assert await store.writes.command("PING") == await store.replica.command("PING") == b"PONG"
    assert await direct.run(SCRIPT, ()) == 7

    getattr(sentinel, fault)()
    assert await primary.ask("CLIENT", "KILL", "TYPE", "normal") >= 3
    store.writes.renewal.demand()
    assert await store.reads.command("PING") == await store.writes.command("PING") == b"PONG"
    assert await direct.run(SCRIPT, ()) == 7
