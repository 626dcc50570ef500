"""After a restore, everything that was acknowledged and gossiped counts once everywhere."""

from __future__ import annotations

import asyncio
import os
from functools import partial
from pathlib import Path

import aiohttp
from redis import Redis

from agent.store.lock import DATABASE
from cluster.commands.common.terminal import typed
from cluster.local_ring.agent import LocalAgent
from cluster.local_ring.ring import LocalRing
from tests.chaos import disks
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.local_ring_rig import (
    SETTINGS,
    SUM,
    add,
    answer,
    define,
    refused_start,
    scores,
    send,
    show,
)
from tests.waiting import eventually


async def run(*arguments: object) -> tuple[int, str]:
    """A command's exit code and all that it printed."""
    result = await Cli().call(*arguments)
    return result.exit_code, result.output


def flush(agent: LocalAgent) -> None:
    with Redis.from_url(agent.redis_url) as redis:
        redis.flushall()


def make_readable(data_dir: Path) -> None:
    """Leave a data folder as an earlier version did."""
    for path in (data_dir, *data_dir.iterdir()):
        path.chmod(0o755)


def readable_by_others(*paths: Path) -> list[Path]:
    """What others may read of some files, and of folders with all that is in them."""
    every = [each for path in paths for each in (path, *path.rglob("*"))]
    return [path for path in every if path.exists() and path.stat().st_mode & 0o077]


async def shown_by(
    session: aiohttp.ClientSession, ring: LocalRing, names: tuple[str, ...], want: dict[str, int]
) -> None:
    """As `show`, for some agents."""
    for name in names:
        await eventually(partial(scores, session, ring[name]), equals=want)


async def test_60_of_100_are_restored_and_10_more_make_110(
    session: aiohttp.ClientSession, tmp_path: Path
) -> None:
    async with LocalRing(("a", "b", "c"), settings=SETTINGS) as ring:
        await define(session, ring, SUM)
        await add(session, ring["a"], "m", 60)
        await show(session, ring, {"m": 60})
        file, config = tmp_path / "a.backup", ring["a"].config
        taken = await Cli().answers("backup", file, "--config", config)
        assert (taken["agent"], taken["cells"]) == ("a", ring["a"].cells)
        assert not await asyncio.to_thread(readable_by_others, file, ring["a"].data_dir)
        for _ in range(4):
            await add(session, ring["a"], "m", 10)
        await show(session, ring, {"m": 100})

        code, output = await run("restore", file, "--config", config)
        assert (code, "agent a is running on this folder: stop it first" in output) == (1, True)
        await ring.stop("a")
        would = await Cli().answers("restore", file, "--config", config, "--dry-run")
        assert would["backup"]["agent"] == "a"
        assert would["beyond"]["a"] == 4  # commits; b and c only merged
        assert would["only_here"] == {"commits": 0, "cells": 0}
        assert would["moved_to"].endswith("tallyring.db.before-restore-1")
        assert would["removed"] == ""
        assert not await asyncio.to_thread(Path(would["moved_to"]).exists)
        inc_before = disks.incarnation_on(ring["a"])

        done = await Cli().answers("restore", file, "--config", config)
        assert done["moved_to"] == would["moved_to"]
        assert int(done["incarnation"], 16) > int(inc_before, 16)
        await asyncio.to_thread(make_readable, ring["a"].data_dir)
        await ring.start("a")
        assert not await asyncio.to_thread(readable_by_others, ring["a"].data_dir)
        await show(session, ring, {"m": 100})
        await add(session, ring["a"], "m", 10)
        await show(session, ring, {"m": 110})

        for agent in ring.agents.values():
            await asyncio.to_thread(flush, agent)
        await show(session, ring, {"m": 110})
        await add(session, ring["b"], "m", 1)
        await show(session, ring, {"m": 111})


