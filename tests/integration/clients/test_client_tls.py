"""Both clients trust a CA file and name the cause of a TLS failure."""

import asyncio
import ssl
from contextlib import AsyncExitStack, closing
from datetime import UTC, datetime

import pytest
import pytest_asyncio
from tallyring import AsyncClient, BadCertificate, Unreachable

from cluster.commands.operations.certificate_authority import create_authority
from tests.integration.api.test_tls import invalid_pairs, write_pair
from tests.integration.fixtures.node_rig import NODE
from tests.integration.fixtures.tls_rig import one_port_ring
from tests.unit.client_types import FOLDER

pytestmark = pytest.mark.asyncio(loop_scope="module")


OTHER_CA = create_authority(datetime.now(UTC)).certificate_pem


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def servers(tmp_path_factory):
    """The CA file, an agent's URL, and URLs of misconfigured servers by the expected message."""
    folder = tmp_path_factory.mktemp("tls")

    async def reject(reader, writer):
        await reader.read(4096)
        writer.write(b"HTTP/1.1 400 Bad Request\r\n\r\n")
        writer.close()

    async with one_port_ring(folder, ("eu",), shards=1) as rig, AsyncExitStack() as stack:
        rig.enable_tls("eu")
        await rig.start("eu")
        broken = {}
        for cause, pair in {**invalid_pairs(folder), "does not serve TLS": None}.items():
            context = None
            if pair:
                write_pair(folder, "invalid", pair)
                context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
                context.load_cert_chain(folder / "invalid.pem", folder / "invalid.key")
            server = await asyncio.start_server(reject, "127.0.0.1", 0, ssl=context)
            await stack.enter_async_context(server)
            broken[cause] = f"https://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        yield rig.ca_file, rig.url("eu"), broken


async def test_python(servers):
    ca_file, agent, broken = servers
    for cause, url in broken.items():
        async with AsyncClient(url, ca_file=ca_file) as game:
            with pytest.raises(Unreachable, match=cause) as raised:
                await game.request("GET", "/v1/boards", wait_max_s=0)
        assert raised.value.definite
        assert isinstance(raised.value, BadCertificate) == ("TLS" not in cause)
    async with AsyncClient([broken["has expired"], agent], ca_file=ca_file) as game:
        assert await game.counter("python", after=await game.count("python", 2)) == 2


@pytest.mark.skipif(NODE is None, reason="node is not installed")
async def test_typescript(servers):
    ca_file, agent, broken = servers
    ca_file.with_name("other-ca.pem").write_bytes(OTHER_CA)
    arguments = [ca_file, agent, *map("=".join, broken.items())]
    node = await asyncio.create_subprocess_exec(NODE, FOLDER / "test/tls.test.js", *arguments)
    assert await node.wait() == 0


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
async def test_ca_files_as_editors_save_them(servers, tmp_path, encoding):
    ca_file, agent, _ = servers
    saved = tmp_path / "ca.pem"
    saved.write_text(f"# Zürich\n{ca_file.read_text()}\n", encoding, newline="\r\n")
    async with AsyncClient(agent, ca_file=saved) as game:
        assert await game.counter("unused") == 0


async def test_new_connections_use_the_changed_ca_file(servers, tmp_path, monkeypatch):
    ca_file, agent, _ = servers
    monkeypatch.setattr("tallyring._http.pool.IDLE_S", 0)  # every request connects
    rotated = tmp_path / "ca.pem"
    rotated.write_bytes(OTHER_CA)
    async with AsyncClient(agent, ca_file=rotated) as game:
        with pytest.raises(BadCertificate):
            await game.counter("unused")
        rotated.write_bytes(OTHER_CA + ca_file.read_bytes())
        assert await game.counter("unused") == 0
        rotated.write_bytes(OTHER_CA[:200])  # an unusable file changes nothing
        assert await game.counter("unused") == 0
        rotated.unlink()
        assert await game.counter("unused") == 0
        rotated.write_bytes(OTHER_CA)
        with pytest.raises(BadCertificate):
            await game.counter("unused")


async def test_unusable_ca_files(servers, tmp_path):
    ca_file, agent, _ = servers
    (tmp_path / "empty").touch()
    for path in (tmp_path, tmp_path / "missing", tmp_path / "empty", ca_file.with_name("eu.key")):
        with pytest.raises(ValueError, match="ca_file"):
            AsyncClient(agent, ca_file=path)


async def test_a_path_as_tls_names_the_right_option(servers):
    ca_file, agent, _ = servers
    with pytest.raises(TypeError, match="ca_file"):
        AsyncClient(agent, tls=str(ca_file))


async def test_false_as_tls_does_not_turn_verification_off(servers):
    async with AsyncClient(servers[1], tls=False) as game:
        with pytest.raises(BadCertificate):
            await game.counter("unused")


async def test_a_cancelled_handshake_closes_its_connection():
    accepted = asyncio.Queue()
    server = await asyncio.start_server(lambda *ends: accepted.put_nowait(ends), "127.0.0.1", 0)
    url = f"https://127.0.0.1:{server.sockets[0].getsockname()[1]}"
    async with server, AsyncClient(url) as game:
        read = asyncio.create_task(game.counter("c"))
        reader, writer = await accepted.get()
        with closing(writer):
            assert await reader.read(1)
            read.cancel()
            await asyncio.wait([read])
            await asyncio.wait_for(reader.read(), 30)
