"""A release's member merges, moved ends of seasons and deletions survive an upgrade."""

import json

import pytest

from cluster.commands.common.terminal import CommandError
from tests.compatibility import lifecycle_history as history
from tests.compatibility.agent_process import RELEASES, Agent, unpack, wait_for, without_new_fields
from tests.compatibility.finals_history import FRIDAY, THURSDAY, TUESDAY, noon
from tests.compatibility.lifecycle_history import GUEST, RIVAL, USER
from tests.compatibility.record_lifecycle import FOLDERS

RECORDED = sorted(path.parent.name for path in RELEASES.glob(f"*/{FOLDERS[1]}"))
assert RECORDED
pytestmark = [pytest.mark.parametrize("name", RECORDED), pytest.mark.parametrize("shards", FOLDERS)]


@pytest.fixture
def upgraded(name, shards, tmp_path):
    """Today's agent on a recorded folder, once it has given the recorded responses."""
    recording = RELEASES / name / FOLDERS[shards]
    recorded = json.loads((recording / "responses.json").read_text())
    with Agent(tmp_path, "eu", history.RECORDED_AT, shards=shards) as agent:
        unpack(recording / "killed.tar.xz", agent.data_dir)
        agent.start()
        agent.set_clock(history.RECORDED_AT)
        wait_for(lambda: history.scores(agent), history.SCORES)
        assert without_new_fields(history.read_all(agent), recorded) == recorded
        yield agent


def test_repeated_merge_moves_only_new_scores(upgraded):
    assert not history.merge(upgraded)["changed"]
    with pytest.raises(CommandError, match="already_merged"):
        history.merge(upgraded, into=RIVAL)

    upgraded.write("xp", {"member": GUEST, "add": 5})
    upgraded.write("laps", {"member": GUEST, "score": 70})
    # The merge's adjustment still hides the guest's 59.
    wait_for(lambda: upgraded.scores("laps"), {USER: 59, RIVAL: 60, GUEST: 70})
    moved = {
        row["board"]: (row["amount"], row["score"]) for row in history.merge(upgraded)["moved"]
    }
    assert moved == {"xp": (5, 27 + 5), "laps": (70, 59)}
    wait_for(lambda: history.scores(upgraded), history.SCORES | {"xp": {USER: 27 + 5, RIVAL: 25}})


def test_season_ends_at_its_moved_end(upgraded):
    upgraded.set_clock(f"{THURSDAY}T23:59:59Z")
    (entry,) = upgraded.write("cup", {"member": RIVAL, "add": 1})
    assert entry["score"] == {"season:s1": 42 + 1}

    upgraded.set_clock(history.MOVED_END)
    with pytest.raises(CommandError, match="window_closed"):
        upgraded.write("cup", {"member": RIVAL, "add": 100})
    upgraded.set_clock(noon(FRIDAY))

    def standings():
        page = upgraded.api.get("/v1/boards/cup/windows/season:s1/final")
        return {row["member"]: row["score"] for row in page["entries"]}

    wait_for(standings, {RIVAL: 42 + 1})


def test_deletions_stay_and_keep_finals_deletes_the_next_list(upgraded):
    assert history.finals(upgraded) == history.FINALS
    for board, query in (("reset", {"before": 1}), ("retired", {})):
        repeated = upgraded.api.send("DELETE", f"/v1/boards/{board}/generations", None, query)
        assert not repeated["changed"]

    upgraded.set_clock(noon(FRIDAY))
    expected = history.FINALS | {("expiring", TUESDAY, 0): history.DELETED}
    wait_for(lambda: history.finals(upgraded), expected)
    unlimited = {"rule": "sum", "windows": [history.DAY_WITH_EXPIRY]}
    upgraded.api.send("PUT", "/v1/boards/expiring", unlimited)
    assert history.finals(upgraded) == expected
