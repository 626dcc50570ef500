"""Agent processes with large databases: the purge command, and SIGKILL during a rewrite."""

from __future__ import annotations

import sqlite3
from contextlib import closing, suppress
from functools import partial

import aiohttp
import psutil
import pytest

from agent.store.rewrite import LARGE_BYTES
from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.file_damage import bytes_of
from tests.integration.fixtures.local_ring_rig import SETTINGS, SUM, add, define, send, writing
from tests.waiting import eventually, has_exited

NAME = "the-name-of-somebody-9f31"
NEVER_S = 100 * 365 * 86_400  # the only agent's next slot is decades away


async def make_large(ring):
    await ring.stop("eu")
    for database in ring["eu"].databases:
        with closing(sqlite3.connect(database)) as db, db:
            db.execute("CREATE TABLE padding (body)")
            db.executemany(
                "INSERT INTO padding VALUES (?)", [(bytes(1_024),)] * (LARGE_BYTES >> 10)
            )
    await ring.start("eu")


def rewriter_of(agent):
    for child in psutil.Process(agent.process.pid).children():
        with suppress(psutil.Error):
            if "agent.store.rewrite" in child.cmdline():
                return child
    return None


def files_of(agent):
    return [path for path in agent.data_dir.rglob("*") if path.is_file()]


async def is_purged(http, agent, name):
    return (await send(http, agent, "GET", f"/v1/members/{name}"))["purged"]


@pytest.mark.timeout(300)
async def test_killing_the_agent_during_a_rewrite_loses_nothing(tmp_path, monkeypatch):
    monkeypatch.setenv("SQLITE_TMPDIR", str(tmp_path))
    settings = {**SETTINGS, "keeping": {"rewrite_every_s": NEVER_S, "interval_s": 0.2}}
    async with LocalRing(["eu"], settings=settings) as ring, aiohttp.ClientSession() as http:
        agent, acknowledged, uncertain = ring["eu"], 0, 0
        await define(http, ring, SUM)
        await add(http, agent, NAME, 1)
        await make_large(ring)
        (database,) = agent.databases
        wal = database.with_name(f"{database.name}-wal")
        names_before = {path.name for path in files_of(agent)}
        await Cli(agent).says("erase", NAME, "--wait", 60)
        await Cli(agent).says("purge")

        def has_written(size_bytes):
            rewriter = rewriter_of(agent)
            return rewriter is not None and rewriter.io_counters().write_chars >= size_bytes

        # The temporary file, the write-ahead log and the database each take one copy.
        for copies in (0, 0.5, 1.3, 1.8, 2.3):
            async with writing(http, [agent]) as written:
                await eventually(lambda: written.total)
                await eventually(partial(has_written, copies * LARGE_BYTES), steady=True)
                rewriter = rewriter_of(agent)
                ring.kill("eu", wait_for_workers=False)
            assert rewriter is not None
            assert not written.refused
            acknowledged, uncertain = acknowledged + written.total, uncertain + written.broken
            await ring.start("eu")
            assert has_exited(rewriter)

        await eventually(partial(is_purged, http, agent, NAME), poll_s=0.1)
        assert agent.log.read_text().count("rewrite_finished") == 1
        assert NAME.encode() not in bytes_of(files_of(agent))
        assert wal.stat().st_size < LARGE_BYTES / 8
        assert all(
            "-commits-" in name for name in {it.name for it in files_of(agent)} - names_before
        )
        assert not [*tmp_path.iterdir()]
        await ring.stop("eu")
        with closing(sqlite3.connect(database)) as db:
            assert db.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
            (score,) = db.execute("SELECT sum(major) FROM cells WHERE member = x'6d'").fetchone()
        assert acknowledged <= score <= acknowledged + uncertain


@pytest.mark.timeout(450)
async def test_one_erasure_is_purged_without_a_setting_or_a_command():
    async with LocalRing(["eu"], settings=SETTINGS) as ring, aiohttp.ClientSession() as http:
        agent = ring["eu"]
        await define(http, ring, SUM)
        await add(http, agent, NAME, 1)
        await make_large(ring)
        await Cli(agent).says("erase", NAME)
        await eventually(lambda: "rewrite_started" in agent.log.read_text(), poll_s=0.1)
        # The rewrite has the lowest priority, so concurrent tests can starve it.
        await eventually(partial(is_purged, http, agent, NAME), 300, poll_s=0.1)
        assert agent.log.read_text().count("rewrite_finished") == 1
        assert NAME.encode() not in bytes_of(files_of(agent))


@pytest.mark.timeout(300)
async def test_purge_command_rewrites_every_shard_before_its_slot():
    settings = {
        **SETTINGS,
        "ring": {**SETTINGS["ring"], "shards": 2},
        "keeping": {"rewrite_every_s": 2 * NEVER_S},
    }
    async with LocalRing(["eu"], settings=settings) as ring, aiohttp.ClientSession() as http:
        agent, cli = ring["eu"], Cli(ring["eu"])
        await define(http, ring, SUM)
        await add(http, agent, NAME, 1)
        await make_large(ring)
        assert (await cli.answers("purge"))["shards"] == 0
        receipt = await cli.answers("erase", NAME, "--wait", 60)
        assert (receipt["purged"], receipt["purge_due_at"][:3]) == (False, "216")  # shard 0's slot
        assert receipt["purge_due_at"] in await cli.says("erase", NAME, "--receipt")
        assert (await cli.answers("purge"))["shards"] == 2
        await eventually(partial(is_purged, http, agent, NAME), poll_s=0.1)
        assert NAME.encode() not in bytes_of(files_of(agent))
        assert (await cli.answers("erase", NAME, "--receipt"))["purge_due_at"] is None
