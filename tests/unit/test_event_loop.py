"""However a connection ends, its descriptor is closed once and no traceback is logged."""

import asyncio
import gc
import os
import socket
import ssl
import struct
from contextlib import suppress

import pytest
from click.testing import CliRunner

from agent.host import event_loop
from cluster.cli import main


def is_open(descriptor):
    with suppress(OSError):
        return bool(os.fstat(descriptor))
    return False


@pytest.fixture
def listener():
    with socket.create_server(("127.0.0.1", 0)) as listening:
        yield listening


def connect(sock, *, tls):
    options = {"ssl": ssl.create_default_context(), "server_hostname": "localhost"} if tls else {}
    return asyncio.get_running_loop().create_connection(asyncio.Protocol, sock=sock, **options)


def test_a_reset_before_the_tls_handshake_does_not_close_another_file(listener, tmp_path):
    async def scenario(journal):
        client = socket.create_connection(listener.getsockname())
        descriptor = client.fileno()
        with listener.accept()[0] as accepted:
            accepted.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        with pytest.raises(ConnectionError):
            await connect(client, tls=True)
        assert not is_open(descriptor)
        os.dup2(journal.fileno(), descriptor)  # the next file that is opened gets its number
        client.close()  # as the garbage collector would
        assert is_open(descriptor)
        os.close(descriptor)

    with (tmp_path / "journal").open("wb") as journal:
        event_loop.run(scenario(journal))


@pytest.mark.parametrize("ending", ["close", "cancel", "cancel the handshake"])
def test_the_transport_closes_its_descriptor(listener, ending):
    async def scenario():
        client = socket.create_connection(listener.getsockname())
        descriptor = client.fileno()
        connecting = asyncio.ensure_future(connect(client, tls=ending == "cancel the handshake"))
        if ending == "close":
            transport, _ = await connecting
            transport.write(b"hello")
            transport.close()
        else:
            await asyncio.sleep(0 if ending == "cancel" else 0.01)
            connecting.cancel()
            await asyncio.wait([connecting])
        async with asyncio.timeout(30):
            while is_open(descriptor):  # noqa: ASYNC110
                await asyncio.sleep(0.001)
        assert client.fileno() == -1

    event_loop.run(scenario())
    if ending == "close":
        with listener.accept()[0] as accepted:
            assert accepted.recv(16) == b"hello"


@pytest.mark.parametrize("turns", range(1, 5))
def test_a_cancelled_handshake_that_also_failed_logs_nothing(listener, caplog, turns):
    async def scenario():
        client = socket.create_connection(listener.getsockname())
        with listener.accept()[0] as accepted:
            accepted.sendall(b"not a TLS record")
            connecting = asyncio.ensure_future(connect(client, tls=True))
            for _ in range(turns):
                await asyncio.sleep(0)
            connecting.cancel()
            await asyncio.gather(connecting, return_exceptions=True)

    event_loop.run(scenario())
    gc.collect()
    assert caplog.text == ""


def test_the_error_of_a_task_that_nobody_awaits_is_logged(caplog):
    async def fail():
        raise ConnectionResetError("forgotten")

    async def scenario():
        await asyncio.wait([asyncio.ensure_future(fail())])

    event_loop.run(scenario())
    gc.collect()
    assert "ConnectionResetError: forgotten" in caplog.text


@pytest.mark.parametrize("turns", range(1, 8))
def test_a_cancelled_handshake_that_also_succeeded_logs_nothing(listener, caplog, tmp_path, turns):
    assert CliRunner().invoke(main, ["tls", "init", "eu", "--dir", str(tmp_path)]).exit_code == 0
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(tmp_path / "eu.pem", tmp_path / "eu.key")
    trusting = ssl.create_default_context(cafile=tmp_path / "ca.pem")
    received, to_send = ssl.MemoryBIO(), ssl.MemoryBIO()
    server = context.wrap_bio(received, to_send, server_side=True)

    async def scenario():
        loop = asyncio.get_running_loop()
        client = socket.create_connection(listener.getsockname())
        connecting = asyncio.ensure_future(
            loop.create_connection(
                asyncio.Protocol, sock=client, ssl=trusting, server_hostname="localhost"
            )
        )
        with listener.accept()[0] as accepted:
            accepted.setblocking(False)
            for _ in range(turns):
                await asyncio.sleep(0)
                with suppress(BlockingIOError, ssl.SSLWantReadError):
                    received.write(accepted.recv(65_536))
                    server.do_handshake()
                accepted.sendall(to_send.read())
            connecting.cancel()
            await asyncio.wait([connecting])
            if not connecting.cancelled():
                connecting.result()[0].abort()

    event_loop.run(scenario())
    gc.collect()
    assert caplog.text == ""
