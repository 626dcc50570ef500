"""The flush process as a child: what it imports, and what happens when it outlives its agent."""

import os
import subprocess
import sys
from contextlib import closing, suppress
from unittest.mock import Mock

import psutil
import pytest

from agent.errors import StoreError
from agent.store import lock
from agent.store.lock import DATABASE, locked
from agent.store.sqlite import SqliteStore
from tests.integration.fixtures.store_rig import IDENTITY
from tests.integration.store.test_failed_sync import ROOT, count_members
from tests.integration.store.test_flush_beside import can_raise_priority

# Is killed with a flush request in the pipe of a flush process that is stopped.
KILLED_AGENT = """
import signal, sys
from pathlib import Path
from agent.store import tables_writer
from agent.workers.channel import Channel
from tests.integration.fixtures.store_rig import SqliteBench, cell

def wait_to_be_killed(_channel):
    print(bench.store._tables._flusher.process.pid, flush=True)
    signal.pause()

tables_writer.SMALL_BYTES_MAX = -1
bench = SqliteBench(Path(sys.argv[1]))
bench.store.begin(7)
bench.begin_anew()
bench.put(cell("m1", 1))
bench.store.flush()
bench.put(cell("m2", 1))
bench.store._tables._flusher.process.send_signal(signal.SIGSTOP)
Channel.receive = wait_to_be_killed
bench.store.flush()
"""


@pytest.fixture
def orphan(tmp_path):
    """The stopped flush process of a killed agent."""
    command = [sys.executable, "-c", KILLED_AGENT, tmp_path / DATABASE]
    with (
        (tmp_path / "stderr").open("w") as stderr,
        subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE, stderr=stderr) as agent,
    ):
        flusher = psutil.Process(int(next(line for line in agent.stdout if line.strip().isdigit())))
        # The kernel sends SIGHUP to a stopped process once its group has no parent in the session.
        keeper = subprocess.Popen(["/bin/cat"], stdin=subprocess.PIPE, process_group=flusher.pid)
        agent.kill()
    with keeper:
        yield flusher
        with suppress(psutil.NoSuchProcess):
            flusher.kill()


def test_the_folder_is_not_locked_before_an_orphaned_flush_ends(tmp_path, monkeypatch, orphan):
    database = tmp_path / DATABASE
    with monkeypatch.context() as patch:
        patch.setattr(lock, "FLUSH_WAIT_S", 0)
        with pytest.raises(StoreError, match="flush process"), locked(tmp_path):
            pass
    with locked(tmp_path, on_wait=orphan.resume):
        assert not os.path.lexists(f"{database}-wal")  # its last connection has closed
        assert count_members(database) == 2
        with closing(SqliteStore(database, IDENTITY)) as store:
            assert not store.state().retired_because
    assert (tmp_path / "stderr").read_text() == ""


@pytest.mark.skipif(not can_raise_priority(), reason="needs CAP_SYS_NICE or RLIMIT_NICE")
def test_a_start_ends_the_idle_class_of_an_orphaned_flush(tmp_path, orphan):
    os.sched_setscheduler(orphan.pid, os.SCHED_IDLE, os.sched_param(0))
    policies = []

    def record_policy():
        policies.append(os.sched_getscheduler(orphan.pid))

    (other := tmp_path / "other").mkdir()
    with lock.flush_lock(other), pytest.MonkeyPatch.context() as patch:
        patch.setattr(lock, "FLUSH_WAIT_S", 0)
        with pytest.raises(StoreError, match="flush process"), locked(other, on_wait=record_policy):
            pass
    with locked(tmp_path, on_wait=lambda: (record_policy(), orphan.resume())):
        assert policies == [os.SCHED_IDLE, os.SCHED_OTHER]
        assert count_members(tmp_path / DATABASE) == 2


@pytest.mark.skipif(sys.platform != "linux", reason="the idle class is Linux's")
def test_a_start_kills_an_orphaned_flush_that_must_stay_idle(tmp_path, monkeypatch, orphan):
    os.sched_setscheduler(orphan.pid, os.SCHED_IDLE, os.sched_param(0))
    monkeypatch.setattr(os, "sched_setscheduler", Mock(side_effect=PermissionError))
    monkeypatch.setattr(lock, "FLUSH_WAIT_S", 30)
    with locked(tmp_path), closing(SqliteStore(tmp_path / DATABASE, IDENTITY)) as store:
        assert not store.state().retired_because
        assert count_members(tmp_path / DATABASE) == 2
