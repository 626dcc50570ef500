"""A release's repairs of held days, kept counters and undated keys survive an upgrade."""

import pytest

from cluster.commands.common.terminal import CommandError
from tests.compatibility import record_repairs as history
from tests.compatibility.agent_process import Agent, unpack, wait_for
from tests.compatibility.finals_history import MONDAY, TUESDAY, certify, final
from tests.compatibility.record_repairs import ERASED, GUEST, RECORDED_AT, REPAIRED, SCORES, USER
from tests.compatibility.recordings import recordings
from tests.compatibility.sign_in_history import start

recording = recordings("repairs", history.record)


def outcome_of_approval(agent):
    approval = {"hash": agent.api.get(final("xp", MONDAY))["certificate"]["hash"]}
    try:
        agent.api.send("POST", f"/v1/boards/xp/windows/{history.HELD}/approve", approval)
    except CommandError as error:
        return error.document["code"]
    return "released"


def test_repairs_open_whole_and_continue(recording, tmp_path):
    with Agent(tmp_path, "eu", RECORDED_AT, shards=history.SHARDS) as agent:
        unpack(recording / "killed.tar.xz", agent.data_dir)
        start(agent, RECORDED_AT)
        wait_for(lambda: history.scores(agent), SCORES)

        wait_for(lambda: outcome_of_approval(agent), "final_conflict")
        certify(agent, "xp", MONDAY, 1, revise=True, reason="the true score")
        rows = agent.api.get(final("xp", MONDAY))["entries"]
        assert [(row["member"], row["score"]) for row in rows] == [(USER, 100), (REPAIRED, 69)]

        assert agent.write("counters", {"member": ERASED, "add": 1})[0]["score"] == {"all": 12 + 1}
        with pytest.raises(CommandError, match="member_erased"):
            agent.write("xp", {"member": ERASED, "add": 1})

        assert agent.api.get(f"/v1/profiles/{USER}")["name"] == "Guest"
        assert agent.api.send("PUT", f"/v1/profiles/{GUEST}", {"name": "Late"})["superseded"]

        agent.set_clock(later := f"{TUESDAY}T20:00:00Z")
        assert agent.write("xp", history.UNDATED | {"at": later})[0]["duplicate"]
