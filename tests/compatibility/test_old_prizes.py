"""A release's tiers, seats, disqualifications, backups and payouts continue after an upgrade."""

import json
import lzma
import shutil
from itertools import product

import pytest

from tests.compatibility import payout_jobs
from tests.compatibility import prizes_history as history
from tests.compatibility.agent_process import RELEASES, Agent, unpack, wait_for, without_new_fields
from tests.compatibility.finals_history import MONDAY, TUESDAY, WEDNESDAY, certify, final, noon
from tests.compatibility.prizes_history import (
    ANN,
    BOB,
    CHEAT,
    CY,
    DEE,
    ERASED,
    INTERRUPTED,
    LAPSED,
    SUSPENDED,
    TIERS,
    totals,
    without,
)
from tests.compatibility.record_prizes import SHARDS
from tests.compatibility.test_stored_data import run
from tests.integration.fixtures.node_rig import needs_node

RECORDINGS = sorted(path for name in SHARDS for path in RELEASES.glob(f"*/{name}"))
assert RECORDINGS
pytestmark = pytest.mark.parametrize(
    "recording", RECORDINGS, ids=lambda path: f"{path.parent.name}-{path.name}"
)
MONDAY_ROWS = without(MONDAY, CHEAT, LAPSED)


def upgrade(agent, recording, source):
    """Start the current code on recorded data, and wait until it serves the recorded responses."""
    if source == "backup":
        run("restore", recording / "eu.backup", "--config", agent.config)
    elif source == "scheduled":
        unpack(recording / "scheduled.tar.xz", store := agent.data_dir.with_name("store"))
        run("backups", "verify", store)
        run("restore", store, "latest", "--config", agent.config)
    else:
        unpack(recording / f"{source}.tar.xz", agent.data_dir)
    agent.start()
    agent.set_clock(noon(WEDNESDAY))

    def read(url, recorded):
        served = history.read(agent, url)
        return served if isinstance(served, str) else without_new_fields(served, recorded)

    responses = json.loads(lzma.decompress((recording / "responses.json.xz").read_bytes()))
    for url, recorded in responses.items():
        wait_for(lambda url=url, recorded=recorded: read(url, recorded), recorded)


def certified(agent, day):
    return {row["member"]: row["score"] for row in agent.api.get(final("xp", day))["entries"]}


def tier(agent, member):
    return agent.api.get(f"{TIERS}/{member}")["tier"]


@pytest.mark.parametrize("source", ["stopped", "killed", "backup", "scheduled"])
def test_league_opens_whole_and_continues(recording, source, tmp_path):
    with Agent(tmp_path, "eu", noon(WEDNESDAY), shards=SHARDS[recording.name]) as agent:
        upgrade(agent, recording, source)
        assert {name: tier(agent, name) for name in history.FINAL_TIERS} == history.FINAL_TIERS
        assert agent.scores("xp") == without(WEDNESDAY, CHEAT)

        agent.set_clock(f"{WEDNESDAY}T14:00:00Z")  # the last ban has expired
        certify(agent, "xp", MONDAY, 2, revise=True)
        assert certified(agent, MONDAY) == MONDAY_ROWS
        certify(agent, "xp", TUESDAY, 1, revise=True)
        assert certified(agent, TUESDAY) == without(TUESDAY, BOB, SUSPENDED, ERASED)
        wait_for(lambda: tier(agent, BOB), "bronze")

        agent.api.send("DELETE", history.disqualification(WEDNESDAY, CHEAT))
        wait_for(lambda: agent.scores("xp"), history.SCORES[WEDNESDAY])


@needs_node
def test_interrupted_job_pays_each_prize_once(recording, tmp_path):
    """Both clients use one format, so each continues from both stores."""
    jobs = [
        (client, shutil.copy(recording / f"{writer}-job.json", tmp_path / f"{writer}-{client}"))
        for writer, client in product(payout_jobs.COMMANDS, repeat=2)
    ]
    with Agent(tmp_path, "eu", noon(WEDNESDAY), shards=SHARDS[recording.name]) as agent:
        upgrade(agent, recording, "stopped")
        tuesday = without(TUESDAY, SUSPENDED, ERASED)
        for client, job in jobs:
            assert payout_jobs.balances(job) == totals(
                MONDAY_ROWS, {name: tuesday[name] for name in (BOB, ANN)}
            )
            keys = [f"xp/0/day:{TUESDAY}/0/{name}" for name in (INTERRUPTED, DEE, CY)]
            assert payout_jobs.run(client, agent, job) == keys
            assert payout_jobs.balances(job) == totals(MONDAY_ROWS, tuesday)

        certify(agent, "xp", TUESDAY, 1, revise=True)
        del tuesday[BOB]
        for client, job in jobs:
            payout_jobs.run(client, agent, job)
            assert payout_jobs.balances(job) == totals(MONDAY_ROWS, tuesday)
            assert payout_jobs.run(client, agent, job) == []
