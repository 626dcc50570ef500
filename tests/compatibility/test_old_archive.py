"""A release's archive can be searched, and its spool is uploaded after an upgrade."""

import pytest

from tests.compatibility.agent_process import RELEASES, Agent, unpack, wait_for
from tests.compatibility.history import TUESDAY
from tests.compatibility.record_archive import BOARD, SPOOLED, UPLOADED, enable_archive
from tests.compatibility.test_stored_data import UPGRADED_AT, run

RECORDINGS = sorted(RELEASES.glob("*/archive"))
assert RECORDINGS
FIELDS = ("score", "key", "data")


@pytest.mark.parametrize("recording", RECORDINGS, ids=lambda path: path.parent.name)
def test_uploaded_spooled_and_new_results_are_found_once(recording, tmp_path):
    with Agent(tmp_path, "eu", UPGRADED_AT) as agent:
        unpack(recording / "store.tar.xz", enable_archive(agent, "1s"))
        unpack(recording / "killed.tar.xz", agent.data_dir)
        agent.start()
        agent.set_clock(TUESDAY)
        new = {"member": "ann", "score": 90}
        agent.write(BOARD, UPLOADED[0], new)

        def found(member):
            results = run("archive", "find", BOARD, member, "--url", agent.api.url)["results"]
            return sorted([result[name] for name in FIELDS] for result in results)

        for member in ("ann", "bob"):
            entries = [each for each in (*UPLOADED, *SPOOLED, new) if each["member"] == member]
            expected = sorted([entry.get(name) for name in FIELDS] for entry in entries)
            wait_for(lambda member=member: found(member), expected)
