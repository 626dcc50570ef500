"""Today's Python client merges its calls for the agents of 0.8.0 and later too."""

import asyncio
from datetime import UTC, datetime

import pytest
from tallyring import AsyncClient

from tests.compatibility.agent_process import Agent, export_release
from tests.integration.fixtures.merging_rig import PATIENT, check_equivalence, fill_ranks


@pytest.mark.parametrize("release", ["0fbbfb56", "782378df"])
async def test_outcomes_are_the_same_with_and_without_merging(release, tmp_path):
    tree, now = export_release(release, tmp_path), datetime.now(UTC).isoformat()
    with Agent(tmp_path, "eu", now, tree, shards=2, clock="system") as agent:
        await asyncio.to_thread(agent.start)
        async with AsyncClient(agent.api.url, **PATIENT) as admin:
            await fill_ranks(admin)
            errors = await check_equivalence(admin, agent.api.url, None, seed=3)
    assert errors >= {"Malformed", "NotRanked", "OutOfRange", "RateLimited"}
