"""Callers of the TypeScript client cannot tell whether their calls were merged."""

import hashlib

import pytest

from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.node_rig import needs_node, node

pytestmark = needs_node

SEED = 1
TOKENS = f"""
[[token]]
name = "admin"
sha256 = "{hashlib.sha256(b"admin").hexdigest()}"
scopes = ["read", "write", "admin"]

[[token]]
name = "game"
sha256 = "{hashlib.sha256(b"game").hexdigest()}"
scopes = ["read", "submit"]
boards = "open-*"
"""


async def test_rules_of_merging_and_page_sharing():
    await node("test/merging.test.js")


@pytest.mark.usefixtures("production_deadlines")
async def test_outcomes_are_the_same_with_and_without_merging(tmp_path):
    tokens_file = tmp_path / "tokens.toml"
    tokens_file.write_text(TOKENS)
    settings = {"ring": {"shards": 2}, "auth": {"tokens_file": str(tokens_file)}}
    async with LocalRing([], settings=settings) as ring:
        agent = await ring.add("eu", start=False)
        ring.launch("eu")  # the ring's own readiness check has no token
        await node("test/merging-property.js", agent.url, str(SEED))
