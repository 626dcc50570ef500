"""Callers of the Python client cannot tell whether their calls were merged."""

from hashlib import sha256

import pytest
import pytest_asyncio
from tallyring import AsyncClient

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
