"""Uploads, retention and the commands, on a real database and a folder, without an agent."""

import asyncio
import errno
import json
import os
import shutil
import sqlite3
import sys
import time
from collections import Counter
from contextlib import closing
from functools import partial
from pathlib import Path

import pytest

from agent.backups import folder_watch
from agent.backups.bucket import Bucket
from agent.backups.catalog import Lineage, ShardBackup, complete_backups, read_manifest
from agent.backups.download import download_part
from agent.backups.erasure_list import upload_erasures
from agent.backups.upload import Task, Upload
from agent.errors import StoreError
from agent.store.backup import SCHEDULED_FOLDER
from agent.store.backup_format import unpack, verify
from agent.store.gradual_files import STEP_BYTES
from agent.store.lock import DATABASE
from agent.workers.runner import Worker
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.s3 import s3_environment
from tests.integration.fixtures.store_rig import SqliteBench
from tests.waiting import eventually

MINUTE, DAY = 60_000, 86_400_000
LIST = f"{'a' * 16}.{'b' * 64}.1.list"


class Machine:
    """A database with one list of final standings, and a folder for its backups."""

    def __init__(self, folder):
        self.folder, self.data, self.store = folder, folder / "data", folder / "store"
        (self.data / "finals").mkdir(parents=True)
        self.bench = SqliteBench(self.data / DATABASE)
        self.bench.reopen()  # begins a journal, as an agent does
        self.bench.add("ann", 1)
        self.write_list(b"ann")
        self.now_ms = int(time.time()) // 60 * MINUTE

    def write_list(self, content):
        (self.data / "new").write_bytes(content)
        (self.data / "new").replace(self.data / "finals" / LIST)

    def back_up(self, minutes_ago=0, *, shard=0, shards=1, agent="eu-1", free_min_bytes=0):
        at_ms, reports = self.now_ms - minutes_ago * MINUTE, []
        part = ShardBackup("ring", "eu", at_ms, shard, shards, at_ms, agent)
        database = str(self.data / DATABASE)
        state = Lineage({1: 1}, {}), {}, 0
        task = Task(str(self.store), part, time.time(), database, 1, DAY, free_min_bytes, 1, *state)
        Upload(task, reports.append).run()
        return [report.taken_ms for report in reports if report.taken_ms]

    def backups(self):
        return complete_backups(Bucket(str(self.store)).objects())

    def lists(self):
        return {path.read_bytes(): path for path in self.store.glob("*/*/finals/*")}

    def downloaded_list(self, backup):
        download_part(Bucket(str(self.store)), backup.parts[0], file := self.folder / "download")
        unpack(file, verify(file)[0], self.folder / "db", lambda *_: None, self.folder.joinpath)
        return (self.folder / LIST).read_bytes()

    def config(self, extra=""):
        path = self.folder / "new.toml"
        path.write_text(
            f'agent = {{region = "eu", data_dir = "new"}}\n'
            f'[ring]\nname = "ring"\nsecret_file = "secret"\n{extra}'
        )
        return f"--config={path}"


@pytest.fixture
def machine(tmp_path):
    machine = Machine(tmp_path)
    yield machine
    machine.bench.close()


def test_a_list_is_uploaded_once_per_region(machine):
    machine.back_up(3)
    inode = machine.lists()[b"ann"].stat().st_ino
    machine.back_up(2)
    machine.write_list(b"ann")  # as after a restore
    machine.back_up(2, agent="eu-2")
    assert machine.lists()[b"ann"].stat().st_ino == inode
    assert [machine.downloaded_list(each) for each in machine.backups()] == [b"ann", b"ann"]


def test_an_interrupted_upload_of_a_list_expires(machine):
    machine.back_up(1)
    (interrupted := machine.store / "ring/eu/finals/list#1").write_bytes(b"an")
    os.utime(interrupted, (time.time() - 3 * 86_400,) * 2)
    machine.back_up()
    assert machine.lists().keys() == {b"ann"}


