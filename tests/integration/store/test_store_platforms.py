"""The store on old SQLite libraries, on macOS, under systemd and after a power failure."""

import errno
import fcntl
import os
import sqlite3
from unittest.mock import Mock

import pytest

from agent.errors import StoreError
from agent.store.journal import SUFFIX
from agent.store.sqlite import SqliteStore
from tests.integration.fixtures.store_rig import IDENTITY, cell, everything, fill


def test_an_unsupported_sqlite_is_rejected_before_a_file_is_created(tmp_path, monkeypatch):
    monkeypatch.setattr(sqlite3, "sqlite_version_info", (3, 31, 1))
    with pytest.raises(StoreError, match=r"3\.34"):
        SqliteStore(tmp_path / "t.db", IDENTITY)
    assert not [*tmp_path.iterdir()]


def test_commits_use_full_fsync_where_it_exists(on_disk, monkeypatch):
    on_disk.put(cell("a", 1))
    assert on_disk.store._db.execute("PRAGMA fullfsync").fetchone() == (1,)
    full = Mock(side_effect=[0, OSError(errno.ENOTSUP, ""), OSError(errno.EIO, "faulty"), 0])
    with monkeypatch.context() as macos:
        macos.setattr(fcntl, "F_FULLFSYNC", 51, raising=False)
        macos.setattr(fcntl, "fcntl", full)
        macos.delattr(os, "fdatasync", raising=False)
        macos.setattr(os, "fsync", plain := Mock())
        on_disk.put(cell("b", 1))
        assert (full.call_args.args[1], plain.call_count) == (51, 0)
        on_disk.put(cell("c", 1))
        assert plain.call_count == 1
        with pytest.raises(OSError, match="faulty"):
            on_disk.put(cell("d", 1))


@pytest.mark.parametrize("size", [0, 10, 33, 4096])
def test_a_zero_filled_last_segment_does_not_prevent_the_start(on_disk, size):
    on_disk.reopen()
    fill(on_disk)
    before = everything(on_disk)
    on_disk.close()
    on_disk.path.with_name(f"{on_disk.path.name}{SUFFIX}f").write_bytes(bytes(size))
    store = SqliteStore(on_disk.path, IDENTITY)
    store.close()
    # The header is synced before any commit, so a longer file may have held acknowledged writes.
    assert bool(store.state().retired_because) == (size > 33)
    on_disk.open()
    assert everything(on_disk)[3:] == before[3:]
