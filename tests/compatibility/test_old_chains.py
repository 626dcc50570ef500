"""A release's continuous backups and timed revisions survive an upgrade."""

import json

import pytest

from tests.compatibility import record_chains as history
from tests.compatibility.agent_process import RELEASES, Agent, unpack, wait_for, without_new_fields
from tests.compatibility.finals_history import SCORES, WEDNESDAY, noon
from tests.compatibility.test_stored_data import run

RECORDINGS = sorted(RELEASES.glob("*/chains"))
assert RECORDINGS


@pytest.mark.parametrize("source", ["stopped", "store"])
@pytest.mark.parametrize("recording", RECORDINGS, ids=lambda path: path.parent.name)
def test_pieces_and_a_timed_revision_open_whole(recording, source, tmp_path):
    recorded = json.loads((recording / "responses.json").read_text())
    assert [len(each["entries"]) for each in recorded] == [len(SCORES), len(SCORES) - 1]
    with Agent(tmp_path, "eu", noon(WEDNESDAY), shards=history.SHARDS) as agent:
        if source == "stopped":
            unpack(recording / "stopped.tar.xz", agent.data_dir)
        else:
            unpack(recording / "store.tar.xz", store := tmp_path / "store")
            run("restore", store, "latest", "--config", agent.config)
        agent.start()
        agent.set_clock(noon(WEDNESDAY))
        wait_for(lambda: without_new_fields(history.read_versions(agent), recorded), recorded)
        assert history.released_versions(agent) == [1]
        assert agent.write("counters", history.KEYED)[0]["duplicate"]

        def totals():
            page = agent.api.get("/v1/boards/cup/entries", window="all", limit=100)
            return {row["member"]: row["score"] for row in page["entries"]}

        wait_for(totals, {name: it for name, it in SCORES.items() if name != history.BANNED})
