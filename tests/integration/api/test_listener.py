"""How the listener of agents, shards and readers accepts connections, on their event loop."""

import asyncio
import socket
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace

import pytest

from agent.config import TlsSection
from agent.host import event_loop
from agent.node import start_server
from tests.integration.fixtures.api_rig import config_of
from tests.integration.fixtures.command_rig import Cli
from tests.waiting import eventually

CLIENTS = 120  # below the smallest usual net.core.somaxconn


@pytest.fixture(params=["plaintext", "tls"])
def config(request, tmp_path):
    if request.param == "plaintext":
        return config_of(tmp_path)
    asyncio.run(Cli().says("tls", "init", "eu", "--dir", tmp_path))
    tls = TlsSection(cert_file=tmp_path / "eu.pem", key_file=tmp_path / "eu.key")
    return replace(config_of(tmp_path), tls=tls)


@asynccontextmanager
async def queued_clients(config):
    """Yield a server, and clients whose requests wait in its accept queue."""
    async with AsyncExitStack() as stack:
        listener = socket.create_server(("127.0.0.1", 0), backlog=CLIENTS)
        server, runner = await start_server(stack, config, [listener], None)
        address = listener.getsockname()
        clients = [stack.enter_context(socket.create_connection(address)) for _ in range(CLIENTS)]
        for client in clients:
            client.sendall(b"GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n")
        yield server, runner, clients


def test_queued_connections_do_not_take_a_loop_iteration_each(config):
    async def count_iterations():
        async with queued_clients(config) as (server, _, _):
            iterations = 0
            while len(server.connections) < CLIENTS:
                iterations += 1
                await asyncio.sleep(0)
            return iterations

    assert event_loop.run(count_iterations()) < CLIENTS / 4


@pytest.mark.parametrize("iterations", range(6))
def test_shutdown_closes_connections_at_every_stage(config, iterations):
    def is_closed(client):
        try:
            return not client.recv(4_096, socket.MSG_DONTWAIT)
        except BlockingIOError:
            return False
        except ConnectionResetError:
            return True

    async def shut_down():
        async with queued_clients(config) as (_, runner, clients):
            for _ in range(iterations):
                await asyncio.sleep(0)
            await runner.cleanup()
            await eventually(lambda: sum(map(is_closed, clients)), equals=CLIENTS)

    event_loop.run(shut_down())
