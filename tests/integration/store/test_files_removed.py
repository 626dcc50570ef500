"""An agent notices that its files were removed or replaced, and loses nothing."""

from __future__ import annotations

import asyncio
import shutil
import sqlite3
from contextlib import closing
from pathlib import Path

import aiohttp
import pytest

from agent.replica.ring_changes import Announce
from agent.store.async_store import AsyncStore
from agent.store.committer import Committer
from agent.store.disk import Disk
from agent.store.identity import Identity
from agent.store.lock import DATABASE
from agent.store.sqlite import SqliteStore
from cluster.local_ring.board_spec import BoardSpec
from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.local_ring_rig import add, answer, define, remount, show, small_disk
from tests.waiting import eventually

SUM = BoardSpec("b", "sum")
IDENTITY = Identity("demo", "eu-1", "eu", inc=100, log=1_000)


@pytest.mark.slow
async def test_writes_to_removed_files_are_refused_and_none_is_lost(tmp_path: Path) -> None:
    async with (
        aiohttp.ClientSession() as session,
        LocalRing(("a",), folder=tmp_path / "ring") as ring,
    ):
        agent = ring["a"]
        await define(session, ring, SUM)
        await add(session, agent, "m", 1)
        for path in agent.data_dir.glob(f"{DATABASE}*"):
            path.unlink()
        total = 1

        async def refused() -> bool:
            nonlocal total
            body = {"member": "m", "add": 1}
            status, said = await answer(session, agent, "POST", "/v1/boards/b/entries", body)
            if status == 200:
                total += 1
                return False
            assert (status, said["code"]) == (503, "busy"), said
            assert f"{DATABASE} was removed" in said["detail"]
            assert "SIGTERM" in said["hint"]
            return True

        await eventually(refused)
        _, shown = await answer(session, agent, "GET", "/v1/ring")
        assert any("was removed" in alarm for alarm in shown["alarms"])
        assert await ring.stop("a") == 0
        await ring.start("a")
        await show(session, ring, {"m": total})


class Open:
    """A database in use: by its writer, by readers, and looked after."""

    def __init__(self, folder: Path) -> None:
        self.path = folder / DATABASE
        self.store = SqliteStore(self.path, IDENTITY)
        self.store.begin(nonce=7)
        self._committer = Committer(self.store, lambda _now_ms, inc: (inc + 1, inc + 1))
        self.write()
        self.async_store = AsyncStore(self.store)
        self.disk = Disk(self.path, 0)

    def write(self) -> None:
        """Store something new: the lsn moves on."""
        lsn = self._committer.state.lsn
        self._committer.run([Announce("eu", f"http://127.0.0.1:{lsn + 1}")], 1_760_000_000_000)
        assert self._committer.state.lsn > lsn

    def end(self) -> Path | None:
        """End as an agent does; returns where the database was written back."""
        self.async_store.close()
        written = self.disk.write_back(self.store.copy_to)
        self.store.close()
        return written


@pytest.fixture
def used(tmp_path: Path) -> Open:
    (tmp_path / "data").mkdir()
    return Open(tmp_path / "data")


@pytest.mark.parametrize("suffixes", [["", "-wal", "-shm"], [""], ["-wal"], ["-shm"]])
async def test_a_removed_file_is_written_back(used: Open, suffixes: list[str]) -> None:
    assert used.disk.fault() is None
    for suffix in suffixes:
        used.path.with_name(DATABASE + suffix).unlink()
    fault = used.disk.fault()
    assert fault is not None
    assert "was removed" in fault.detail
    used.write()  # before it was noticed
    newest = used.store.life
    reads = (used.async_store.read(lambda snapshot: snapshot.newest_lsn) for _ in range(4))
    assert await asyncio.gather(*reads) == [newest.lsn] * 4
    assert used.end() == used.path
    again = SqliteStore(used.path, IDENTITY)
    assert again.life == newest
    again.close()


async def test_a_folder_that_was_removed_with_the_one_above_it_is_written_back(
    tmp_path: Path,
) -> None:
    (tmp_path / "above" / "data").mkdir(parents=True)
    used = Open(tmp_path / "above" / "data")
    shutil.rmtree(tmp_path / "above")
    used.write()
    used.store.end()
    assert used.end() == used.path
    assert lsn_in(used.path) == used.store.view.state.lsn


async def test_a_moved_folder_can_be_moved_back(used: Open, tmp_path: Path) -> None:
    used.path.parent.rename(tmp_path / "elsewhere")
    assert used.disk.fault() is not None
    (tmp_path / "elsewhere").rename(used.path.parent)
    assert used.disk.fault() is None
    assert used.end() is None


def lsn_in(path: Path) -> int:
    with closing(sqlite3.connect(path)) as file:
        return int(file.execute("SELECT lsn FROM state").fetchone()[0])


async def test_a_file_in_the_place_of_the_old_one_is_left_alone(used: Open, tmp_path: Path) -> None:
    used.store.copy_to(tmp_path / "copy")
    used.write()
    newest = used.store.life
    (tmp_path / "copy").replace(used.path)
    fault = used.disk.fault()
    assert fault is not None
    assert "was replaced" in fault.detail
    aside = used.end()
    assert aside == used.path.with_name(f"{DATABASE}.before-restore-1")
    assert lsn_in(aside) == newest.lsn
    assert lsn_in(used.path) < newest.lsn  # nothing of the old one got into it


def test_a_full_and_a_read_only_disk(tmp_path: Path) -> None:
    with small_disk(tmp_path / "data", "8m"):
        used = Open(tmp_path / "data")
        full = Disk(used.path, 2**40).fault()
        assert full is not None
        assert "bytes are free on the disk" in full.detail
        used.end()
        remount(tmp_path / "data", "ro")
        fault = Disk(used.path, 0).fault()
        assert fault is not None
        assert "read-only" in fault.detail
