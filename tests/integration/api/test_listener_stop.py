"""A listener that stops leaves no request that was executed without a response."""

import asyncio
import socket
from contextlib import suppress

import uvloop
from aiohttp import web

from agent.api.http.connections import BoundedServer
from agent.api.http.listener import Listener
from agent.api.http.response import Response


async def stop_after(iterations):
    """Returns whether a new connection's request was executed, and whether it got a response."""
    requests, received = [], b""

    async def handle(request):
        requests.append(request.path)
        await asyncio.sleep(0.01)
        return Response(b"{}")

    runner = web.ServerRunner(BoundedServer(handle, lambda *_: None), shutdown_timeout=2)
    await runner.setup()
    listening = socket.create_server(("127.0.0.1", 0))
    await Listener(runner, listening, None).start()
    with socket.create_connection(listening.getsockname()) as client:
        client.sendall(b"POST /v1/counters/a HTTP/1.1\r\nHost: a\r\n\r\n")
        client.setblocking(False)
        for _ in range(iterations):
            await asyncio.sleep(0)
        await runner.cleanup()
        with suppress(ConnectionError):
            received = await asyncio.get_running_loop().sock_recv(client, 100)
    return bool(requests), received.startswith(b"HTTP/1.1 200")


def test_stop_at_each_step_of_a_new_connection():
    outcomes = [uvloop.run(stop_after(iterations)) for iterations in range(16)]
    assert {*outcomes} == {(False, False), (True, True)}, outcomes
