"""Both clients prefer current ranks, and fall back to stale ones. The regions are scripted."""

import asyncio
import json
from collections import Counter

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from tests.integration.fixtures.either_client import CLIENTS, following
from tests.waiting import eventually

ABOUT = {"board": "b", "window": "all", "total": 1, "as_of": {}, "max_lag_ms": 3_600_000}
ERRORS = {"busy": 503, "forbidden": 403, "unknown_board": 404, "not_ranked": 404}


def problem(code):
    return {"code": code, "status": ERRORS[code], "definite": True}


class Region:
    """state: `current`, `stale`, `frozen`, `html`, `no_streams` or an error code."""

    def __init__(self, state, **scores):
        self.state, self.scores = state, scores
        self.requests = Counter()

    def rank(self, member):
        if member not in self.scores:
            return problem("not_ranked")
        return ABOUT | {"member": member, "score": self.scores[member], "rank": 1, "top_percent": 1}

    def page(self):
        return ABOUT | {"entries": [*map(self.rank, self.scores)]}

    async def handle(self, request):
        name = request.path.rpartition("/")[2]
        self.requests[name] += 1
        await eventually(lambda: self.state != "frozen")
        if self.state == "html":
            return web.Response(text="<html>")
        if self.state in ERRORS:
            body = problem(self.state)
        elif name == "live":
            if self.state != "no_streams":
                return await self.stream(request)
            body = problem("busy")
        elif name == "ranks":
            body = {"reads": [self.rank(r["member"]) for r in (await request.json())["reads"]]}
        else:
            body = self.page() if name == "entries" else self.rank(name)
        headers = {"Tallyring-Stale": "true"} if self.state == "stale" else {}
        return web.json_response(body, status=body.get("status", 200), headers=headers)

    async def stream(self, request):
        response = web.StreamResponse(headers={"Content-Type": "text/event-stream"})
        await response.prepare(request)
        while True:
            top = f"event: top\ndata: {json.dumps(self.page(), ensure_ascii=False)}"
            await response.write(f": {self.state}\n\n{top}\n\n".encode())
            await asyncio.sleep(0.05)


@pytest.fixture(params=CLIENTS)
def client(request):
    return request.param


@pytest.fixture
async def regions():
    eu, us = Region("stale", ann=10, old=1), Region("current", ann=15, new=2)
    async with RawTestServer(eu.handle) as first, RawTestServer(us.handle) as second:
        yield eu, us, [str(server.make_url("")) for server in (first, second)]


async def test_reads_prefer_a_current_region_until_the_first_recovers(client, regions):
    eu, us, urls = regions
    async with client(urls) as call:
        await eventually(lambda: call("top"), equals=us.scores)
        await eventually(lambda: call("rank", "new"), equals=2)
        await eventually(lambda: call("rank", "old"), equals="not_ranked")  # as after a ban
        assert await call("rank", "nobody") == "not_ranked"
        members = "ann", "old", "new", "nobody"
        await eventually(
            lambda: call("batch", *members), equals=[15, "not_ranked", 2, "not_ranked"]
        )
        eu.state = "current"
        assert await call("top") == eu.scores


@pytest.mark.parametrize("state", ["stale", "frozen", "html", "busy", "forbidden", "unknown_board"])
async def test_stale_ranks_are_the_last_resort(client, regions, state):
    eu, us, urls = regions
    us.state = state
    async with client(urls) as call:
        assert await call("top") == eu.scores
        assert await call("batch", "ann") == [10]
        assert await call("rank", "new") == "not_ranked"
        assert await call("next_page") == eu.scores
        await eventually(us.requests.total)
        assert not us.requests["live"]


async def test_most_reads_do_not_wait_for_a_frozen_alternative(client, regions):
    _, us, urls = regions
    us.state = "frozen"
    async with client(urls) as call:
        for _ in range(30):
            assert await call("rank", "ann") == 10
    assert us.requests.total() < 15


async def test_a_third_region_is_tried(client, regions):
    _, us, (first, second) = regions
    async with client([first, first, second]) as call:
        await eventually(lambda: call("top"), equals=us.scores)


async def test_lag_alone_moves_nobody(client, regions):
    eu, us, urls = regions
    eu.state, eu.scores = "current", {"line\u2028separator": 1}
    async with client(urls) as call:
        assert await call("top") == await call("next_page") == eu.scores
    assert not us.requests


async def test_stream_stays_if_the_current_region_rejects_streams(client, regions):
    eu, us, urls = regions
    us.state = "no_streams"
    async with client(urls) as call, following(call) as pages:
        await eventually(lambda: us.requests["live"] and len(pages) > 20)
    assert pages[-1] == eu.scores
    assert us.requests["live"] < 5