@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
def test_no_single_sync_or_deletion_is_large(machine, monkeypatch):
    """The journal's sync would wait for it."""
    with closing(sqlite3.connect(machine.data / DATABASE)) as db, db:
        db.execute("CREATE TABLE padding AS SELECT randomblob(?)", (4 * STEP_BYTES,))
    synced, steps, unlink = Counter(), [], os.unlink

    def sync(handle):
        name, size = Path(f"/proc/self/fd/{handle}").readlink(), os.fstat(handle).st_size
        steps.append(size - synced[name])
        synced[name] = size

    def measured_unlink(path, *, dir_fd=None):
        steps.append(os.stat(path, dir_fd=dir_fd).st_size)
        unlink(path, dir_fd=dir_fd)

    with monkeypatch.context() as patch:
        for name, function in (("fsync", sync), ("fdatasync", sync), ("unlink", measured_unlink)):
            patch.setattr(os, name, function)
        machine.back_up()
    assert sum(size > 4 * STEP_BYTES for size in synced.values()) == 3  # copy, compressed, stored
    assert max(steps) < 2 * STEP_BYTES


async def test_a_folder_is_silent_while_a_query_blocks(tmp_path, monkeypatch):
    os.mkfifo(pipe := tmp_path / "pipe")  # opening it blocks until there is a writer
    monkeypatch.setattr(folder_watch, "query_file_system", Path.read_bytes)
    monkeypatch.setattr(folder_watch, "POLL_S", 0)
    monkeypatch.setattr(folder_watch, "SILENT_S", 0.2)
    watch = folder_watch.FolderWatch(pipe)
    running = asyncio.create_task(watch.run())
    try:
        await eventually(lambda: watch.is_silent)
        with await asyncio.to_thread(pipe.open, "wb"):
            pipe.unlink()
            pipe.touch()
        await eventually(lambda: watch.is_silent, equals=False)
    finally:
        running.cancel()
        await asyncio.wait([running])


def test_a_restart_repeats_no_backup(machine):
    (taken_ms,) = machine.back_up()
    files = set(machine.store.rglob("*"))
    assert set(machine.back_up()) == {taken_ms}
    assert set(machine.store.rglob("*")) == files


def test_a_clock_far_ahead_expires_nothing(machine):
    machine.back_up(2)
    machine.back_up(1)
    machine.back_up(-1_000_000)
    assert len(machine.backups()) == 3


async def test_a_partial_backup_is_not_offered(machine):
    assert machine.back_up(shards=2) == []
    assert len([*machine.store.rglob("*.json")]) == 1
    assert await Cli().answers("backups", "list", machine.store) == {"backups": []}
    for command in (["backups", "verify"], ["restore", machine.config("shards = 2")]):
        assert "no complete backup" in await Cli().fails(*command, machine.store, "latest")


def test_a_backup_leaves_the_disk_reserve_alone(machine):
    with pytest.raises(StoreError, match="disk space"):
        machine.back_up(free_min_bytes=shutil.disk_usage(machine.data).total)
    assert [*machine.store.iterdir()] == []


def test_a_failed_upload_leaves_no_backup_and_no_copy(machine):
    (machine.store / "ring/eu").mkdir(parents=True)
    (machine.store / "ring/eu/finals").touch()
    with pytest.raises(StoreError, match="cannot write"):
        machine.back_up()
    assert machine.backups() == []
    assert not (machine.data / SCHEDULED_FOLDER).exists()


@pytest.mark.parametrize("pattern", ["*.backup", "*.json", "*.list.*"])
@pytest.mark.parametrize("content", [b"", b"{}", b"\xff\xfe"])
async def test_damage_fails_verification_and_restores_nothing(machine, pattern, content):
    machine.back_up()
    assert ": ok" in await Cli().says("backups", "verify", machine.store)
    (path,) = machine.store.rglob(pattern)
    path.write_bytes(content)
    result = await Cli().call("backups", "verify", machine.store, "latest", "--json")
    assert (result.exit_code, path.name in result.stdout) == (1, True)
    assert path.name in await Cli().fails("restore", machine.store, "latest", machine.config())
    assert [each.name for each in (machine.folder / "new").iterdir()] == ["tallyring.lock"]


