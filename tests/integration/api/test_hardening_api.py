"""Clients without a token hold only bounded memory and connections of the HTTP server."""

from __future__ import annotations

import asyncio
import json
import socket
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web

from agent.api.http import bodies, connections
from agent.api.http.connections import BoundedServer
from agent.api.http.response import Response
from agent.ranks.reads import Ranks
from agent.service.services import LARGE_ANSWER_ROWS, LARGE_ANSWERS_MAX
from tests.integration.fixtures.api_rig import Api, running_api
from tests.virtual_time import idle
from tests.waiting import eventually

pytestmark = pytest.mark.virtual_time

HOST = b"Host: 127.0.0.1\r\n"
PEER = b"POST /v1/peer HTTP/1.1\r\n" + HOST
KIB = 1024


@pytest.fixture
async def api(tmp_path: Path) -> AsyncIterator[Api]:
    async with running_api(tmp_path) as running:
        await running.define("best", rule="best")
        yield running


class Caller:
    """One connection, on which anything can be sent."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader = reader
        self.writer = writer

    @classmethod
    async def of(cls, url: str, callers: AsyncExitStack) -> Caller:
        caller = cls(*await asyncio.open_connection("127.0.0.1", int(url.rpartition(":")[2])))
        callers.callback(caller.writer.close)
        return caller

    async def send(self, data: bytes) -> None:
        self.writer.write(data)
        await self.writer.drain()

    async def answer(self) -> tuple[int, Any]:
        """Status and problem of the next answer."""
        head = await self.reader.readuntil(b"\r\n\r\n")
        assert b"application/problem+json" in head, head
        size = int(head.lower().partition(b"content-length: ")[2].partition(b"\r\n")[0])
        return int(head.split()[1]), json.loads(await self.reader.readexactly(size))

    async def ended(self) -> bool:
        """Wait for the server's end of the connection."""
        return await self.reader.read() == b""


async def serve(server: BoundedServer, callers: AsyncExitStack) -> str:
    """Serve until the callers have gone; returns the URL."""
    runner = web.ServerRunner(server)
    await runner.setup()
    callers.push_async_callback(runner.cleanup)
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    return f"http://127.0.0.1:{runner.addresses[0][1]}"


@pytest.mark.real_time  # TCP flow control uses the kernel's timers
@pytest.mark.parametrize(
    "sent",
    [
        b"GET /healthz HTTP/1.1\r\n" + HOST + b"X: " + b"a" * 100_000 + b"\r\n\r\n",
        b"GET /healthz HTTP/1.1\r\n" + HOST + b"X: a\r\n" * 1000 + b"\r\n",
        b"GET /" + b"a" * 100_000 + b" HTTP/1.1\r\n" + HOST + b"\r\n",
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03\r\n\r\n",
        PEER + b"Content-Length: -5\r\n\r\n",
        PEER + b"Content-Length: 5\r\nTransfer-Encoding: chunked\r\n\r\n",
    ],
    ids=["long header", "many headers", "long path", "TLS", "negative length", "two lengths"],
)
async def test_invalid_http_gets_a_problem_document(
    api: Api, sent: bytes, capfd: pytest.CaptureFixture[str]
) -> None:
    async with AsyncExitStack() as callers:
        caller = await Caller.of(api.url, callers)
        await caller.send(sent)
        status, problem = await caller.answer()
        assert (status, problem["code"], problem["definite"]) == (400, "malformed", True)
        assert await caller.ended()
    assert "Traceback" not in capfd.readouterr().err


@pytest.mark.real_time  # TCP flow control uses the kernel's timers
@pytest.mark.parametrize("path", ["/v1/peer", "/v1/counters"])
async def test_unfinished_bodies_hold_bounded_memory(
    api: Api, monkeypatch: pytest.MonkeyPatch, path: str
) -> None:
    shares = api.frontend.peer_bodies if path == "/v1/peer" else api.frontend.bodies
    monkeypatch.setattr(shares, "most", 512 * KIB)  # a caller has half of it
    post = f"POST {path} HTTP/1.1\r\nContent-Type: application/json\r\n".encode() + HOST
    head = post + b"Content-Length: 4000000\r\n\r\n"
    async with AsyncExitStack() as callers:
        for _ in range(2):
            holder = await Caller.of(api.url, callers)
            await holder.send(head + bytes(160 * KIB))
        await eventually(lambda: shares.held >= 2 * 96 * KIB)
        third = await Caller.of(api.url, callers)
        await third.send(head + bytes(160 * KIB))
        status, problem = await third.answer()
        assert (status, problem["code"]) == (503, "busy")
        # What is small gets through all the same, also where it comes in two parts.
        small = await Caller.of(api.url, callers)
        await small.send(post + b"Content-Length: 2000\r\n\r\n" + b" " * 1000)
        await small.send(b'{"small":1}'.rjust(1000))
        expected = b"400" if path == "/v1/peer" else b"200"  # it is no peer message
        assert (await small.reader.readline()).split()[1] == expected
    await eventually(lambda: not shares.held)


