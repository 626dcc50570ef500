"""Two agents that run on copies of one data folder lose and double no increment."""

from __future__ import annotations

from functools import partial

import aiohttp

from cluster.local_ring.agent import LocalAgent
from cluster.local_ring.ring import LocalRing
from tests.alarms import following_advice
from tests.chaos import disks
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.local_ring_rig import (
    SETTINGS,
    SUM,
    add,
    alarm_reader,
    all_met,
    answer,
    assert_no_traceback,
    define,
    metric,
    refused_start,
    ring_of,
    scores,
    show,
    writing,
)
from tests.waiting import eventually


async def copy_of(ring: LocalRing, name: str) -> LocalAgent:
    """An agent whose folder is a copy of another one's, with addresses and a Redis of its own."""
    copy = await ring.add("copy", start=False)
    ring.change("copy", "agent", "name", name)
    ring.change("copy", "agent", "region", name)
    ring.change("copy", "ring", "confirm_s", 30.0)  # a slow peer must not look unreachable
    disks.copy_disk(ring[name], copy.data_dir)
    copy.log.touch()
    return copy


async def test_a_copy_is_refused_while_the_original_is_alive(
    session: aiohttp.ClientSession,
) -> None:
    async with LocalRing(("a", "b"), settings=SETTINGS) as ring:
        await define(session, ring, SUM)
        await all_met(session, ring)
        async with writing(session, ring.agents.values()) as done:

            async def some() -> bool:
                return all(done.acknowledged.get(name, 0) > 20 for name in "ab")

            await eventually(some)
            await copy_of(ring, "a")
            said = await refused_start(ring, "copy")
            assert "named 'a' is running" in said
            assert "data_dir" in said or "stop the other one" in said
        assert not done.refused
        for name in "ab":
            await eventually(partial(scores, session, ring[name]), equals={"m": done.total})


async def test_a_copy_that_is_refused_again_and_again_stops_no_writes(
    session: aiohttp.ClientSession,
) -> None:
    async with LocalRing(("a", "b"), settings=SETTINGS) as ring:
        await define(session, ring, SUM)
        await all_met(session, ring)
        await copy_of(ring, "a")
        first = (await ring_of(session, ring["a"]))["identity"]["incarnation"]
        await refused_start(ring, "copy")

        async def renewed() -> bool:  # now it is the younger one of the two
            now = (await ring_of(session, ring["a"]))["identity"]["incarnation"]
            return bool(now != first)

        await eventually(renewed)
        await refused_start(ring, "copy")
        assert not (await ring_of(session, ring["a"]))["refuses"]
        status, said = await answer(session, ring["a"], "POST", "/v1/counters/x", {"by": 1})
        assert status == 200, said


async def test_a_copy_that_was_cut_off_gives_way_and_what_it_took_counts(
    session: aiohttp.ClientSession,
) -> None:
    async with LocalRing(("a", "b"), links=True, settings=SETTINGS) as ring:
        await define(session, ring, SUM)
        await all_met(session, ring)
        async with writing(session, ring.agents.values()) as first:

            async def some() -> bool:
                return all(first.acknowledged.get(name, 0) > 20 for name in "ab")

            await eventually(some)
            copy = await copy_of(ring, "a")  # in the middle of writes
        ring.cut_off("copy")
        before = ring.refused[0]
        await start_alone(session, ring, copy)
        everybody = [ring["a"], ring["b"], copy]
        async with writing(session, everybody) as apart:

            async def each() -> bool:
                return len(apart.acknowledged) == 3 and min(apart.acknowledged.values()) > 20

            await eventually(each)
        assert ring.refused[0] > before
        assert not apart.refused
        async with writing(session, [ring["a"], ring["b"]]) as after:
            ring.heal()

            async def gives_way() -> bool:
                body = {"by": 1}
                status, problem = await answer(session, copy, "POST", "/v1/counters/x", body)
                return status == 409 and problem["code"] == "fork" and bool(problem["hint"])

            await eventually(gives_way)
        assert not after.refused
        total = first.total + apart.total + after.total
        for agent in everybody:
            await eventually(partial(scores, session, agent), equals={"m": total})
        await shown(session, ring, copy)

        async def has_nothing_to_send() -> bool:
            members = (await ring_of(session, copy))["members"]
            (peer,) = [member for member in members if member["name"] == "b"]
            return bool(peer["contact"]["rows_behind"] == 0)

        advice = "nothing to send, stop this agent and give it a unique name and an empty data_dir"
        async with following_advice("fork", advice, alarm_reader(session, copy)):
            await eventually(has_nothing_to_send)
            await ring.stop("copy")
            disks.empty(copy)
            copy.name = "copy"
            ring.change("copy", "agent", "name", copy.name)
            await ring.start("copy")
        for agent in everybody:
            await add(session, agent, "m", 1)
        await show(session, ring, {"m": total + 3})
        for agent in everybody:
            assert_no_traceback(agent.log)


async def start_alone(session: aiohttp.ClientSession, ring: LocalRing, copy: LocalAgent) -> None:
    """Start the copy: nobody can tell it that another agent has its name."""
    copy.name = "a"  # as whom it answers
    await ring.start("copy")

    async def takes_writes() -> bool:
        return await scores(session, copy) is not None

    await eventually(takes_writes)


async def shown(session: aiohttp.ClientSession, ring: LocalRing, copy: LocalAgent) -> None:
    """Both records are visible: the new incarnation, and that two agents have one name."""
    me, original = await ring_of(session, copy), await ring_of(session, ring["a"])
    assert me["identity"]["incarnation"] != original["identity"]["incarnation"]
    assert me["identity"]["minted"]
    assert "fork" in me["refuses"]
    assert not original["refuses"]
    status = await Cli(copy).call("ring", "status")
    assert status.exit_code == 1
    assert "PROBLEM: writes are rejected: " in status.output
    assert "a new incarnation was started" in status.output
    assert await metric(session, copy, 'tallyring_alarm_raised{alarm="fork"}') == 1

    async def original_knows() -> bool:
        alarm = 'tallyring_alarm_raised{alarm="twin"}'
        return await metric(session, ring["a"], alarm) == 1

    await eventually(original_knows)
    async with session.get(f"{copy.url}/metrics") as response:
        text = await response.text()
    minted = [line for line in text.splitlines() if "incarnations_minted_total{" in line]
    assert sum(float(line.rpartition(" ")[2]) for line in minted) >= 1
