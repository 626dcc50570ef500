"""What the API says of ranks is the same on a cluster and behind Sentinels as on one server."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import pytest_asyncio
from redis.asyncio import Redis

from agent.store.manual_clock import ManualClock
from bench.rank_servers import KINDS, RankServers
from tests.integration.api import test_api_reads
from tests.integration.fixtures.api_rig import Api, is_ready, running_api
from tests.integration.fixtures.rank_servers_rig import strict_scripts  # noqa: F401 -- a fixture
from tests.waiting import eventually

pytestmark = pytest.mark.slow

globals().update(
    {name: test for name, test in vars(test_api_reads).items() if name.startswith("test_")}
)


@pytest_asyncio.fixture(scope="module", loop_scope="module", params=KINDS)
async def servers(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> AsyncIterator[RankServers]:
    async with KINDS[request.param](tmp_path_factory.mktemp("servers")) as started:
        yield started


@pytest.fixture
async def api(servers: RankServers, tmp_path: Path) -> AsyncIterator[Api]:
    """One agent with an HTTP API in this process, and an empty rank store."""
    plain_url = (await servers.primary()).url
    async with Redis.from_url(plain_url) as redis:
        await redis.flushall()
    clock = ManualClock(test_api_reads.ms(test_api_reads.MONDAY))
    async with running_api(tmp_path, servers.url, clock, plain_url=plain_url) as running:
        await eventually(lambda: is_ready(running))
        yield running
