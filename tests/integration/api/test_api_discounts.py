"""A discount and a correction on two sides of a partition, with real agents and Redis."""

import pytest

from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.local_ring_rig import SETTINGS, ask
from tests.integration.shards.test_shards import session  # noqa: F401 -- a fixture
from tests.waiting import eventually

pytestmark = [pytest.mark.asyncio(loop_scope="module"), pytest.mark.slow]

MEMBERS = ("ann", "bob", "cy", "di")


@pytest.mark.parametrize("shards", [1, 2])
async def test_a_discount_and_a_concurrent_correction_subtract_once(shards, session):  # noqa: F811
    async def call(agent, method, path, body=None):
        status, response = await ask(session, method, f"{agent.url}/v1/{path}", body)
        assert status == 200, response
        return response

    async def expect(agent, window, scores):
        async def shown():
            url = f"{agent.url}/v1/boards/cup/entries?window={window}"
            _, page = await ask(session, "GET", url)
            return {row["member"]: row["score"] for row in page.get("entries", ())}

        await eventually(shown, equals=scores, poll_s=0.1)

    settings = {**SETTINGS, "ring": {**SETTINGS["ring"], "shards": shards}}
    async with LocalRing(["eu", "us"], links=True, settings=settings) as ring:
        eu, us = ring["eu"], ring["us"]
        definition = {"rule": "sum", "windows": [{"name": "all"}, {"name": "last:7d"}]}
        await call(eu, "PUT", "boards/cup", definition)
        for member in MEMBERS:
            await call(eu, "POST", "boards/cup/entries", {"member": member, "add": 50})
        await expect(us, "all", dict.fromkeys(MEMBERS, 50))
        for member in MEMBERS:
            await call(us, "POST", "boards/cup/entries", {"member": member, "add": 1000})
        await expect(eu, "all", dict.fromkeys(MEMBERS, 1050))

        ring.cut_off("us")
        await call(us, "DELETE", "boards/cup/entries/ann")
        for member in MEMBERS[1:]:
            await call(us, "PUT", f"boards/cup/entries/{member}", {"score": 70, "reason": "test"})
        for member in MEMBERS:
            request = {"board": "cup", "member": member, "agent": "us"}
            response = await call(eu, "POST", "ring/discount", request)
            assert (response["discounted"]["all"], response.get("corrected")) == (1000, None)
        ring.heal()

        for agent in (eu, us):
            await expect(agent, "last:7d", dict.fromkeys(MEMBERS[1:], 50))  # only `all` was set
            await expect(agent, "all", dict.fromkeys(MEMBERS[1:], 70))
            explained = await call(agent, "GET", "explain/cup/bob?window=all")
            assert sum(part["amount"] for part in explained["parts"]) == 70
