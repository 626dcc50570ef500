"""Today's Python client merges its calls for an agent of the previous release too."""

import asyncio
from datetime import UTC, datetime

from tallyring import AsyncClient

from tests.compatibility.agent_process import Agent
from tests.integration.fixtures.merging_rig import PATIENT, check_equivalence, fill_ranks


async def test_outcomes_are_the_same_with_and_without_merging(previous, tmp_path):
    now = datetime.now(UTC).isoformat()
    with Agent(tmp_path, "eu", now, previous, shards=2, clock="system") as agent:
        await asyncio.to_thread(agent.start)
        async with AsyncClient(agent.api.url, **PATIENT) as admin:
            await fill_ranks(admin)
            errors = await check_equivalence(admin, agent.api.url, None, seed=3)
    assert errors >= {"Malformed", "NotRanked", "OutOfRange", "RateLimited"}