async def test_a_slot_that_moved_to_another_machine_and_back(
    session: aiohttp.ClientSession,
) -> None:
    """The machine that it comes back to has kept its folder, token, Redis and all: all agree."""
    async with LocalRing(("a", "b"), settings=SETTINGS) as ring:
        await define(session, ring, SUM)
        await add(session, ring["a"], "m", 60)
        await show(session, ring, {"m": 60})
        await ring.stop("a")
        here, there = ring["a"].data_dir, ring["a"].folder / "there"
        await asyncio.to_thread(disks.copy_disk, ring["a"], there)
        ring.change("a", "agent", "data_dir", str(there))
        await ring.start("a")
        await add(session, ring["a"], "m", 40)
        await show(session, ring, {"m": 100})
        await ring.stop("a")
        ring.change("a", "agent", "data_dir", str(here))
        await ring.start("a")
        await show(session, ring, {"m": 100})
        await add(session, ring["a"], "m", 10)
        await show(session, ring, {"m": 110})


async def test_what_only_the_replaced_database_had_can_be_imported(
    session: aiohttp.ClientSession, tmp_path: Path
) -> None:
    async with LocalRing(("a", "b"), links=True, settings=SETTINGS) as ring:
        await define(session, ring, SUM)
        await add(session, ring["a"], "m", 60)
        await show(session, ring, {"m": 60})
        file, config = tmp_path / "a.backup", ring["a"].config
        await Cli().answers("backup", file, "--config", config)
        ring.cut_off("a")
        await add(session, ring["a"], "m", 7)
        await add(session, ring["a"], "n", 2)
        await ring.stop("a")
        ring.heal()
        would = await Cli().answers("restore", file, "--config", config, "--dry-run")
        assert would["only_here"] == {"commits": 2, "cells": 2}
        code, output = await run("restore", file, "--config", config, "--dry-run")
        assert (code, "2 commits, 2 cells: lost" in output) == (0, True)
        command = f"{typed('tallyring')} import --quarantine {would['moved_to']}"
        assert command in output.splitlines()
        done = await Cli().answers("restore", file, "--config", config)
        url = ring["b"].url
        arguments = ("--quarantine", done["moved_to"], "--url", url)
        code, output = await run("import", *arguments)  # before a writes as somebody else
        assert (code, "still in the ring" in output) == (1, True)
        await ring.start("a")
        await add(session, ring["a"], "m", 1)
        await show(session, ring, {"m": 61})
        assert (await Cli().answers("import", *arguments))["changed"] == 2
        await show(session, ring, {"m": 68, "n": 2})
        assert (await Cli().answers("import", *arguments))["greater"] == 0


async def test_files_that_can_t_be_used_are_told_in_a_sentence(
    session: aiohttp.ClientSession, tmp_path: Path
) -> None:
    async with LocalRing(("a",), settings=SETTINGS) as ring:
        await define(session, ring, SUM)
        await add(session, ring["a"], "m", 60)
        file, config = tmp_path / "a.backup", ring["a"].config
        await Cli().answers("backup", file, "--config", config)
        await ring.stop("a")
        secret = ring.folder / "ring.secret"
        neither = f"error: {secret}: is neither a backup nor a tallyring.db\n"
        for line in (
            ("restore", secret, "--config", config),
            ("restore", secret, "--config", config, "--dry-run"),
            ("import", "--quarantine", secret, "--dry-run"),
        ):
            assert await run(*line) == (1, neither), line

        database = ring["a"].data_dir / DATABASE
        _overwrite_pages(database)
        begins = f"error: {database}: is corrupt (integrity check failed): "
        for line in (
            ("backup", tmp_path / "b.backup", "--config", config),
            ("import", "--quarantine", database, "--dry-run"),
        ):
            code, output = await run(*line)
            assert (code, output.startswith(begins), output.count("\n")) == (1, True, 1), output
        code, output = await run("restore", file, "--config", config, "--dry-run")
        assert (code, "unreplicated data would be lost" in output) == (0, True), output
        assert "--quarantine" not in output
        assert "above 0" not in output


def _overwrite_pages(database: Path) -> None:
    """Overwrite every page but the first, which has the header and the tables' definitions."""
    with database.open("r+b") as file:
        size = file.seek(0, os.SEEK_END)
        file.seek(4_096)
        file.write(b"\x5a" * (size - 4_096))


