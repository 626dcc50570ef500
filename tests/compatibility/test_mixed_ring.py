"""A ring of this code and the real code of a release converges exactly, without false alarms."""

import subprocess
from collections import Counter
from contextlib import ExitStack
from functools import partial

import aiohttp
import pytest

from cluster.commands.terminal import CommandError
from tests.alarms import alarms_at, following_advice
from tests.compatibility.agent_process import ROOT, Agent, export_release, wait_for
from tests.compatibility.history import CLOSED_DAY, FINAL, MONDAY, TUESDAY
from tests.integration.fixtures.command_rig import Cli

RELEASE = "4d0c380"
BEFORE_CORRECTIONS = "14b558d"
BACKLOG = 3_000  # keyed entries per side, which take several chunks
BOARD = {"rule": "sum", "ties": "member", "windows": [{"name": "all"}, {"name": "day"}]}


@pytest.fixture(scope="module")
def released_tree(tmp_path_factory):
    return export_release(RELEASE, tmp_path_factory.mktemp("release"))


def entries(side, count):
    return [
        {"member": f"p{n % 50}", "add": n % 7 + 1, "key": f"{side}-{n}", "at": MONDAY}
        for n in range(count)
    ]


def keyed(member, amount):
    return {"member": member, "add": amount, "key": f"add{amount}", "at": MONDAY}


def adjust_between_entries(agent, number):
    """The slots of these members travel only in records, apart from the cells that adjust them."""
    corrected, discounted = f"corrected-{number}", f"discounted-{number}"
    agent.write("points", keyed(corrected, 5), keyed(discounted, 7))
    agent.api.send(
        "PUT", f"/v1/boards/points/entries/{corrected}", {"score": 100, "reason": "lost"}
    )
    discount = {
        "board": "points",
        "member": discounted,
        "agent": agent.api.get("/v1/ring")["agent"],
    }
    if agent.tree == ROOT:
        with pytest.raises(CommandError) as rejected:
            agent.api.send("POST", "/v1/ring/discount", discount)
        assert rejected.value.document["code"] == "feature_unsupported"
    else:
        agent.api.send("POST", "/v1/ring/discount", discount)
    agent.write("points", keyed(corrected, -3), keyed(discounted, 2))


def alarms(agent):
    """Active and past alarms, except that Redis does not share the agent's shifted clock."""
    counted = [
        line
        for line in agent.metrics().splitlines()
        if line.startswith("tallyring_alarms_total{") and float(line.split()[-1])
    ]
    texts = (*agent.api.get("/v1/ring")["alarms"], *counted)
    return [text for text in texts if "Redis clock" not in text and "redis_clock" not in text]


@pytest.mark.timeout(300)
def test_mixed_ring_converges_after_a_partition(released_tree, tmp_path):
    with ExitStack() as stack:
        old = stack.enter_context(Agent(tmp_path, "eu", MONDAY, released_tree))
        us, ap = (
            stack.enter_context(Agent(tmp_path, name, MONDAY, seeds=[old.api.url]))
            for name in ("us", "ap")
        )
        ring = (old, us, ap)
        for agent in ring:
            agent.start()
            agent.set_clock(MONDAY)
        with old.python("-c", "import agent; print(agent.__file__)", stdout=subprocess.PIPE) as run:
            assert run.stdout.read().startswith(bytes(released_tree))
        old.api.send("PUT", "/v1/boards/points", BOARD)
        old.write("points", *({"member": name, "add": 9} for name in ("erased-1", "erased-2")))
        for agent in ring:
            wait_for(lambda agent=agent: len(agent.scores("points")), 2)
            wait_for(lambda agent=agent: len(agent.api.get("/v1/ring")["members"]), 3)

        retried = entries("both", 200)

        def play(agent, number):
            results = agent.write("points", *entries(number, BACKLOG), *retried)
            assert not any(result.get("duplicate") for result in results)
            agent.write("points", {"member": f"banned-{number}", "add": 1})
            agent.api.send("PUT", f"/v1/bans/banned-{number}", {"reason": "bot"})
            agent.write("points", keyed(f"erased-{number}", 4))
            agent.api.send("DELETE", f"/v1/members/erased-{number}")
            adjust_between_entries(agent, number)

        # The two sides never run at the same time, so neither receives the other's writes.
        old.stop()
        play(us, 1)
        us.stop()
        ap.stop()
        old.start()
        play(old, 2)
        us.start()
        ap.start()

        expected = Counter(
            {"corrected-1": 97, "corrected-2": 97, "discounted-1": 9, "discounted-2": 2}
        )
        for entry in (*entries(1, BACKLOG), *entries(2, BACKLOG), *retried):
            expected[entry["member"]] += entry["add"]
        for agent in ring:
            wait_for(lambda agent=agent: agent.scores("points"), expected)
            assert all(result.get("duplicate") for result in agent.write("points", *retried))
        for agent in ring:
            agent.set_clock(TUESDAY)
        for agent in ring:
            wait_for(lambda a=agent: len(a.api.get(FINAL)["certificate"]["certified_at"]), 3)
            for name in ("erased-1", "erased-2"):
                wait_for(lambda a=agent, n=name: a.api.get(f"/v1/members/{n}")["complete"])

        finals = [agent.api.get(FINAL) for agent in ring]
        assert len({final["certificate"]["hash"] for final in finals}) == 1
        ranking = sorted(expected.items(), key=lambda row: row[::-1], reverse=True)
        for agent, final in zip(ring, finals, strict=True):
            assert [(row["member"], row["score"]) for row in final["entries"]] == ranking
            assert not final["conflict"]
            assert agent.scores("points") == agent.scores("points", CLOSED_DAY) == expected
            assert alarms(agent) == []


