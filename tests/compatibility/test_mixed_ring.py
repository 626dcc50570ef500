"""A ring of this code and the previous release converges exactly, without false alarms."""

import subprocess
from collections import Counter
from contextlib import ExitStack

import pytest

from cluster.commands.common.terminal import CommandError
from tests.compatibility.agent_process import Agent, wait_for
from tests.compatibility.history import CLOSED_DAY, FINAL, MONDAY, TUESDAY

BACKLOG = 3_000  # keyed entries per side, which take several chunks
BOARD = {"rule": "sum", "ties": "member", "windows": [{"name": "all"}, {"name": "day"}]}


def entries(side, count):
    return [
        {"member": f"p{n % 50}", "add": n % 7 + 1, "key": f"{side}-{n}", "at": MONDAY}
        for n in range(count)
    ]


def keyed(member, amount):
    return {"member": member, "add": amount, "key": f"add{amount}", "at": MONDAY}


def adjust_between_entries(agent, number, windows=("all", "day")):
    """The slots of these members travel only in records, apart from the cells that adjust them."""
    corrected, discounted = f"corrected-{number}", f"discounted-{number}"
    agent.write("points", keyed(corrected, 5), keyed(discounted, 7))
    for window in windows:
        path = f"/v1/boards/points/entries/{corrected}"
        agent.api.send("PUT", path, {"score": 100, "reason": "lost"}, {"window": window})
    discount = {
        "board": "points",
        "member": discounted,
        "agent": agent.api.get("/v1/ring")["agent"],
    }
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
def test_mixed_ring_converges_after_a_partition(previous, tmp_path):
    with ExitStack() as stack:
        old = stack.enter_context(Agent(tmp_path, "eu", MONDAY, previous))
        us, ap = (
            stack.enter_context(Agent(tmp_path, name, MONDAY, seeds=[old.api.url]))
            for name in ("us", "ap")
        )
        ring = (old, us, ap)
        for agent in ring:
            agent.start()
            agent.set_clock(MONDAY)
        with old.python("-c", "import agent; print(agent.__file__)", stdout=subprocess.PIPE) as run:
            assert run.stdout.read().startswith(bytes(previous))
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
            if agent is old:
                for name in ("erased-1", "erased-2"):
                    agent.write("counters", {"member": name, "add": 1})
                    agent.api.send("DELETE", f"/v1/members/{name}")
            else:
                agent.write("counters", {"member": "erased-1", "add": 1})
                with pytest.raises(CommandError, match="feature_unsupported"):
                    agent.api.send("DELETE", "/v1/members/erased-1")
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
            {"corrected-1": 97, "corrected-2": 97, "discounted-1": 2, "discounted-2": 2}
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
            wait_for(lambda a=agent: a.scores("counters"), {})

        finals = [agent.api.get(FINAL) for agent in ring]
        assert len({final["certificate"]["hash"] for final in finals}) == 1
        ranking = sorted(expected.items(), key=lambda row: row[::-1], reverse=True)
        for agent, final in zip(ring, finals, strict=True):
            assert [(row["member"], row["score"]) for row in final["entries"]] == ranking
            assert not final["conflict"]
            assert agent.scores("points") == agent.scores("points", CLOSED_DAY) == expected
            assert alarms(agent) == []
