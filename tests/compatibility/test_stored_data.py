"""Data folders, backups and exports written by each release open without loss."""

import json
import sqlite3
from contextlib import closing

import pytest
from click.testing import CliRunner

from cluster.cli import main
from cluster.commands.common.terminal import CommandError
from tests.compatibility import history
from tests.compatibility.agent_process import RELEASES, Agent, unpack, wait_for, without_new_fields

pytestmark = pytest.mark.every_case
UPGRADED_AT = "2025-03-04T12:10:00Z"


def fixtures(*patterns):
    paths = sorted(path for pattern in patterns for path in RELEASES.glob(f"*/{pattern}"))
    assert paths
    return pytest.mark.parametrize("path", paths, ids=lambda p: f"{p.parent.name}-{p.name}")


def run(*arguments):
    result = CliRunner().invoke(main, [*map(str, arguments), "--json"], catch_exceptions=False)
    assert result.exit_code == 0, result.output
    return json.loads(result.stdout.splitlines()[-1])  # `restore` prints one line per shard


@fixtures("*.tar.xz", "*.backup")
def test_stored_data_opens_whole(path, tmp_path):
    recorded = json.loads(path.with_name("responses.json").read_text())
    with Agent(tmp_path, "eu", UPGRADED_AT) as agent:
        if path.suffix == ".backup":
            run("restore", path, "--config", agent.config)
        else:
            unpack(path, agent.data_dir)
        agent.start()
        agent.set_clock(history.TUESDAY)
        wait_for(lambda: {key: agent.scores(*key) for key in history.SCORES}, history.SCORES)
        assert without_new_fields(history.read_all(agent), recorded) == recorded
        ann = agent.api.get(f"{history.FINAL}/ann")
        digest = recorded[history.FINAL]["certificate"]["hash"]
        assert (ann["rank"], ann["score"], ann["band"], ann["hash"]) == (2, 5, None, digest)
        assert digest in [final["hash"] for final in agent.api.get("/v1/finals")["finals"]]
        assert run("audit", "--url", agent.api.url)["found"] == 0

        retries = agent.write("points", history.DUPLICATE, *history.LAST_WRITES)
        assert all(entry.get("duplicate") for entry in retries)
        with pytest.raises(CommandError, match="key_conflict"):
            agent.write("points", history.DUPLICATE | {"add": 11})
        with pytest.raises(CommandError, match="member_erased"):
            agent.write("points", {"member": "erased", "add": 1})

        agent.write("points", history.DUPLICATE | {"key": "after-upgrade"})
        agent.api.send("DELETE", "/v1/bans/eve")
        agent.stop()
        agent.start()
        assert agent.write("points", history.DUPLICATE)[0]["duplicate"]
        wait_for(lambda: agent.scores("points"), {"eve": 1000, "ann": 25, "zoë": 20, "bob": 4})


@fixtures("killed.tar.xz")
def test_killed_folder_has_writes_only_in_its_journal(path, tmp_path):
    unpack(path, tmp_path / "eu")
    with closing(sqlite3.connect(tmp_path / "eu" / "tallyring.db")) as database:
        members = {row[0] for row in database.execute("SELECT CAST(member AS BLOB) FROM cells")}
    assert b"ann" in members
    assert "zoë".encode() not in members


@fixtures("final.jsonl")
def test_export_verifies(path):
    recorded = json.loads(path.with_name("responses.json").read_text())[history.FINAL]
    verified = run("final", "verify", path)
    assert (verified["hash"], verified["members"]) == (recorded["certificate"]["hash"], 2)
