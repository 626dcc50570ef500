"""The flush process as a child: what it imports, and what happens when it outlives its agent."""

import os
import signal
import subprocess
import sys
from contextlib import closing

import psutil
import pytest

from agent.errors import StoreError
from agent.store import lock
from agent.store.lock import DATABASE, locked
from agent.store.sqlite import SqliteStore
from tests.integration.fixtures.store_rig import IDENTITY
from tests.integration.store.test_failed_sync import ROOT, count_members

# Dies with a flush request in the pipe of a flush process that is stopped.
KILLED_AGENT = """
import os, signal, sys
from pathlib import Path
from agent.store import sqlite
from tests.integration.fixtures.store_rig import SqliteBench, cell

def die():
    print(bench.store._flusher.pid, flush=True)
    os.kill(os.getpid(), signal.SIGKILL)

sqlite.SMALL_BYTES_MAX = -1
bench = SqliteBench(Path(sys.argv[1]))
bench.store.begin(7)
bench.begin_anew()
bench.put(cell("m1", 1))
bench.store.flush()
bench.put(cell("m2", 1))
bench.store._flusher.send_signal(signal.SIGSTOP)
sqlite.poll = die
bench.store.flush()
"""


def test_the_folder_is_not_locked_before_an_orphaned_flush_ends(tmp_path, monkeypatch):
    database = tmp_path / DATABASE
    command = [sys.executable, "-c", KILLED_AGENT, database]
    with (tmp_path / "stderr").open("w") as stderr:
        agent = subprocess.run(
            command, cwd=ROOT, stdout=subprocess.PIPE, stderr=stderr, check=False
        )
    assert agent.returncode == -signal.SIGKILL
    orphan = psutil.Process(int(agent.stdout.split()[-1]))
    try:
        with monkeypatch.context() as patch:
            patch.setattr(lock, "FLUSH_WAIT_S", 0)
            with pytest.raises(StoreError, match="flush process"), locked(tmp_path):
                pass
    except BaseException:
        orphan.kill()
        raise
    with locked(tmp_path, on_wait=orphan.resume):
        assert not os.path.lexists(f"{database}-wal")  # its last connection has closed
        assert count_members(database) == 2
        with closing(SqliteStore(database, IDENTITY)) as store:
            assert not store.state().retired_because
    assert (tmp_path / "stderr").read_text() == ""
