"""A reader forwards a change at most once, to an agent that can take it."""

import asyncio
from contextlib import AsyncExitStack

import aiohttp
import pytest_asyncio
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from bench.local_reader import LocalReader
from cluster.local_ring.agent import free_port
from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.local_ring_rig import ask
from tests.waiting import eventually

ENTRY = "/v1/boards/cup/entries/ann"


@pytest_asyncio.fixture
async def front():
    """A reader before a closed port, a joining agent, and one that dies while handling DELETE."""
    received = []

    async def joining(_request):
        return web.json_response({"code": "busy"}, status=503)

    async def working(request):
        if request.path != ENTRY:
            return await joining(request)
        received.append(request.method)
        if request.method == "DELETE":
            request.transport.abort()
        return web.json_response({})

    async with AsyncExitStack() as stack:
        servers = [await stack.enter_async_context(RawTestServer(h)) for h in (joining, working)]
        machines = [
            f"http://127.0.0.1:{port}" for port in (free_port(), *(s.port for s in servers))
        ]
        ring = LocalRing(
            [],
            settings={"ring": {"shards": 1, "machines": machines}, "api": {"shard_read_s": 30.0}},
            redis_urls={"eu": f"redis://127.0.0.1:{free_port()}"},
        )
        reader = LocalReader(await (await stack.enter_async_context(ring)).add("eu", start=False))
        reader.launch()
        stack.push_async_callback(reader.stop)
        await eventually(lambda: reader.log.exists() and "reader_started" in reader.log.read_text())
        yield reader, received


async def test_change_is_sent_once_to_the_agent_that_is_ready(front):
    reader, received = front
    async with aiohttp.ClientSession() as session:
        assert await ask(session, "PUT", reader.url + ENTRY, {"score": 1}) == (200, {})
        _, problem = await ask(session, "DELETE", reader.url + ENTRY)
    assert problem["definite"] is False
    assert received == ["PUT", "DELETE"]

    incoming, outgoing = await asyncio.open_connection("127.0.0.1", reader.port)
    head = f"DELETE {ENTRY} HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: close\r\n"
    head += "Idempotency-Key: \xe91\r\n\r\n"
    outgoing.write(head.encode("latin-1"))
    assert b"Idempotency-Key: is not valid UTF-8" in await incoming.read()
    outgoing.close()
    await outgoing.wait_closed()