async def test_what_only_a_removed_agent_had_counts_by_import_or_not_at_all(
    session: aiohttp.ClientSession, tmp_path: Path
) -> None:
    async with LocalRing(("a", "b", "c"), links=True, settings=SETTINGS) as ring:
        await define(session, ring, SUM)
        await add(session, ring["c"], "m", 100)
        await show(session, ring, {"m": 100})
        ring.cut_off("c")
        await add(session, ring["c"], "m", 5)
        await add(session, ring["c"], "n", 3)
        ring.kill("c")
        for name in "ab":  # a link takes calls in turn: it has refused what c still sent
            async with session.get(f"{ring[name].advertise}/healthz") as response:
                assert response.status == 200
        ring.heal()
        database = ring["c"].data_dir / DATABASE
        url = ring["a"].url
        code, output = await run("import", "--quarantine", database, "--url", url)
        assert (code, "remove it first" in output) == (1, True)
        await send(session, ring["a"], "POST", "/v1/ring/members/c/remove", {"force": True})
        said = await refused_start(ring, "c")
        assert "removed" in said
        assert "import --quarantine" in said
        assert await scores(session, ring["a"]) == {"m": 100}

        file = tmp_path / "c.backup"
        await Cli().answers("backup", file, "--config", ring["c"].config)
        outlook = await Cli().answers("restore", file, "--config", ring["c"].config, "--dry-run")
        assert outlook["removed"]
        for source in (database, file):
            found = await Cli().answers("import", "--quarantine", source, "--url", url, "--dry-run")
            assert (found["greater"], found["changed"]) == (2, 0)
            assert found["added"] == {"b": 8}
            first = found["differences"][0]
            assert (first["board"], first["member"]) == ("b", "m")
            assert (first["there"], first["here"], first["difference"]) == (105, 100, 5)
        assert await scores(session, ring["a"]) == {"m": 100}
        code, output = await run("import", "--quarantine", database, "--url", url, "--show", 1)
        assert code == 0
        assert "and 1 more" in output
        assert "board b: 2 cells, +8" in output
        await shown_by(session, ring, ("a", "b"), {"m": 105, "n": 3})
        again = await Cli().answers("import", "--quarantine", file, "--url", url)
        assert (again["greater"], again["changed"]) == (0, 0)
        await shown_by(session, ring, ("a", "b"), {"m": 105, "n": 3})


async def test_bad_imports_are_refused_whole(session: aiohttp.ClientSession) -> None:
    async with LocalRing(("a",), settings=SETTINGS) as ring:
        good = ["AWIAAAABAAAAAAAAAABhbGw=", "bQ==", "TQ==", 1, 1, ""]
        body = {"ring": "local", "agent": "gone", "incarnation": "1f", "rows": [good]}
        before = ring["a"].cells
        for wrong, detail in (
            ({"ring": "other"}, "ring 'other'"),
            ({"incarnation": "x"}, "hexadecimal number"),
            ({"rows": [good, [*good[:2], "", 1, 1, ""]]}, "rows[1]: row: slot is 0 bytes"),
            ({"rows": [["A" * 800, *good[1:]]]}, "rows[0]: space of 600 bytes"),
            ({"rows": [good[:5]]}, "rows[0]"),
            ({"more": 1}, "more"),
        ):
            status, document = await answer(
                session, ring["a"], "POST", "/v1/ring/import", {**body, **wrong}
            )
            assert (status, document["code"]) == (400, "malformed"), document
            assert detail in document["detail"]
        too_many = {**body, "rows": [good] * 2001}
        status, _ = await answer(session, ring["a"], "POST", "/v1/ring/import", too_many)
        assert status == 413
        assert ring["a"].cells == before
        done = await send(session, ring["a"], "POST", "/v1/ring/import", body)
        assert done == {"greater": [{"row": 0, "here": None}], "changed": 1}

        async def stored() -> bool:
            return ring["a"].cells == before + 1

        await eventually(stored)
