"""Temporary copies of a database do not outlive a killed command for long."""

import os
import subprocess
import sys
import tempfile

import pytest

from agent.store.backup import opened, write_backup
from tests.integration.fixtures.store_rig import SqliteBench

PAUSED_WHILE_UNPACKING = """
import pathlib, sys
from agent.store.backup import opened

def pause(stage, *_):
    if stage == "unpack":
        print(flush=True)
        input()

with opened(pathlib.Path(sys.argv[1]), pause):
    pass
"""


@pytest.mark.slow
def test_the_next_run_removes_the_files_of_a_killed_one_only(tmp_path, monkeypatch):
    bench, backup = SqliteBench(tmp_path / "tallyring.db"), tmp_path / "backup"
    bench.add("ann", 1)
    bench.close()
    write_backup(tmp_path / "tallyring.db", backup, 1)
    (scratch := tmp_path / "tmp").mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(scratch))

    def files_after_a_run():
        with opened(backup):
            pass
        return [path.name for path in scratch.glob("*/*")]

    with subprocess.Popen(
        [sys.executable, "-c", PAUSED_WHILE_UNPACKING, backup],
        env=os.environ | {"TMPDIR": str(scratch)},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    ) as other:
        other.stdout.readline()
        assert files_after_a_run() == ["copy.db"]
        other.kill()
    assert files_after_a_run() == []
    assert [*scratch.iterdir()] == []
