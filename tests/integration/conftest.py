"""Fixtures of the integration tests; tests/README.md says what each starts and what it costs."""

from __future__ import annotations

import shutil
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import aiohttp
import pytest
import pytest_asyncio

from agent.ranks import embedded
from agent.ranks.embedded import (
    SERVERS,
    VERSION_MIN,
    EmbeddedValkey,
    version_of,
    wheel_binary,
)
from agent.workers import runner
from tests.integration.fixtures.api_rig import Api, is_ready, running_api
from tests.integration.fixtures.projection_rig import Rig, rig, valkey
from tests.integration.fixtures.regions_rig import Regions, three_regions
from tests.integration.fixtures.store_rig import SqliteBench
from tests.waiting import eventually

WHEEL = "valkey of the wheel"
# Correctness must not depend on the machine's speed. Agents read these in any process.
GENEROUS_DEADLINES = {
    "TALLYRING_API_RANK_WAIT_S": "20",
    "TALLYRING_API_AFTER_WAIT_S": "20",
    "TALLYRING_API_SHARD_READ_S": "5",  # below merged_ranks.TOP_KEPT_S, or no fallback is left
    "TALLYRING_API_LATE_MS_MAX": "600000",
}


@pytest.fixture(scope="module", autouse=True)
def generous_deadlines() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        for name, value in GENEROUS_DEADLINES.items():
            patch.setenv(name, value)
        yield


@pytest.fixture
def production_deadlines(monkeypatch: pytest.MonkeyPatch) -> None:
    """For tests in which a deadline must expire. Affects only agents that the test starts."""
    for name in GENEROUS_DEADLINES:
        monkeypatch.delenv(name)


def _rank_servers() -> list[object]:
    """One server per minor version; `redis-server` is often a link to `valkey-server`.

    Only the first is in the quick tier.
    """
    by_version = {version_of(wheel_binary() or ""): WHEEL}
    for name in SERVERS:
        version = version_of(shutil.which(name) or "")
        if version >= VERSION_MIN:
            by_version.setdefault(version, name)
    first, *others = by_version.values()
    return [first, *(pytest.param(name, marks=pytest.mark.slow) for name in others)]


@pytest.fixture(params=_rank_servers())
def rank_server(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> str:
    """Which program serves the region's ranks: the wheel's Valkey, and other installed versions."""
    name = str(request.param)
    path = wheel_binary() if name == WHEEL else shutil.which(name)
    monkeypatch.setattr(embedded, "server_binary", lambda: path)
    return name


@pytest.fixture
async def server(rank_server: str, tmp_path: Path) -> AsyncIterator[EmbeddedValkey]:
    """An empty rank server."""
    assert rank_server
    async with valkey(tmp_path / "redis") as made:
        yield made


@pytest.fixture
async def agent(server: EmbeddedValkey, tmp_path: Path) -> AsyncIterator[Rig]:
    """A store, a projector and ranks in this process, beside `server`."""
    async with rig(tmp_path / "eu", server.url) as made:
        yield made


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def api(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Api]:
    """One agent with an HTTP API in this process, for all tests of a module."""
    async with running_api(tmp_path_factory.mktemp("api")) as running:
        await eventually(lambda: is_ready(running))
        yield running


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def regions() -> AsyncIterator[Regions]:
    """Three agents as processes, with manual clocks, for all tests of a module."""
    async with three_regions() as opened:
        yield opened


@pytest.fixture
async def session() -> AsyncIterator[aiohttp.ClientSession]:
    """An HTTP client for agents that are processes."""
    async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=60)) as opened:
        yield opened


@pytest.fixture
def on_disk(tmp_path: Path) -> Iterator[SqliteBench]:
    """An SQLite store with a committer."""
    made = SqliteBench(tmp_path / "t.db")
    yield made
    made.close()


@pytest.fixture(autouse=True)
def _forget_stalled_workers():
    """Their alarm belongs to the process, which later tests' agents share."""
    yield
    runner._alarm_ends_s.clear()
