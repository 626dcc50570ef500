"""Commands about members do what they say: ban, unban, bans, erase, results, retract."""

from __future__ import annotations

import time
from collections.abc import AsyncIterator
from datetime import datetime, timedelta
from typing import Any

import aiohttp
import pytest
import pytest_asyncio

from agent.entry import rfc3339
from cluster.local_ring.agent import LocalAgent
from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.command_rig import Cli

pytestmark = pytest.mark.asyncio(loop_scope="module")


class Agent(Cli):
    """The command line to a running agent, and requests to it."""

    def __init__(self, agent: LocalAgent) -> None:
        super().__init__(agent)
        self.url = agent.url

    async def send(self, method: str, path: str, body: dict[str, Any]) -> None:
        """A request that succeeds."""
        async with (
            aiohttp.ClientSession() as session,
            session.request(method, self.url + path, json=body) as response,
        ):
            assert response.status == 200, await response.text()


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def agent() -> AsyncIterator[Agent]:
    async with LocalRing(("eu",)) as ring:
        made = Agent(ring["eu"])
        await made.send("PUT", "/v1/boards/b", {"rule": "sum"})
        yield made


async def test_ban_unban_bans(agent: Agent) -> None:
    await agent.send("POST", "/v1/boards/b/entries", {"member": "ann", "add": 1})
    assert await agent.says("bans") == "no member is banned\n"
    assert await agent.says("ban", "ann", "--reason", "spam") == "ann: banned (all boards)\n"
    again = await agent.says("ban", "ann", "--reason", "spam")
    assert again == "ann: already banned (all boards)\n"
    until = rfc3339(time.time_ns() // 1_000_000 + 86_400_000)
    on_b = await agent.says("ban", "ann", "--board", "b", "--until", until)
    assert on_b == f"ann: banned (b, until {until})\n"
    listed = (await agent.answers("bans", "--board", "b"))["bans"]
    assert [(its["board"], its["reason"]) for its in listed] == [(None, "spam"), ("b", "")]
    assert "all boards" in await agent.says("bans")
    assert (await agent.answers("bans", "--after", "ann"))["bans"] == []
    stays = await agent.fails("unban", "ann", "--board", "b")
    assert "still hidden by its ban on all boards" in stays
    lifted = await agent.says("unban", "ann", "--reason", "appeal")
    assert lifted == "ann: unbanned (all boards)\n"
    assert await agent.says("unban", "ann") == "ann: was not banned (all boards)\n"
    history = await agent.says("bans", "--member", "ann")
    assert "ann is not banned on all boards" in history
    assert "appeal" in history
    assert await agent.says("bans", "--member", "zoe") == "zoe was never banned on all boards\n"
    assert "out_of_range, 422" in await agent.fails("ban", "ann", "--until", "2001-01-01T00:00:00Z")
    soon, late = [
        (await agent.answers("ban", "ann", "--until", its))["until"] for its in ("1h", "2d")
    ]
    assert datetime.fromisoformat(late) - datetime.fromisoformat(soon) >= timedelta(hours=47)
    for text in ("99999999999d", "soon"):
        assert "malformed, 400" in await agent.fails("ban", "ann", "--until", text)


async def test_results_and_retract(agent: Agent) -> None:
    runs = {"rule": "best", "results": "keep", "windows": [{"name": "day"}]}
    await agent.send("PUT", "/v1/boards/runs", runs)
    now_ms = time.time_ns() // 1_000_000
    entry = {"member": "ann", "score": 9, "key": "r1", "at": now_ms, "data": {"x": 1}}
    await agent.send("POST", "/v1/boards/runs/entries", entry)
    assert "r1" in await agent.says("results", "runs", "ann")
    assert (await agent.answers("results", "runs", "ann", "--after", "r1"))["results"] == []
    assert (await agent.says("results", "runs", "zoe")).startswith("zoe has no results here")
    dry = await agent.says("retract", "runs", "ann", "r1", "--dry-run")
    assert "would be retracted from day:" in dry
    assert dry.endswith("Nothing was changed.\n")
    assert (await agent.answers("results", "runs", "ann"))["results"][0]["retracted"] is False
    done = await agent.says("retract", "runs", "ann", "r1")
    assert "r1 retracted" in done
    assert "no result left" in done
    assert "already retracted" in await agent.says("retract", "runs", "ann", "r1")
    assert (await agent.answers("results", "runs", "ann"))["results"][0]["retracted"] is True
    assert "unknown_result, 404" in await agent.fails("retract", "runs", "ann", "r2")


async def test_a_name_that_clients_take_out_of_paths(agent: Agent) -> None:
    """It is no new entry's; an older agent may have taken some."""
    for name in (".", ".."):
        assert (await agent.answers("ban", name, "--board", "b"))["member"] == name
        assert (await agent.answers("unban", name, "--board", "b"))["changed"] is True
        assert (await agent.answers("erase", name, "--dry-run"))["member"] == name
    assert (await agent.answers("board", "show", "b"))["board"] == "b"


async def test_erase(agent: Agent) -> None:
    await agent.send("POST", "/v1/boards/b/entries", {"member": "eve", "add": 1})
    would = await agent.says("erase", "eve", "--dry-run")
    assert "b: 1 cell\n" in would
    assert would.endswith("Nothing was changed.\n")
    assert "not_erased, 404" in await agent.fails("erase", "eve", "--receipt")
    assert (await agent.answers("erase", "eve"))["changed"] is True
    assert "check the spelling" in await agent.says("erase", "Eve")
    confirmed = await agent.says("erase", "eve", "--receipt", "--wait", "20")
    assert confirmed.startswith("eve: erased at")
    assert "complete" in confirmed
    assert "there is nothing to change" in await agent.says("erase", "eve", "--dry-run")
    assert "member_erased, 410" in await agent.fails("ban", "eve")
    assert "cannot be used together" in await agent.fails("erase", "eve", "--dry-run", "--receipt")
