"""A large database is rewritten by a child process, which ends however it is disturbed."""

from __future__ import annotations

import os
import signal
import sqlite3
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from threading import Event

import pytest

from agent import child_process
from agent.errors import StoreError
from agent.store import rewrite, sqlite
from agent.store.gradual_files import STEP_BYTES
from agent.store.schema import open_flusher, open_reader
from tests.integration.fixtures.file_damage import bytes_of
from tests.integration.fixtures.store_rig import cell
from tests.integration.store.test_failed_sync import ROOT

NAME = b"the-name-of-somebody-9f31"
PADDING_BYTES = 4 * STEP_BYTES


@pytest.fixture
def store(on_disk, monkeypatch):
    """A store that counts as large, with a deleted name that only VACUUM removes."""
    monkeypatch.setattr(rewrite, "LARGE_BYTES", STEP_BYTES)
    store = on_disk.store
    store.begin(7)
    on_disk.begin_anew()
    on_disk.put(cell("a", 1))
    on_disk.close_readers()
    with closing(open_flusher(store.path)) as db:
        db.execute("PRAGMA secure_delete = OFF")
        db.execute("CREATE TABLE padding (body)")
        with db:
            db.execute("BEGIN")
            db.executemany("INSERT INTO padding VALUES (?)", [(bytes(128),)] * 2**16)
        db.execute("INSERT INTO padding VALUES (?)", (NAME * 1_000,))
        db.execute("DELETE FROM padding WHERE length(body) > 128")
    assert has_name(store)
    monkeypatch.setattr(
        store._rewriter, "_rewrite_here", lambda _: pytest.fail("not in a child process")
    )
    return store


@pytest.fixture
def suspended(store, monkeypatch):
    """Suspends the next rewrite process as it starts; the event is set then."""
    start, is_suspended = store._rewriter._worker._start, Event()

    def start_suspended():
        child = start()
        if not is_suspended.is_set():
            child.send_signal(signal.SIGSTOP)
            is_suspended.set()
        return child

    monkeypatch.setattr(store._rewriter._worker, "_start", start_suspended)
    return is_suspended


def has_name(store):
    """Reads in another process, since closing a file would release this one's SQLite locks."""
    return NAME in bytes_of(store.path.parent.glob(f"{store.path.name}*"))


def test_rewrite_removes_deleted_bytes_and_empties_the_log(store):
    assert store.vacuum()
    assert not has_name(store)
    assert os.fstat(store._tables.wal_file).st_size == 0
    assert store._db.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
    assert store._db.execute("SELECT count(*) FROM cells").fetchone() == (1,)


def test_process_of_another_version_rewrites_nothing(store, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(child_process, "_BUILD", "other")
        patch.setattr(child_process, "_AT_START", {})
        with pytest.raises(StoreError, match=child_process.CODE_CHANGED):
            store.vacuum()
    assert has_name(store)
    assert store.vacuum()


def test_log_is_emptied_after_a_reader_has_ended(store):
    store.flush()
    with closing(open_reader(store.path)) as reader:
        reader.execute("BEGIN")
        reader.execute("SELECT 1 FROM state").fetchone()
        assert not store.vacuum()
        assert os.fstat(store._tables.wal_file).st_size > PADDING_BYTES
    assert store.truncate_wal()
    assert not has_name(store)


def test_log_shrinks_in_steps(store):
    sizes = []
    with closing(open_flusher(store.path)) as db:
        db.set_trace_callback(lambda _: sizes.append(os.fstat(store._tables.wal_file).st_size))
        assert rewrite._truncate_gradually(db, store._tables.wal_file)
    assert sizes[0] > PADDING_BYTES
    assert max(map(int.__sub__, sizes, [*sizes[1:], 0])) <= STEP_BYTES


@pytest.mark.skipif(sys.platform != "linux", reason="requires /proc")
def test_temporary_file_is_written_out_as_it_grows(store, monkeypatch):
    offsets = []
    monkeypatch.setattr(rewrite, "write_out", lambda _file, offset: offsets.append(offset))
    temporary = rewrite._TemporaryFile()
    temporary.vacuum(store._db)
    size_bytes = os.fstat(temporary.file).st_size
    os.close(temporary.file)
    assert size_bytes > PADDING_BYTES / 2
    assert len(offsets) > 1
    assert offsets == sorted(set(offsets))


def test_stuck_process_is_killed_and_the_next_one_succeeds(store, suspended, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr("agent.workers.runner.STALL_S", 0.1)
        with pytest.raises(StoreError, match="no progress"):
            store.vacuum()
    assert suspended.is_set()
    assert store.vacuum()


@pytest.mark.parametrize("cause", ["writes", "shutdown"])
def test_process_is_interrupted_when_it_would_block(store, on_disk, suspended, monkeypatch, cause):
    with ThreadPoolExecutor(1) as threads:
        vacuum = threads.submit(store.vacuum)
        assert suspended.wait(60)
        if cause == "writes":
            monkeypatch.setattr(sqlite, "MEMTABLE_BYTES_MAX", 0)
            for member in "bc":
                on_disk.put(cell(member, 1))
        else:
            store.end()
        with pytest.raises(sqlite3.OperationalError, match="interrupted"):
            vacuum.result()


def test_error_of_the_process_is_raised(store):
    store._tables.file_ids = "other files"
    with pytest.raises(StoreError, match="removed or replaced"):
        store.vacuum()


def test_rewrite_runs_on_the_thread_if_no_process_can_start(store, monkeypatch):
    with monkeypatch.context() as patch:
        patch.delattr(store._rewriter, "_rewrite_here")
        patch.setattr(sys, "executable", "/nonexistent")
        assert store.vacuum()
    assert not has_name(store)


PROCESS_1 = """
import ctypes, sys
from pathlib import Path
import psutil
from agent.store import rewrite
from tests.integration.fixtures.store_rig import SqliteBench

assert ctypes.CDLL(None).prctl(36, 1, 0, 0, 0) == 0  # inherit orphans, as process 1 does
rewrite.LARGE_BYTES = 0
store = SqliteBench(Path(sys.argv[1])).store
store.begin(7)
store._rewriter._rewrite_here = None
assert store.vacuum()
assert not psutil.Process().children()
"""


@pytest.mark.skipif(sys.platform != "linux", reason="requires prctl")
def test_rewrite_leaves_no_zombie_in_process_1(tmp_path):
    subprocess.run([sys.executable, "-c", PROCESS_1, tmp_path / "db"], cwd=ROOT, check=True)


PACED_WRITER = """
import os, sys, time
from pathlib import Path
import psutil
from agent.store import gradual_files

file, log = map(Path, sys.argv[1:])
writer = psutil.Process()

def sync_step(path):
    while writer.status() != psutil.STATUS_STOPPED:
        time.sleep(0.001)
    with log.open("a") as lines:
        print(path.stat().st_size, file=lines)

gradual_files.sync_step = sync_step
gradual_files.pace_own_writes(file)
for size in (1, 2, 3):
    while str(size) not in log.read_text().split():
        file.write_bytes(bytes(size))
        time.sleep(0.05)
"""


def test_writer_is_stopped_for_each_sync_and_its_pacer_exits_with_it(tmp_path):
    file, log = tmp_path / "file", tmp_path / "log"
    file.touch()
    log.touch()
    # The pacer shares the pipe for errors, so this also waits for its exit.
    command = [sys.executable, "-c", PACED_WRITER, file, log]
    subprocess.run(command, capture_output=True, check=True, timeout=60)
    assert {"1", "2", "3"} <= {*log.read_text().split()}
