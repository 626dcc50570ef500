"""Agents older than the previous release are rejected, and lose nothing by it."""

import asyncio
from contextlib import ExitStack
from functools import partial

import aiohttp
import pytest
from click.testing import CliRunner

from agent.replica.features import OLDEST_PEER
from cluster.cli import main
from tests.alarms import alarms_at, following_advice
from tests.compatibility.agent_process import ROOT, Agent, Forked, export_release, wait_for
from tests.compatibility.finals_history import MONDAY, noon
from tests.compatibility.rings import released_ring, upgrade
from tests.releases import commit_of

MEMBERS = "ann", "bob", "cy", "dee"  # on both of two shards


@pytest.fixture(scope="module")
def outdated(tmp_path_factory):
    """The newest release that is rejected."""
    return export_release(commit_of("0.9.0"), tmp_path_factory.mktemp("outdated"))


def add(agent, amount):
    agent.write("counters", *({"member": member, "add": amount} for member in MEMBERS))


def wait_for_total(agent, total):
    wait_for(partial(agent.scores, "counters"), dict.fromkeys(MEMBERS, total))


def contact(agent, peer):
    members = agent.api.get("/v1/ring")["members"]
    return next((each["contact"] for each in members if each["name"] == peer), None) or {}


def wait_for_rejection(agent, peer, outdated_name):
    """Both sides name the agent to upgrade, and the release that it needs."""
    wait_for(lambda: contact(agent, peer).get("last_error_code"), "wire_version")
    error = contact(agent, peer)["last_error"]
    assert f"upgrade {outdated_name!r}" in error
    assert OLDEST_PEER in error


def outdated_alarms(agent):
    return [alarm for alarm in agent.api.get("/v1/ring")["alarms"] if OLDEST_PEER in alarm]


@pytest.mark.parametrize(("release", "shards"), [("current", 2), ("previous", 1)])
def test_both_sides_keep_their_writes_and_converge_after_the_upgrade(
    tmp_path, outdated, trees, release, shards
):
    """The previous release states no protocol, and its stored record is still the outdated one."""
    with released_ring(tmp_path, outdated, shards) as (eu, us):
        add(us, 1)
        wait_for_total(eu, 1)
        upgrade(eu, MONDAY)
        add(eu, 10)
        add(us, 100)
        wait_for_rejection(eu, "us", "us")
        wait_for_rejection(us, "eu", "us")
        wait_for(lambda: "ok" not in (contact(us, "eu")["state"], contact(eu, "us")["state"]))
        wait_for_total(eu, 11)
        wait_for_total(us, 101)
        (alarm,) = outdated_alarms(eu)
        problems = [each["what"] for each in eu.api.get("/v1/ring")["problems"]]
        assert alarm in problems
        assert not [each for each in problems if each.startswith("us ")], "it is not unreachable"

        upgrade(us, MONDAY, trees[release])
        wait_for_total(eu, 111)
        wait_for_total(us, 111)
        wait_for(partial(outdated_alarms, eu), [])


async def test_outdated_member_behind_another_peer_raises_the_alarm(tmp_path, outdated, previous):
    now = noon(MONDAY)
    with ExitStack() as stack:
        us = stack.enter_context(Agent(tmp_path, "us", now, previous))
        eu = stack.enter_context(Agent(tmp_path, "eu", now, ROOT, [us.api.url]))
        ap = stack.enter_context(Agent(tmp_path, "ap", now, outdated, [us.api.url]))

        def start():
            for agent, amount in (us, 1), (eu, 10), (ap, 100):
                agent.start()
                add(agent, amount)
            wait_for_total(eu, 111)  # relayed by us

        await asyncio.to_thread(start)
        async with aiohttp.ClientSession() as session:
            read = partial(alarms_at, session, eu.api.url)
            async with following_advice("agent_outdated", "upgrade each", read, 60) as message:
                assert "with ap," in message
                await asyncio.to_thread(upgrade, ap, MONDAY)
        await asyncio.to_thread(wait_for_total, ap, 111)


def test_new_agent_does_not_join_an_outdated_ring(tmp_path, outdated):
    with (
        Agent(tmp_path, "us", noon(MONDAY), outdated) as us,
        Agent(tmp_path, "eu", noon(MONDAY), ROOT, [us.api.url]) as eu,
    ):
        us.start()
        add(us, 1)
        eu.process = Forked(eu.config, tmp_path / "eu.log")  # `start` would wait until it joins
        wait_for(lambda: len(outdated_alarms(eu)), 1)
        assert "joining" in eu.api.get("/v1/ring")["refuses"]
        assert [each["name"] for each in us.api.get("/v1/ring")["members"]] == ["us"]
        upgrade(us, MONDAY)
        wait_for_total(eu, 1)
        wait_for(partial(outdated_alarms, eu), [])


def test_commands_name_an_outdated_agent_instead_of_misreading_it(tmp_path, outdated):
    with Agent(tmp_path, "us", noon(MONDAY), outdated) as us:
        us.start()
        us.api.send("PUT", "/v1/boards/points", {"rule": "sum"})
        us.write("points", {"member": "ann", "add": 5})
        for command in "status", "ring status", "board reset points --dry-run":
            result = CliRunner().invoke(main, [*command.split(), "--url", us.api.url])
            assert result.exit_code != 0, command
            assert "upgrade" in result.output, command


def test_outdated_agent_that_joins_is_rejected_once_it_is_known(tmp_path, outdated):
    with (
        Agent(tmp_path, "eu", noon(MONDAY)) as eu,
        Agent(tmp_path, "us", noon(MONDAY), outdated, [eu.api.url]) as us,
    ):
        eu.start()
        add(eu, 1)
        us.start()
        wait_for_rejection(us, "eu", "us")
        add(us, 10)
        assert len(outdated_alarms(eu)) == 1
        upgrade(us, MONDAY)
        wait_for_total(eu, 11)
