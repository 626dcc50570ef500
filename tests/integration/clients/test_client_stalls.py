"""Writes fail over from a region whose disk stalls, although it keeps serving reads."""

import asyncio
from collections import Counter

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer
from tallyring import AsyncClient

from tests.integration.fixtures.node_rig import needs_node, node

# Nine seconds span the first timeouts and the back-off after them. The rate is low enough for a
# small share of a core, because the timeouts run in real time.
WRITES, PAUSE_MS = 60, 150
JAVASCRIPT = f"""
import {{ setTimeout as wait }} from "node:timers/promises";
import {{ Client }} from "tallyring-client";
const game = new Client(process.argv.slice(1));
await Promise.all(Array.from({{ length: {WRITES} }}, async (_, number) => {{
  await wait(number * {PAUSE_MS});
  const reads = [game.request("GET", "/v1/ring"), game.request("POST", "/v1/ranks")];
  await Promise.all([game.add("b", number), ...reads]);
}}));
"""


async def play_in_python(urls):
    async def play(number):
        await asyncio.sleep(number * PAUSE_MS / 1_000)
        reads = game.request("GET", "/v1/ring"), game.request("POST", "/v1/ranks")
        await asyncio.gather(game.add("b", number), *reads)

    async with AsyncClient(urls) as game:
        outcomes = await asyncio.gather(*map(play, range(WRITES)), return_exceptions=True)
    assert outcomes == [None] * WRITES


async def play_in_node(urls):
    await node("--input-type=module", "--eval", JAVASCRIPT, *urls)


@pytest.mark.parametrize("play", [play_in_python, pytest.param(play_in_node, marks=needs_node)])
async def test_no_write_fails_with_default_timeouts(play):
    requests, recovered = Counter(), asyncio.Event()

    async def respond(request):
        region, is_write = request.path[1:3], request.path.endswith("/entries")
        if request.path.endswith("/readyz"):
            return web.json_response({"ready": False}, status=503)
        requests[region, is_write] += 1
        if is_write and region == "eu":
            await recovered.wait()
        return web.json_response({"entries": [{"member": "m"}], "position": "1.1", "reads": [{}]})

    async with RawTestServer(respond) as server:
        try:
            await play([str(server.make_url(path)) for path in ("/eu", "/us")])
        finally:
            recovered.set()
    assert requests["eu", True], "the stall affected writes"
    assert requests["us", True] == WRITES
    assert (requests["eu", False], requests["us", False]) == (2 * WRITES, 0)
