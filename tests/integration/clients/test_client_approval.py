"""Both clients wait for the region that is checking a large held window."""

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from agent.api.http.problem import problem_response
from agent.errors import IN_PROGRESS, Unavailable
from tests.integration.fixtures.either_client import CLIENTS

CHECKING = problem_response(Unavailable(IN_PROGRESS, "week:2026-W52 is being checked"))
RELEASED = {"board": "b", "generation": 0, "window": "week:2026-W52", "version": 3, "hash": "0"}
RELEASED |= {"held": False, "release_at": None, "needs_revision": False}


@pytest.mark.parametrize("client", CLIENTS)
async def test_approval_outlasts_the_timeout_and_stays_in_its_region(client):
    ports = []

    async def handle(request):
        ports.append(request.url.port)
        if len(ports) > 12:  # one per second
            return web.json_response(RELEASED)
        return web.json_response(body=CHECKING.body, status=503, headers={"Retry-After": "1"})

    async with (
        RawTestServer(handle) as eu,
        RawTestServer(handle) as us,
        client([str(eu.make_url("")), str(us.make_url(""))]) as call,
    ):
        assert await call("approve") == 3
        assert ports == [eu.port] * 13
