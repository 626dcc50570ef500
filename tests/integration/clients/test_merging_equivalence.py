"""Callers of the Python client cannot tell whether their calls were merged."""

import asyncio
from collections import Counter
from datetime import UTC, datetime
from hashlib import sha256

import pytest
import pytest_asyncio
from tallyring import AsyncClient, RateLimited, Written

from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.local_ring_rig import SETTINGS
from tests.integration.fixtures.merging_rig import PATIENT, check_equivalence, fill_ranks

pytestmark = pytest.mark.asyncio(loop_scope="module")
TOKENS = {"admin": "*", "game": "open-*"}


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def agent(tmp_path_factory):
    """An administrator's client, and the URL of an agent with two shards."""
    tokens = tmp_path_factory.mktemp("tokens") / "tokens.toml"
    tokens.write_text(
        "".join(
            f'[[token]]\nname = "{name}"\nsha256 = "{sha256(name.encode()).hexdigest()}"\n'
            f'scopes = ["admin", "read", "submit"]\nboards = "{boards}"\n'
            for name, boards in TOKENS.items()
        )
    )
    settings = {"auth": {"tokens_file": str(tokens)}, "ring": {**SETTINGS["ring"], "shards": 2}}
    async with LocalRing([], settings=SETTINGS | settings) as ring:
        url = (await ring.add("eu", start=False)).url
        ring.launch("eu")  # the ring's own readiness check has no token
        async with AsyncClient(url, token="admin", **PATIENT) as admin:
            await admin.top("counters")
            await admin.define("secret", rule="sum")
            await fill_ranks(admin)
            yield admin, url


@pytest.mark.parametrize("seed", [1, 2])
async def test_outcomes_are_the_same_with_and_without_merging(agent, seed):
    errors = await check_equivalence(*agent, "game", seed)
    assert errors >= {"Forbidden", "Malformed", "NotRanked", "OutOfRange", "RateLimited"}


async def test_merged_writes_for_one_member_are_applied_in_turn(agent):
    admin, _ = agent
    await admin.define("hot", rule="sum")
    await admin.define("record", rule="best")
    at = datetime.now(UTC)

    written = await asyncio.gather(*(admin.add("hot", "ann") for _ in range(20)))
    assert sorted(each.score["all"] for each in written) == [*range(1, 21)]
    assert len({each.position for each in written}) < 20

    calls = [admin.add("hot", "cy") for _ in range(2)]  # these leave alone, in the same shard
    calls += [admin.add("hot", "cy", 5, key="match", at=at) for _ in range(10)]
    assert sum(each.duplicate for each in await asyncio.gather(*calls)) == 9

    calls = [admin.score("record", "ann", score, at=at) for score in (1, 1, *range(20, 10, -1))]
    assert sum(not each.superseded for each in (await asyncio.gather(*calls))[2:]) == 1


async def test_merged_writes_use_up_a_rate_limit_exactly(agent):
    admin, url = agent
    await admin.define("limited", rule="sum", rate={"per_member": 7, "per_s": 3600})
    async with AsyncClient(url, token="admin", retry_rate_limited=False, **PATIENT) as game:
        calls = [game.add("limited", "ann") for _ in range(20)]
        outcomes = await asyncio.gather(*calls, return_exceptions=True)
    assert Counter(map(type, outcomes)) == {Written: 7, RateLimited: 13}
