"""A listener that stops leaves no request that was executed without a response."""

import asyncio
import socket
import time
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


async def finish_near_the_limit(iterations, error=None):
    """Returns the response to a request that ends `iterations` after the stop's time is up."""
    started, may_finish = asyncio.Event(), asyncio.Event()

    async def handle(_request):
        started.set()
        await may_finish.wait()
        for _ in range(iterations):
            await asyncio.sleep(0)
        if error is not None:
            raise error
        return Response(b"{}")

    runner = web.ServerRunner(BoundedServer(handle, lambda *_: None), shutdown_timeout=0.05)
    await runner.setup()
    listening = socket.create_server(("127.0.0.1", 0))
    await Listener(runner, listening, None).start()
    with socket.create_connection(listening.getsockname(), timeout=10) as client:
        client.sendall(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n")
        await started.wait()
        stopping = asyncio.create_task(runner.cleanup())
        for _ in range(16):
            await asyncio.sleep(0)
        time.sleep(0.06)  # noqa: ASYNC251 -- the limit passes while the event loop is busy
        may_finish.set()
        await stopping
        return client.recv(100)


def test_request_that_ends_at_the_time_limit_logs_no_error(caplog):
    for iterations in range(4):
        assert uvloop.run(finish_near_the_limit(iterations)).startswith(b"HTTP/1.1 200")
    assert not caplog.text


def test_request_that_fails_at_the_time_limit_is_logged(caplog):
    error = asyncio.InvalidStateError("of the handler")
    assert b" 500 " in uvloop.run(finish_near_the_limit(0, error))
    assert [record.exc_info[1] for record in caplog.records] == [error]
