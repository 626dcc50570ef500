"""Final standings compare milliseconds from the first window that all upgraded agents certify."""

from contextlib import ExitStack
from functools import partial

from tests.compatibility.agent_process import ROOT, Agent, wait_for
from tests.compatibility.history import MONDAY, TUESDAY

WEDNESDAY = "2025-03-05T12:00:00Z"


def final(ring, day, version=0):
    """The hash and the members of a version, once all agents have certified the same one."""
    path = f"/v1/boards/points/windows/{day}/final"

    def certified(agent):
        certificate = agent.api.get(path)["certificate"]
        return certificate["version"], len(certificate["certified_at"])

    for agent in ring:
        wait_for(partial(certified, agent), (version, 2))
    first, second = (agent.api.get(path) for agent in ring)
    assert first["certificate"]["hash"] == second["certificate"]["hash"]
    return first["certificate"]["hash"], [row["member"] for row in first["entries"]]


def play(ring, noon, next_noon):
    """Zed ties with Ann 0.4 s later, and the day closes. Returns its ID."""
    times = {"ann": noon.replace("Z", ".100Z"), "zed": noon.replace("Z", ".500Z")}
    tied = ({"member": name, "add": 1, "at": at} for name, at in times.items())
    (day,) = ring[0].write("points", *tied)[0]["score"]
    for agent in ring:
        wait_for(lambda agent=agent: len(agent.scores("points", day)), 2)
    for agent in ring:
        agent.set_clock(next_noon)
    return day


def test_the_order_changes_with_the_last_upgrade_and_old_lists_keep_theirs(previous, tmp_path):
    with ExitStack() as stack:
        eu = stack.enter_context(Agent(tmp_path, "eu", MONDAY, previous))
        us = stack.enter_context(Agent(tmp_path, "us", MONDAY, seeds=[eu.api.url]))
        ring = eu, us
        for agent in ring:
            agent.start()
            agent.set_clock(MONDAY)
        wait_for(lambda: len(eu.api.get("/v1/ring")["members"]), 2)
        eu.api.send("PUT", "/v1/boards/points", {"rule": "sum", "windows": [{"name": "day"}]})
        monday = play(ring, MONDAY, TUESDAY)
        mixed = final(ring, monday)
        assert mixed[1] == ["zed", "ann"]

        eu.stop()
        eu.tree = ROOT
        eu.start()
        eu.set_clock(TUESDAY)
        assert final(ring, play(ring, TUESDAY, WEDNESDAY))[1] == ["ann", "zed"]
        assert final(ring, monday) == mixed

        revision = {"revise": True, "reason": "check"}
        us.api.send("POST", f"/v1/boards/points/windows/{monday}/certify", revision)
        assert final(ring, monday, 1)[1] == ["zed", "ann"]
