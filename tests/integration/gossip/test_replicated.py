"""`?ack=replicated` answers once another region has the write, else with 504."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

import aiohttp
import pytest

from agent.boards.rules.counting import BoardEntries
from agent.entry import Entry
from agent.region.consistency import Position
from agent.replica.entries import Write
from cluster.local_ring.agent import LocalAgent
from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.gossip_rig import now_ms, running
from tests.integration.fixtures.local_ring_rig import members
from tests.virtual_time import idle
from tests.waiting import eventually

pytestmark = pytest.mark.slow

SHORT = {"gossip": {"replicated_s": 0.5, "backoff_max_s": 0.2}}


async def post(
    session: aiohttp.ClientSession, agent: LocalAgent, path: str, body: Any
) -> tuple[int, Any]:
    async with session.post(agent.url + path, json=body) as response:
        return response.status, await response.json(content_type=None)


async def value(session: aiohttp.ClientSession, agent: LocalAgent, name: str) -> int:
    async with session.get(f"{agent.url}/v1/counters/{name}") as response:
        return int((await response.json())["value"])


async def test_an_answer_means_that_another_region_durably_has_it(
    session: aiohttp.ClientSession,
) -> None:
    async with LocalRing(("a", "b"), settings={"gossip": {"poke_s": 0.2}}) as ring:
        for number in range(1, 6):
            status, answer = await post(
                session, ring["a"], "/v1/counters/x?ack=replicated", {"by": 1}
            )
            assert (status, answer["value"]) == (200, number)
            ring.kill("b")  # what it has is on its disk
            await ring.start("b")
            assert await value(session, ring["b"], "x") == number
        for path, body in (
            ("/v1/counters?ack=replicated", {"y": 2}),
            ("/v1/boards/counters/entries?ack=replicated", {"member": "y", "add": 3}),
            (
                "/v1/entries?ack=replicated",
                {"entries": [{"board": "counters", "member": "y", "add": 4}]},
            ),
        ):
            status, answer = await post(session, ring["a"], path, body)
            assert status == 200, answer
        assert await value(session, ring["b"], "y") == 9
        status, answer = await post(session, ring["a"], "/v1/counters/x?ack=all", {"by": 1})
        assert (status, answer["code"], answer["definite"]) == (400, "malformed", True)
        assert await value(session, ring["a"], "x") == 5


async def add_until_confirmed(session, agent, total):
    """Add 1 with a key, resending after a 504: SHORT can expire even on a healthy link."""
    body = {"by": 1, "key": f"to-{total}", "at": now_ms()}

    async def confirmed():
        status, response = await post(session, agent, "/v1/counters/x?ack=replicated", body)
        assert status == 504 or response["value"] == total, response
        return status == 200

    await eventually(confirmed)


async def test_without_another_region_it_is_stored_and_said_not_to_be_confirmed(
    session: aiohttp.ClientSession,
) -> None:
    async with LocalRing(("a", "b"), links=True, settings=SHORT) as ring:
        await add_until_confirmed(session, ring["a"], 1)
        ring.cut_off("a")
        many = [
            post(session, ring["a"], "/v1/counters/x?ack=replicated", {"by": 1}) for _ in range(50)
        ]
        for status, answer in await asyncio.gather(*many):
            assert (status, answer["code"]) == (504, "not_replicated")
            assert answer["definite"] is False
            assert answer["hint"]
        assert await value(session, ring["a"], "x") == 51
        part = "/v1/counters?ack=replicated&partial=true"
        valid, invalid = members(0, 2, ring["a"].shards)  # each shard has its own outcome
        status, answer = await post(session, ring["a"], part, {valid: 1, invalid: 0.5})
        assert (status, answer["code"]) == (504, "not_replicated")
        assert [refused["index"] for refused in answer["errors"]] == [1]
        ring.heal()

        async def arrived() -> bool:
            return await value(session, ring["b"], "x") == 51

        await eventually(arrived)
        await add_until_confirmed(session, ring["a"], 52)


async def test_an_agent_of_the_same_region_does_not_count(session: aiohttp.ClientSession) -> None:
    async with LocalRing(("a",), settings=SHORT) as ring:
        await ring.add("a-2", start=False)
        ring.change("a-2", "agent", "region", "a")
        await ring.start("a-2")

        async def arrived() -> bool:
            return await value(session, ring["a-2"], "x") > 0

        await post(session, ring["a"], "/v1/counters/x", {"by": 1})
        await eventually(arrived)
        status, answer = await post(session, ring["a"], "/v1/counters/x?ack=replicated", {"by": 1})
        assert (status, answer["code"]) == (504, "not_replicated")
        await ring.add("b")
        await add_until_confirmed(session, ring["a"], 3)


@pytest.mark.virtual_time
async def test_a_retry_waits_for_the_write_that_it_repeats(tmp_path: Path) -> None:
    entry = Entry("ann", add=30, key="match-1", at=now_ms())
    write = Write((BoardEntries("counters", [entry], range(1)),))
    async with running(tmp_path, "a") as a, running(tmp_path, "b", [a.url]) as b:
        async with running(tmp_path, "c", [a.url]) as c:
            await b.add("first", 1)
            await idle()
            assert b.peers.holds("c", b.queue.state.inc, b.queue.state.seq)
        await a.queue.submit(write)  # c has ended, and does not get it
        await idle()
        assert await b.total("ann") == 30
        retry = (await b.queue.submit(write)).state
        assert not b.peers.holds("c", retry.inc, retry.seq)
        assert not Position(retry.inc, retry.seq, retry.lsn).covered(c.queue.state)
        assert (await b.queue.submit(write)).state.seq == retry.seq  # one commit for both
