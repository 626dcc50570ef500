"""The ring that most modules of this folder use."""

import pytest_asyncio
from tallyring import AsyncClient

from tests.integration.fixtures.sharded_finals_rig import running_finals


@pytest_asyncio.fixture(scope="module", loop_scope="module", params=(1, 2), ids="{} shards".format)
async def finals(request):
    async with running_finals(("eu", "us"), request.param) as running:
        yield running


@pytest_asyncio.fixture(loop_scope="module")
async def game(finals):
    async with AsyncClient(finals.ring["eu"].url, timeout_s=60) as client:
        yield client
