"""With `agent.rejoin`, a removed agent returns under a successor name."""

from __future__ import annotations

import shlex
import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path

import aiohttp
import pytest

from cluster.local_ring.agent import LocalAgent
from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.local_ring_rig import (
    SETTINGS,
    SUM,
    add,
    all_met,
    all_uploaded,
    answer,
    assert_no_traceback,
    define,
    members,
    ring_of,
    scores,
    send,
    show,
)
from tests.waiting import eventually

MEMBERS = [*members(0, 1), *members(1, 1)]  # one in each of two shards


@asynccontextmanager
async def two_agents(session: aiohttp.ClientSession, shards: int) -> AsyncIterator[LocalRing]:
    """Agents `a` and `b`, of which `b` has added 1 to each member."""
    settings = SETTINGS | {"agent": {"rejoin": True}, "ring": SETTINGS["ring"] | {"shards": shards}}
    async with LocalRing(("a", "b"), settings=settings, links=True) as ring:
        await define(session, ring, SUM)
        await all_met(session, ring)
        await add_to_all(session, ring["b"], 1)
        await show(session, ring, totals(1))
        yield ring
        assert_no_traceback(ring["a"].log, ring["b"].log)


def totals(score: int) -> dict[str, int]:
    return dict.fromkeys(MEMBERS, score)


async def add_to_all(session: aiohttp.ClientSession, agent: LocalAgent, amount: int) -> None:
    for member in MEMBERS:
        await add(session, agent, member, amount)


async def remove(session: aiohttp.ClientSession, ring: LocalRing, name: str) -> None:
    await send(session, ring["a"], "POST", f"/v1/ring/members/{name}/remove", {"force": True})


def lose_disk(ring: LocalRing) -> None:
    ring.kill("b")
    shutil.rmtree(ring["b"].data_dir)


async def start_as(ring: LocalRing, name: str) -> None:
    """Start `b`, and wait until it is ready under a name."""
    ring["b"].name = name
    await ring.start("b")


async def exit_code(agent: LocalAgent) -> int | None:
    process = agent.process
    assert process is not None

    async def has_exited() -> bool:
        return process.returncode is not None

    await eventually(has_exited)
    return process.returncode


async def active_names(session: aiohttp.ClientSession, agent: LocalAgent) -> list[str]:
    ring = await ring_of(session, agent)
    return [each["name"] for each in ring["members"] if each["status"] == "active"]


async def logged(agent: LocalAgent, event: str) -> bool:
    return event in agent.log.read_text()


async def has_alarm(session: aiohttp.ClientSession, agent: LocalAgent, text: str) -> bool:
    return text in str((await ring_of(session, agent))["problems"])


@pytest.mark.parametrize("shards", [1, 2])
async def test_empty_agent_finds_its_name_after_each_lost_disk(
    session: aiohttp.ClientSession, shards: int
) -> None:
    async with two_agents(session, shards) as ring:
        total = 1
        for removed, name in (("b", "b_2"), (None, "b_2"), ("b_2", "b_3")):
            lose_disk(ring)
            if removed:
                await remove(session, ring, removed)
            await start_as(ring, name)
            await add_to_all(session, ring["b"], 10)
            total += 10
            await show(session, ring, totals(total))
            assert await active_names(session, ring["a"]) == ["a", name]
        assert not (ring["b"].data_dir / "removed").exists()
        assert "agent b_3 " in await Cli().says("check", "--config", str(ring["b"].config))


@pytest.mark.parametrize("shards", [1, 2])
async def test_unreplicated_writes_stay_importable_after_a_late_rejoin(
    session: aiohttp.ClientSession, shards: int
) -> None:
    async with two_agents(session, shards) as ring:
        agent = ring["b"]
        ring.cut_off("b")
        await add_to_all(session, agent, 10)
        ring.kill("b")
        await remove(session, ring, "b")
        await start_as(ring, "b")  # no seed responds
        await add_to_all(session, agent, 100)
        ring.heal()
        assert await exit_code(agent) == 2

        await start_as(ring, "b_2")
        await add_to_all(session, agent, 1_000)
        await show(session, ring, totals(1_001))
        databases = sorted((agent.data_dir / "removed" / "b").rglob("tallyring.db"))
        assert len(databases) == shards
        for database in databases:
            command = ["import", "--quarantine", str(database)]
            await eventually(partial(logged, agent, shlex.join(command)))
            await eventually(partial(has_alarm, session, ring["a"], shlex.join(command)))
            await Cli().says(*command, "--url", agent.url)
        await show(session, ring, totals(1_111))


@pytest.mark.parametrize("shards", [1, 2])
async def test_running_agent_stays_out_until_it_is_restarted(
    session: aiohttp.ClientSession, shards: int
) -> None:
    async with two_agents(session, shards) as ring:
        agent = ring["b"]
        await remove(session, ring, "b")
        await eventually(partial(logged, agent, "rejoin_scheduled"))
        entry = {"member": MEMBERS[0], "add": 5}
        _, problem = await answer(session, agent, "POST", "/v1/boards/b/entries", entry)
        assert problem["code"] == "removed"
        assert await ring.stop("b") == 0
        await start_as(ring, "b_2")
        await add_to_all(session, agent, 10)

        await Cli().says("ring", "leave", "--force", "--url", agent.url)
        await eventually(partial(logged, agent, "waiting_to_be_stopped"))
        assert (await answer(session, agent, "GET", "/healthz"))[0] == 200
        assert (await answer(session, agent, "GET", "/readyz"))[0] == 503
        _, problem = await answer(session, agent, "POST", "/v1/boards/b/entries", entry)
        assert problem["code"] == "busy"
        assert await active_names(session, ring["a"]) == ["a"]
        assert await ring.stop("b") == 0
        await start_as(ring, "b_3")
        await add_to_all(session, agent, 100)
        await show(session, ring, totals(111))


async def test_rejected_shards_exit_together_once_a_seed_responds(
    session: aiohttp.ClientSession,
) -> None:
    async with two_agents(session, 2) as ring:
        agent = ring["b"]
        ring.kill("b")
        await remove(session, ring, "b")
        seed = await ring.add("c", start=False)
        ring.change("b", "ring", "seeds", [seed.advertise])
        ring.launch("b")
        await eventually(partial(logged, agent, "process_died"))  # rejected by a
        await ring.start("c")
        assert await exit_code(agent) == 2
        await start_as(ring, "b_2")
        await show(session, ring, totals(1))


async def test_last_agent_restores_under_its_successor_name(
    session: aiohttp.ClientSession, tmp_path: Path
) -> None:
    async with two_agents(session, 1) as ring:
        agent = ring["b"]
        lose_disk(ring)
        await remove(session, ring, "b")
        agent.settings["backup"] = {"to": str(tmp_path), "continuous": True, "upload_every": "1s"}
        ring.change("b", "backup", "restore", "latest")
        await start_as(ring, "b_2")
        await add_to_all(session, agent, 10)
        await all_uploaded(session, agent)
        ring.kill("a")
        lose_disk(ring)

        ring.launch("b")
        assert await exit_code(agent) == 2
        await start_as(ring, "b_2")
        await eventually(partial(scores, session, agent), equals=totals(11))
