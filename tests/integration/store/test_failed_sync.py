"""A failed sync of a flush ends the agent, and the next start repeats what the disk dropped."""

import shutil
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from agent.store.journal import SUFFIX
from agent.store.schema import open_reader
from agent.store.sqlite import SqliteStore
from tests.integration.fixtures.store_rig import IDENTITY

ROOT = Path(__file__).parents[3]
MEMBERS = 1_500

# Like Linux, it reports a write error once, and later syncs succeed without the dropped pages.
FAULTY_DISK = """
import errno, os, sqlite3
from agent.store import writeback

file, size = os.open(database, os.O_RDWR), database.stat().st_size
checkpoint, write_out = writeback.checkpoint, writeback.write_out
failed_sync = sqlite3.OperationalError("disk I/O error")
failed_sync.sqlite_errorcode = sqlite3.SQLITE_IOERR_FSYNC

def drop_new_pages(error):
    assert os.pwrite(file, bytes(database.stat().st_size - size), size)
    raise error

def fail(*_):
    raise failed_sync

if fault == "log sync":
    writeback.force_sync = fail
elif fault == "database sync":
    writeback.checkpoint = (
        lambda db, mode: drop_new_pages(failed_sync) if mode == "RESTART" else checkpoint(db, mode)
    )
elif fault == "database writeback":
    writeback.write_out = lambda its: (
        drop_new_pages(OSError(errno.EIO, "I/O error")) if os.path.sameopenfile(its, file)
        else write_out(its)
    )
else:
    writeback.write_out = lambda _: os._exit(9)
"""

AGENT = f"""
import sqlite3, sys
from functools import partial
from pathlib import Path
from agent.store import schema, tables_writer
from tests.integration.fixtures.store_rig import SqliteBench, cell

path, faulty_disk, fault = sys.argv[1:]
bench = SqliteBench(Path(path))
store = bench.store
store.begin(7)
bench.begin_anew()
bench.put(*(cell(f"m{{number}}", 1) for number in range({MEMBERS})))
schema.checkpoint(store._db, "TRUNCATE")
tables_writer.SMALL_BYTES_MAX = -1
store._tables._flusher.run(partial(exec, faulty_disk, dict(fault=fault, database=store.path)))

def fail(_):
    error = sqlite3.OperationalError("disk I/O error")
    error.sqlite_errorcode = sqlite3.SQLITE_IOERR_FSYNC
    raise error

if fault == "sync after a crash":
    tables_writer.force_sync = fail
store.flush()
bench.close_readers()
store.close()
"""


def count_members(database):
    with closing(open_reader(database)) as reader:
        assert reader.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        return reader.execute(
            "SELECT count(*) FROM cells WHERE substr(member, 1, 1) = x'6d'"
        ).fetchone()[0]


@pytest.mark.parametrize(
    "fault", ["log sync", "database sync", "database writeback", "sync after a crash"]
)
def test_a_failed_sync_ends_the_agent_and_loses_nothing(tmp_path, fault):
    database = tmp_path / "tallyring.db"
    agent = subprocess.run(
        [sys.executable, "-c", AGENT, database, FAULTY_DISK, fault],
        cwd=ROOT,
        capture_output=True,
        text=True,
        check=False,
    )
    assert (agent.returncode, agent.stderr) == (2, "")
    assert "sync_failed" in agent.stdout
    assert len([*tmp_path.glob(f"*{SUFFIX}*")]) == 2

    with closing(SqliteStore(database, IDENTITY)) as store:
        assert not store.state().retired_because
        # Before the journal is deleted, the database must not depend on the log's cached pages.
        subprocess.run([shutil.which("cp"), database, tmp_path / "alone.db"], check=True)
    assert count_members(tmp_path / "alone.db") == count_members(database) == MEMBERS
