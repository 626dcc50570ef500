"""A release's item boards, corrected counters and restore timelines survive an upgrade."""

import json

import pytest

from tests.compatibility import counters_history as history
from tests.compatibility.agent_process import RELEASES, Agent, unpack, without_new_fields
from tests.compatibility.history import TUESDAY
from tests.compatibility.test_stored_data import UPGRADED_AT, run

RECORDINGS = sorted(RELEASES.glob("*/counters"))
assert RECORDINGS


@pytest.mark.parametrize("source", ["killed", "store"])
@pytest.mark.parametrize("recording", RECORDINGS, ids=lambda path: path.parent.name)
def test_counters_and_items_open_whole(recording, source, tmp_path):
    recorded = json.loads((recording / "responses.json").read_text())
    with Agent(tmp_path, "eu", UPGRADED_AT, shards=history.SHARDS) as agent:
        if source == "killed":
            unpack(recording / "killed.tar.xz", agent.data_dir)
        else:
            unpack(recording / "store.tar.xz", store := tmp_path / "store")
            backups = run("backups", "list", store)["backups"]
            assert without_new_fields(backups, recorded["backups"]) == recorded["backups"]
            assert backups[-1]["abandoned"]
            run("restore", store, "latest", "--config", agent.config)
        agent.start()
        agent.set_clock(TUESDAY)
        history.wait_for_scores(agent)
        definitions = recorded["definitions"]
        assert without_new_fields(history.definitions(agent), definitions) == definitions

        assert agent.write("counters", history.KEYED)[0]["duplicate"]
        assert agent.api.send("POST", "/v1/counters/set", {"by": 1})["value"] == 102
        assert agent.api.send("POST", "/v1/counters/deleted", {"by": 1})["value"] == 1
        (like,) = agent.write("likes", {"member": history.ERASED, "actor": "cy"})
        assert like["score"] == {"all": 3}
