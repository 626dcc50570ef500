"""A release's families survive an upgrade, with their boards' resets, retirements and bans."""

import pytest

from cluster.commands.common.terminal import CommandError
from tests.compatibility import record_families as history
from tests.compatibility.agent_process import Agent, unpack, wait_for
from tests.compatibility.finals_history import MONDAY, noon
from tests.compatibility.record_families import BANNED, ERASED, GUEST, RIVAL, SCORES, USER
from tests.compatibility.recordings import recordings
from tests.compatibility.sign_in_history import start
from tests.compatibility.test_stored_data import run

recording = recordings("families", history.record)


@pytest.mark.parametrize("source", ["killed", "backup"])
def test_family_opens_whole_and_continues(recording, source, tmp_path):
    with Agent(tmp_path, "eu", noon(MONDAY), shards=history.SHARDS) as agent:
        if source == "killed":
            unpack(recording / "killed.tar.xz", agent.data_dir)
        else:
            run("restore", recording / "eu.backup", "--config", agent.config)
        start(agent, noon(MONDAY))
        wait_for(lambda: history.scores(agent), SCORES)
        records = agent.api.get(f"/v1/ranks/{RIVAL}", prefix="track.", window="all")["boards"]
        assert {row["board"]: row["entry"]["score"] for row in records} == {
            f"track.{board}": scores[RIVAL] for board, scores in SCORES["all"].items()
        }

        assert agent.write("track.canyon", history.KEYED)[0]["duplicate"]
        assert not agent.api.send("POST", f"/v1/members/{GUEST}/merge", {"into": USER})["changed"]
        with pytest.raises(CommandError, match="board_retired"):
            agent.write("track.retired", {"member": RIVAL, "add": 1})
        with pytest.raises(CommandError, match="member_erased"):
            agent.write("track.new", {"member": ERASED, "add": 1})

        agent.api.send("DELETE", f"/v1/boards/track.canyon/bans/{BANNED}")
        wait_for(lambda: agent.scores("track.canyon", "all"), SCORES["all"]["canyon"] | {BANNED: 4})