@pytest.mark.parametrize(
    ("arguments", "setting", "expected"),
    [
        ([], "", "WHEN is required"),
        (["yesterday"], "", "2026-11-30T14:05:00Z"),
        (["2020-01-01T00:00:00Z"], "", "the oldest is from"),
        (["latest", "--region=us"], "", "choose one of eu"),
        (["latest"], "shards = 2", "ring split"),
    ],
)
async def test_restore_explains_why_no_backup_fits(machine, arguments, setting, expected):
    machine.back_up()
    config = machine.config(setting)
    assert expected in await Cli().fails("restore", machine.store, *arguments, config)


async def test_a_missing_folder_or_library_is_explained(tmp_path, monkeypatch):
    assert "no such folder" in await Cli().fails("backups", "list", tmp_path / "typo")
    monkeypatch.setitem(sys.modules, "agent.backups.s3_store", None)
    with s3_environment("http://127.0.0.1:1"):
        assert "tallyring[backup]" in await Cli().fails("backups", "list", "s3://bucket")


async def test_foreign_entries_are_skipped_but_an_unreadable_backup_is_not(machine, monkeypatch):
    machine.back_up(1)
    machine.back_up()
    unreadable = {machine.store / name for name in ("lost+found", "private", "ring/lost+found")}
    for folder in unreadable:
        folder.mkdir()
    newest = machine.store / machine.backups()[-1].parts[0].folder
    for folder in (machine.store, machine.store / "ring/eu", newest):
        (folder / "bell\a").touch()
        (folder / os.fsdecode(b"\xff")).mkdir()
        (folder / "broken").symlink_to("missing")
        (folder / "loop").symlink_to("loop")
        os.mkfifo(folder / "pipe")
    iterdir = Path.iterdir

    def guarded(path):  # permissions would not stop root
        if path in unreadable:
            raise PermissionError(errno.EACCES, "Permission denied")
        return iterdir(path)

    monkeypatch.setattr(Path, "iterdir", guarded)
    commands = (
        ("backups", "verify", machine.store),
        ("restore", machine.store, "latest", machine.config()),
    )
    assert len((await Cli().answers("backups", "list", machine.store))["backups"]) == 2
    for command in commands:
        await Cli().says(*command)
    unreadable.add(newest)
    for command in commands:
        assert "Permission denied" in await Cli().fails(*command)


def test_a_manifest_lists_the_writes_made_after_its_task(machine):
    machine.back_up()
    state, (backup,) = machine.bench.store.state(), machine.backups()
    lineage = read_manifest(Bucket(str(machine.store)), backup.parts[0]).lineage
    assert lineage.writes[state.inc] == state.seq > 0


def test_erasures_are_uploaded_at_the_agents_priority(machine):
    task = partial(upload_erasures, str(machine.store), "ring", "eu", "eu", machine.data / DATABASE)
    with closing(Worker("uploader")) as worker:
        worker.run(task)
        assert os.getpriority(os.PRIO_PROCESS, worker.process.pid) == os.nice(0)


@pytest.mark.parametrize("shards", [(0, 1), (1, 0)])
@pytest.mark.parametrize(
    "versions",
    [
        ["0.9.0", "0.10.0"],
        ["0.10.0.dev0", "0.10.0"],
        ["<=0.4.0", "0.10.0"],
    ],
    ids=" to ".join,
)
async def test_a_backup_that_spans_an_upgrade_lists_the_older_version_first(
    machine, shards, versions
):
    for shard in shards:
        machine.back_up(shard=shard, shards=2)
    (backup,) = machine.backups()
    for shard, version in zip(shards, versions, strict=True):
        manifest = machine.store / backup.parts[shard].manifest_key
        stored = {"version": "" if version == "<=0.4.0" else version}
        manifest.write_text(json.dumps(json.loads(manifest.read_text()) | stored))
    (listed,) = (await Cli().answers("backups", "list", machine.store))["backups"]
    assert listed["versions"] == versions
