"""The servers of test rings and benchmarks close a connection that arrives while they stop."""

import asyncio
import socket
from contextlib import AsyncExitStack, suppress

import pytest
import uvloop

from bench.design_load.receiver import simulate_shards
from cluster.local_ring.agent import free_port
from cluster.local_ring.proxy import Proxy


async def proxy(stack, port):
    upstream = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
    await stack.enter_async_context(Proxy(upstream.getsockname(), port=port))


async def simulated_shard(stack, port):
    await simulate_shards(stack, None, [port])


async def received_after_stop(start, port, iterations):
    with socket.socket() as client:
        async with AsyncExitStack() as stack:
            await start(stack, port)
            client.connect(("127.0.0.1", port))
            client.setblocking(False)
            for _ in range(iterations):
                await asyncio.sleep(0)
        with suppress(ConnectionResetError):
            async with asyncio.timeout(10):
                return await asyncio.get_running_loop().sock_recv(client, 1)
    return b""


@pytest.mark.parametrize("run", [asyncio.run, uvloop.run], ids=["asyncio", "uvloop"])
@pytest.mark.parametrize("start", [proxy, simulated_shard])
def test_stop_at_each_step_of_a_new_connection(start, run):
    port = free_port()
    for iterations in range(12):
        assert run(received_after_stop(start, port, iterations)) == b""