async def test_old_agent_that_joins_after_a_correction_is_right_after_its_upgrade(tmp_path):
    old_tree = export_release(BEFORE_CORRECTIONS, tmp_path)
    with (
        Agent(tmp_path, "eu", MONDAY) as eu,
        Agent(tmp_path, "us", MONDAY, old_tree, seeds=[eu.api.url]) as us,
    ):
        eu.start()
        eu.set_clock(MONDAY)
        eu.api.send("PUT", "/v1/boards/points", BOARD)
        eu.write("points", keyed("ann", 5), keyed("bob", 7))
        eu.api.send("PUT", "/v1/boards/points/entries/ann", {"score": 100, "reason": "lost"})
        us.start()
        us.set_clock(MONDAY)
        wait_for(partial(us.scores, "points"), {"ann": 5, "bob": 7})
        advice = "upgrade each of these agents, then run 'tallyring audit --repair' on it"
        async with aiohttp.ClientSession() as session:
            read = partial(alarms_at, session, eu.api.url)
            async with following_advice("corrections_ignored", advice, read):
                us.stop()
                us.tree = ROOT
                us.start()
                us.set_clock(MONDAY)
                await Cli().says("audit", "--repair", "--url", us.api.url)
        for agent in (eu, us):
            agent.write("points", {"member": "ann", "add": 1})
        for agent in (eu, us):
            wait_for(partial(agent.scores, "points"), {"ann": 102, "bob": 7})


def test_final_with_an_empty_shard_keeps_its_hash_while_the_clock_is_unconfirmed(
    tmp_path, released_tree
):
    with Agent(tmp_path, "eu", MONDAY, released_tree, shards=2) as agent:
        agent.start()
        agent.set_clock(MONDAY)
        agent.api.send("PUT", "/v1/boards/cup", BOARD)
        agent.write("cup", {"member": "ann", "add": 5})
        agent.set_clock(TUESDAY)
        final = f"/v1/boards/cup/windows/{CLOSED_DAY}/final"
        wait_for(lambda: agent.api.get(final)["total"], 1)
        stored = agent.api.get(final)["certificate"]["hash"]
        agent.stop()
        upgraded = Agent(tmp_path, "eu", TUESDAY, shards=2, clock="system")
    with upgraded as agent:
        agent.start()
        wait_for(lambda: agent.api.get(final)["certificate"]["hash"], stored)


def test_a_rollback_restores_a_backup_from_before_the_upgrade(tmp_path, released_tree):
    """Follows "Roll back" in docs/operations/upgrade.md, and then upgrades again."""
    old, new = (Agent(tmp_path, "eu", MONDAY, tree) for tree in (released_tree, ROOT))
    old.api, backup = new.api, tmp_path / "before.backup"  # they share one configuration file
    with old, new:
        old.start()
        old.set_clock(MONDAY)
        old.api.send("PUT", "/v1/boards/points", BOARD)
        old.write("points", keyed("ann", 5))
        old.command("backup", backup)
        old.stop()
        new.start()
        new.write("points", keyed("ann", 1))
        wait_for(lambda: new.scores("points"), {"ann": 6})
        new.stop()

        with old.python("-m", "agent", "--config", old.config, stderr=subprocess.PIPE) as refused:
            assert b"newer version" in refused.communicate(timeout=60)[1]
        assert refused.returncode == 2
        old.command("restore", backup)
        for agent, score in ((old, 5), (new, 6)):
            agent.start()
            agent.set_clock(MONDAY)
            wait_for(lambda a=agent: a.scores("points"), {"ann": score})
            agent.write("points", {"member": "ann", "add": 1})
            agent.stop()