@pytest.mark.parametrize("path", ["/v1/peer", "/v1/counters/slow"])
async def test_incomplete_body_times_out(
    api: Api, monkeypatch: pytest.MonkeyPatch, path: str
) -> None:
    monkeypatch.setattr(bodies, "BODY_TIME_S", 0.1)
    before = api.queue.state.lsn
    async with AsyncExitStack() as callers:
        caller = await Caller.of(api.url, callers)
        await caller.send(
            f"POST {path} HTTP/1.1\r\n".encode()
            + HOST
            + b'Content-Type: application/json\r\nContent-Length: 8\r\n\r\n{"by":'
        )
        status, problem = await caller.answer()
        assert (status, problem["code"]) == (400, "malformed")
        assert "not received" in problem["detail"]
        assert await caller.ended()
    assert api.queue.state.lsn == before


async def test_connection_limit_closes_the_longest_idle_connection() -> None:
    async def hello(request: web.BaseRequest) -> Response:
        server.spoke(request.protocol)
        return Response(b"hello")

    server = BoundedServer(hello, lambda _request, _response: None, connections_max=3)
    async with AsyncExitStack() as callers:
        url = await serve(server, callers)
        get = b"GET / HTTP/1.1\r\n" + HOST + b"\r\n"
        used = await Caller.of(url, callers)
        await used.send(get)
        await used.reader.readuntil(b"hello")
        silent = [await Caller.of(url, callers) for _ in range(2)]
        await silent[0].send(b"GET / HT")
        await idle()
        assert len(server.connections) == 3
        await used.send(get)
        await used.reader.readuntil(b"hello")
        another = await Caller.of(url, callers)
        assert await silent[0].ended()
        for caller in (used, another, silent[1]):
            await caller.send(get)
            await caller.reader.readuntil(b"hello")


@pytest.mark.real_time  # TCP flow control uses the kernel's timers
async def test_unread_responses_hold_bounded_memory_for_a_bounded_time(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def much(_request: web.BaseRequest) -> Response:
        return Response(bytes(4 * KIB * KIB))

    def answered(count: int) -> bool:
        return server.requests_count == count

    monkeypatch.setattr(connections, "UNREAD_BYTES_MAX", 10 * KIB * KIB)
    server = BoundedServer(much, lambda _request, _response: None)
    async with AsyncExitStack() as callers:
        url = await serve(server, callers)
        for number in range(5):
            caller = await Caller.of(url, callers)
            await caller.send(b"GET / HTTP/1.1\r\n" + HOST + b"\r\n")
            await eventually(partial(answered, number + 1))
            assert server.unread.held_bytes <= 10 * KIB * KIB
        await eventually(lambda: 0 < len(server.connections) <= 3)
        monkeypatch.setattr(connections, "TAKE_S", 0.01)
        await (await Caller.of(url, callers)).send(b"GET / HTTP/1.1\r\n" + HOST + b"\r\n")
        await eventually(lambda: server.requests_count == 6 and len(server.connections) <= 2)
        assert server.unread.held_bytes > 0, "of those that may take longer"


async def test_concurrent_reads_of_large_pages_are_limited(
    api: Api, monkeypatch: pytest.MonkeyPatch
) -> None:
    """800 clients that ask for 1,000 entries with data took 1.4 GB."""
    await idle()
    assert (await api.get("/v1/boards/best/entries?limit=10")).status == 200
    held, go_on, read = list[int](), asyncio.Event(), Ranks.page

    async def slow(ranks, placed, offset, limit, *others, **options):
        if limit > LARGE_ANSWER_ROWS:
            held.append(limit)
            await go_on.wait()
        return await read(ranks, placed, offset, limit, *others, **options)

    monkeypatch.setattr(Ranks, "page", slow)
    async with asyncio.TaskGroup() as group:
        path = "/v1/boards/best/entries?limit="
        large = [group.create_task(api.get(f"{path}1000")) for _ in range(2 * LARGE_ANSWERS_MAX)]
        await idle()
        assert len(held) == LARGE_ANSWERS_MAX
        assert (await api.get(f"{path}10")).status == 200, "small ones do not wait"
        assert len(held) == LARGE_ANSWERS_MAX
        go_on.set()
    assert {task.result().status for task in large} == {200}


@pytest.mark.real_time  # TCP flow control uses the kernel's timers
async def test_large_response_is_counted_until_read_and_then_freed() -> None:
    """The system would take megabytes for each connection, and aiohttp keeps the last answer."""
    answer = Response(bytes(KIB * KIB))

    async def answered(_request: web.BaseRequest) -> Response:
        return answer

    server = BoundedServer(answered, lambda _request, _response: None)
    async with AsyncExitStack() as callers:
        url = await serve(server, callers)
        connected = socket.socket()
        connected.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 16 * KIB)  # else it grows
        connected.connect(("127.0.0.1", int(url.rpartition(":")[2])))
        caller = Caller(*await asyncio.open_connection(sock=connected))
        callers.callback(caller.writer.close)
        await caller.send(b"GET / HTTP/1.1\r\n" + HOST + b"\r\n")
        await eventually(lambda: server.unread.held_bytes > 256 * KIB)
        await caller.reader.readuntil(b"\r\n\r\n")
        assert len(await caller.reader.readexactly(KIB * KIB)) == KIB * KIB
        await eventually(lambda: not answer.body)
        assert server.unread.held_bytes == 0
