"""An unresponsive region does not block the others, and no buffer grows."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Any

import aiohttp
import pytest

from bench import process_faults
from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.barrier import settled
from tests.integration.fixtures.local_ring_rig import SETTINGS, SUM, add, define, scores, show
from tests.waiting import eventually

pytestmark = pytest.mark.slow

WRITES = 20
# No request times out, so an exchange that waited for the faulty region would block forever.
NO_TIMEOUT = {**SETTINGS, "gossip": {**SETTINGS["gossip"], "request_timeout_s": 3_600.0}}
GROWTH_BYTES_MAX = 32 * 2**20
TRICKLE_S = 1.0

Answer = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Coroutine[Any, Any, None]]


async def never(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Take everything, answer nothing."""
    while await reader.read(65_536):
        pass
    writer.close()


async def error_500(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Answer each request with a 500, as a broken proxy does."""
    while await reader.read(65_536):
        body = b"oops"
        writer.write(b"HTTP/1.1 500 Oops\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body))
        await writer.drain()
    writer.close()


async def trickle(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Begin an answer, and go on with a byte a second."""
    await reader.read(65_536)
    writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 1000000\r\n\r\n")
    while not writer.is_closing():
        writer.write(b"x")
        await writer.drain()
        await asyncio.sleep(TRICKLE_S)


@asynccontextmanager
async def impostor(answer: Answer) -> AsyncIterator[tuple[tuple[str, int], Callable[[], int]]]:
    """A server that answers so: its address, and how many connections it has had."""
    connections = 0

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        nonlocal connections
        connections += 1
        with suppress(OSError, asyncio.CancelledError):
            await answer(reader, writer)
        writer.close()

    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    try:
        yield server.sockets[0].getsockname(), lambda: connections
    finally:
        server.close()


async def healthy_regions_replicate(session: aiohttp.ClientSession, ring: LocalRing) -> None:
    """Write in a and b alternately, waiting each time until the other region ranks it."""
    for total in range(1, WRITES + 1):
        writer, reader = "ab" if total % 2 else "ba"
        await add(session, ring[writer], "m", 1)
        await eventually(partial(scores, session, ring[reader]), equals={"m": total})


@pytest.mark.parametrize("sickness", ["hangs", never, error_500, trickle])
async def test_the_others_keep_replicating_and_it_catches_up(sickness: str | Answer) -> None:
    async with (
        aiohttp.ClientSession() as session,
        LocalRing(("a", "b", "c"), links=True, settings=NO_TIMEOUT) as ring,
    ):
        await define(session, ring, SUM)
        await settled(ring)
        before = [ring[name].resident_bytes for name in "ab"]
        if isinstance(sickness, str):
            process_faults.pause(ring, "c")
            await healthy_regions_replicate(session, ring)
            process_faults.resume(ring, "c")
        else:
            ring.kill("c")
            proxy = ring["c"].proxy
            assert proxy is not None
            async with impostor(sickness) as (address, connections):
                well, proxy.upstream = proxy.upstream, address
                await eventually(connections)
                await healthy_regions_replicate(session, ring)
                proxy.upstream = well
                proxy.cut()  # connections to the impostor end
                proxy.heal()
            await ring.start("c")
        await add(session, ring["a"], "m", 1)
        after = [ring[name].resident_bytes for name in "ab"]
        grown = [a - b for a, b in zip(after, before, strict=True)]
        assert max(grown) < GROWTH_BYTES_MAX, grown
        await show(session, ring, {"m": WRITES + 1})
