"""Agent processes keep the embedded server's data across a clean restart."""

import asyncio
import os
import shutil
import signal

import pytest

from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.barrier import settled
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.local_ring_rig import (
    SETTINGS,
    SUM,
    add,
    all_met,
    answer,
    assert_no_traceback,
    define,
    send,
    show,
    writing,
)
from tests.integration.fixtures.projection_rig import valkey
from tests.waiting import eventually


def local_ring(folder, names=("eu",), shards=1):
    settings = SETTINGS | {"ring": SETTINGS["ring"] | {"shards": shards}}
    return LocalRing(names, folder=folder / "ring", settings=settings)


def copies(agent):
    return [*agent.data_dir.rglob("*.rdb")]


@pytest.mark.parametrize(
    ("names", "shards", "number"),
    [(["eu"], 1, signal.SIGINT), (["eu"], 2, signal.SIGTERM), (["eu", "us"], 1, signal.SIGTERM)],
)
async def test_resumes_after_a_signal_to_all_processes(session, tmp_path, names, shards, number):
    async with local_ring(tmp_path, names, shards) as ring:
        eu = ring["eu"]
        await define(session, ring, SUM)
        await add(session, eu, "kept-name", 5)
        await add(session, eu, "erased-name", 7)
        await show(session, ring, {"kept-name": 5, "erased-name": 7})
        await send(session, eu, "DELETE", "/v1/members/erased-name")

        async def is_purged():
            return (await send(session, eu, "GET", "/v1/members/erased-name"))["purged"]

        # A complete erasure still rewrites its tombstone, and a copy needs that to be projected.
        await eventually(is_purged)
        await settled(ring)
        async with writing(session, [eu]) as writes:
            await eventually(lambda: writes.total > 20)
            os.killpg(eu.process.pid, number)
            assert await asyncio.to_thread(eu.process.wait) == 0
        (copy,) = copies(eu)
        content = copy.read_bytes()
        assert (copy.name, copy.stat().st_mode & 0o777) == ("ranks.rdb", 0o600)
        assert b"kept-name" in content
        assert b"erased-name" not in content
        assert b":agent:eu" not in content

        eu.log.write_text("")
        await ring.start("eu")
        write = await send(session, eu, "POST", "/v1/boards/b/entries", {"member": "m", "add": 1})
        path = f"/v1/boards/b/entries?after={write['position']}"
        status, page = await answer(session, eu, "GET", path)
        assert status == 200
        busy, kept = (entry["score"] for entry in page["entries"])
        assert (busy > writes.total, kept) == (True, 5)
        log = eu.log.read_text()
        assert "projection_rebuild" not in log
        assert "projection_take_over" not in log
        assert "us" in names or "incarnation_retired" in log
        assert all('"level": "info"' in line for line in log.splitlines() if "incarnation_" in line)
        assert not copies(eu)
        assert_no_traceback(eu.log)


async def test_a_rolled_back_database_rejects_the_copy(session, tmp_path):
    async with local_ring(tmp_path) as ring:
        eu = ring["eu"]
        await define(session, ring, SUM)
        await add(session, eu, "ann", 1)
        await ring.stop("eu")
        shutil.copy(eu.databases[0], tmp_path / "old")
        await ring.start("eu")
        await add(session, eu, "bob", 2)
        await show(session, ring, {"ann": 1, "bob": 2})
        await ring.stop("eu")
        shutil.copy(tmp_path / "old", eu.databases[0])
        await ring.start("eu")
        page = await send(session, eu, "GET", "/v1/boards/b/entries")
        assert [entry["member"] for entry in page["entries"]] == ["ann"]
        assert "saved_ranks_rejected" in eu.log.read_text()


async def test_restore_split_and_external_redis_delete_the_copy(tmp_path):
    async with local_ring(tmp_path) as ring, valkey(tmp_path) as external:
        eu = ring["eu"]
        await Cli().says("backup", tmp_path / "backup", "--config", eu.config)
        await ring.stop("eu")
        (copy,) = copies(eu)
        await Cli().says("restore", tmp_path / "backup", "--config", eu.config)
        assert not copies(eu)

        copy.touch()
        copy.with_name("temp-1.rdb").touch()
        eu.settings["redis"] = {"url": external.url}
        eu.write_config()
        await ring.start("eu")
        await ring.stop("eu")
        assert not copies(eu)

        copy.touch()
        await Cli().says("ring", "split", "--to", 2, "--config", eu.config)
        assert not copies(eu)


async def test_leaving_saves_no_copy(session, tmp_path):
    async with local_ring(tmp_path, ["eu", "us"]) as ring:
        await all_met(session, ring)
        await Cli(ring["us"]).says("ring", "leave")
        assert await asyncio.to_thread(ring["us"].process.wait) == 0
        assert not copies(ring["us"])
