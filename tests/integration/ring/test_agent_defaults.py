"""The defaults of a real agent process, and the variables that do not override them."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from agent.config import load
from tests.compatibility.agent_process import Agent

NOW = "2026-11-30T13:00:00Z"


def test_the_agent_finds_its_data_at_the_new_and_the_legacy_default(tmp_path, capfd):
    elsewhere = tmp_path / "elsewhere"
    elsewhere.mkdir()
    with Agent(tmp_path, "eu", NOW, tree=elsewhere) as agent:
        agent.config.write_text(agent.config.read_text().replace('data_dir = "eu"\n', ""))
        agent.start()
        agent.write("counters", {"member": "visits", "add": 7})
        agent.stop()
        assert not (elsewhere / "data").exists()
        assert "legacy_data_dir" not in capfd.readouterr().err

        (tmp_path / "data").rename(elsewhere / "data")
        agent.start()
        assert agent.api.get("/v1/counters/visits")["value"] == 7
        assert not (tmp_path / "data").exists()
        assert "legacy_data_dir" in capfd.readouterr().err


@pytest.mark.skipif(shutil.which("ss") is None, reason="needs ss from iproute2")
def test_the_listen_backlog_is_1024(tmp_path):
    with Agent(tmp_path, "eu", NOW) as agent:
        agent.start()
        port = load(agent.config).listen[1]
        row = subprocess.check_output([shutil.which("ss"), "-Hltn", f"sport = :{port}"])
    system_max = int(Path("/proc/sys/net/core/somaxconn").read_text())
    assert int(row.split()[2]) == min(1_024, system_max)


def test_a_misspelled_variable_prevents_the_start(tmp_path, monkeypatch):
    with Agent(tmp_path, "eu", NOW, shards=2) as agent:
        monkeypatch.setenv("TALLYRING_API_PLAYER_READ_PER_S", "5")
        line = [sys.executable, "-m", "agent", "--config", agent.config]
        result = subprocess.run(line, capture_output=True, text=True, timeout=30, check=False)
    assert result.returncode == 2
    assert result.stderr.count("mean TALLYRING_API_PLAYER_READS_PER_S?") == 1
    assert not (tmp_path / "eu").exists()
