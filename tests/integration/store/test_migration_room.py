"""A migration starts only if its files fit: temporary ones too, and those of all local shards."""

import os
import random
import shutil
import sqlite3
import subprocess
import sys
from contextlib import closing
from types import SimpleNamespace

import pytest

from agent.errors import StoreError
from agent.store import schema
from agent.store.lock import DATABASE
from agent.supervisor import _Outcome, run
from tests.integration.fixtures.local_ring_rig import remount, small_disk

CELLS = 100_000
MIGRATE = """
import sys
from pathlib import Path
from agent.store.schema import open_writer
open_writer(Path(sys.argv[1])).close()
"""


def write_schema_6(path, cells=CELLS):
    """A compact database with short keys, whose migration needs the most temporary space."""
    path.parent.mkdir(parents=True, exist_ok=True)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(schema, "VERSIONS", dict([*schema.VERSIONS.items()][:6]))
        db = schema.open_writer(path)
    lsns = random.Random(1).sample(range(1, cells + 1), cells)
    with closing(db):
        db.execute("BEGIN")
        rows = ((b"%020d" % number, lsn) for number, lsn in enumerate(lsns))
        db.executemany("INSERT INTO cells VALUES (1, ?, zeroblob(9), 1, 0, x'', 1, 1, ?, 1)", rows)
        db.execute("COMMIT")
        db.execute("VACUUM")
    return path.stat().st_size


def migrate(path, temporary):
    """The error of a migration in a new process, because SQLite reads SQLITE_TMPDIR once."""
    environment = os.environ | {"SQLITE_TMPDIR": str(temporary)}
    command = [sys.executable, "-c", MIGRATE, path]
    result = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    return result.stderr


def test_a_migration_that_passes_the_check_fits_on_the_disk(tmp_path):
    with small_disk(disk := tmp_path / "disk", "1g"):
        size = write_schema_6(path := disk / DATABASE)
        for free, fits in ((size * 115 // 100, False), (2 * size + 2**21, True)):
            remount(disk, f"size={size + free}")
            error = migrate(path, disk)
            assert (error == "", "no data was changed" in error) == (fits, not fits), error


def test_a_migration_checks_a_separate_disk_for_temporary_files(tmp_path):
    size = write_schema_6(path := tmp_path / DATABASE)
    with small_disk(disk := tmp_path / "disk", str(size // 10)):
        assert f"{disk}: the upgrade needs" in migrate(path, disk)
        remount(disk, f"size={size + 2**21}")
        assert migrate(path, disk) == ""


def test_no_shard_migrates_unless_all_local_shards_fit(tmp_path, monkeypatch):
    paths = [tmp_path / f"data/shard-{shard}-of-2" / DATABASE for shard in (0, 1)]
    size = max(write_schema_6(path, 1_000) for path in paths)
    (tmp_path / "secret").write_text("only-for-the-tests-of-migrations\n")
    (config := tmp_path / "eu.toml").write_text(
        '[agent]\nregion = "eu"\ndata_dir = "data"\nlisten = "127.0.0.1:7401"\n'
        '[ring]\nname = "game"\nshards = 2\nsecret_file = "secret"\n'
    )
    monkeypatch.setattr("agent.supervisor.prepare", lambda *_: None)  # it changes this process
    monkeypatch.setattr("agent.supervisor._run_shards", lambda *_: _Outcome(0))
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=2 * size + 2**20))
    with pytest.raises(StoreError, match="disk space"):
        run(config)
    schema.open_writer(paths[0]).close()  # one fits, and then needs no more room
    assert run(config) == 0
    with closing(sqlite3.connect(paths[1])) as db:
        assert not db.execute("SELECT 1 FROM sqlite_master WHERE name = 'log_blocks'").fetchone()
