"""After a disk was restored, rolled back or emptied, gossiped writes count once."""

from __future__ import annotations

import asyncio
from pathlib import Path

import aiohttp
import psutil
import pytest

from agent.store.async_store import FLUSH_QUIET_S
from agent.store.lock import DATABASE
from bench import process_faults
from cluster.local_ring.agent import LocalAgent, free_port
from cluster.local_ring.ring import LocalRing
from tests.chaos import disks
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.local_ring_rig import (
    SETTINGS,
    SUM,
    add,
    all_met,
    define,
    member_of,
    scores,
    send,
    show,
)
from tests.waiting import eventually

ROLLBACKS = 4  # an identity that is told by chance alone would pass one


def _wipe(agent: LocalAgent, _: Path) -> None:
    disks.empty(agent)


@pytest.mark.parametrize("clean", [True, False], ids=["stopped", "killed"])
@pytest.mark.parametrize("put", [disks.put_back, disks.roll_back, _wipe])
async def test_60_of_100_are_put_back_and_10_more_make_110(
    session: aiohttp.ClientSession, tmp_path: Path, put: disks.Put, clean: bool
) -> None:
    async with LocalRing(("a", "b", "c"), settings=SETTINGS) as ring:
        await define(session, ring, SUM)
        await add(session, ring["a"], "m", 60)
        await show(session, ring, {"m": 60})
        await ring.stop("a")
        await asyncio.to_thread(disks.copy_disk, ring["a"], tmp_path / "copy")
        await ring.start("a")
        await add(session, ring["a"], "m", 40)
        await show(session, ring, {"m": 100})
        if clean:
            await ring.stop("a")
        else:
            ring.kill("a")
        await asyncio.to_thread(put, ring["a"], tmp_path / "copy")
        await ring.start("a")
        await show(session, ring, {"m": 100})
        await add(session, ring["a"], "m", 10)
        await show(session, ring, {"m": 110})


async def test_a_disk_that_is_rolled_back_again_and_again_always_starts(
    session: aiohttp.ClientSession, tmp_path: Path
) -> None:
    async with LocalRing(("a", "b"), settings=SETTINGS) as ring:
        await define(session, ring, SUM)
        await ring.stop("a")
        await asyncio.to_thread(disks.copy_disk, ring["a"], tmp_path / "copy")
        await ring.start("a")
        for number in range(1, ROLLBACKS + 1):
            await add(session, ring["a"], "m", 1)
            await show(session, ring, {"m": number})
            ring.kill("a")
            await asyncio.to_thread(disks.roll_back, ring["a"], tmp_path / "copy")
            await ring.start("a")


async def _cause_flush_process(session, agent):
    """Write more than the agent flushes by itself, until a child has opened its database."""
    while True:
        for batch in range(10):
            entries = [{"board": "b", "member": f"{batch}-{n}", "add": 1} for n in range(1_000)]
            await send(session, agent, "POST", "/v1/entries", {"entries": entries})
        await asyncio.sleep(2.5 * FLUSH_QUIET_S)
        for child in psutil.Process(agent.process.pid).children():
            if "agent.store.flush" in child.cmdline() and _has_database_open(child):
                return child


def _has_database_open(process):
    try:
        return any(file.path.endswith(DATABASE) for file in process.open_files())
    except psutil.Error:  # it is exiting
        return False


async def test_flush_process_of_a_killed_agent_cannot_write_to_its_rolled_back_disk(
    session, tmp_path
):
    settings = SETTINGS | {"ring": SETTINGS["ring"] | {"shards": 1}}
    async with LocalRing(("a",), settings=settings) as ring:
        agent, copy = ring["a"], tmp_path / "copy"
        await define(session, ring, SUM)
        await add(session, agent, "m", 60)
        await asyncio.to_thread(disks.copy_disk, agent, copy)
        flush_process = await _cause_flush_process(session, agent)

        ring.kill("a")
        assert not _has_database_open(flush_process)

        await asyncio.to_thread(disks.roll_back, agent, copy)
        await ring.start("a")
        await show(session, ring, {"m": 60})


async def test_a_restored_file_that_is_put_back_to_before_its_first_start(
    session: aiohttp.ClientSession, tmp_path: Path
) -> None:
    """Every copy of it holds the same incarnation, and at its next start nobody answers."""
    async with LocalRing(("a", "b"), settings=SETTINGS) as ring:
        await define(session, ring, SUM)
        await add(session, ring["a"], "m", 10)
        await show(session, ring, {"m": 10})
        await ring.stop("a")
        for name in ("backup", "restore"):
            await Cli().says(name, tmp_path / "a.bak", "--config", ring["a"].config)
        await asyncio.to_thread(disks.copy_disk, ring["a"], tmp_path / "copy")
        await ring.start("a")
        await add(session, ring["a"], "m", 90)
        await show(session, ring, {"m": 100})
        await ring.stop("a")
        await asyncio.to_thread(disks.roll_back, ring["a"], tmp_path / "copy")
        process_faults.pause(ring, "b")
        await ring.start("a")
        await add(session, ring["a"], "m", 10)
        process_faults.resume(ring, "b")
        await show(session, ring, {"m": 110})


def _move(ring: LocalRing, name: str, port: int) -> None:
    ring[name].port = port
    ring.change(name, "agent", "listen", f"127.0.0.1:{port}")
    ring.change(name, "ring", "advertise", ring[name].url)


@pytest.mark.parametrize("url", ["unused", "of a peer"])
async def test_a_rolled_back_agent_on_a_new_url_resynchronizes(
    session: aiohttp.ClientSession, tmp_path: Path, url: str
) -> None:
    """Only b has the lost writes, and is down when a returns. Peer c sees nothing wrong."""
    settings = SETTINGS | {"ring": SETTINGS["ring"] | {"shards": 1}}
    async with LocalRing(("a", "b", "c"), settings=settings) as ring:

        async def b_has_all() -> bool:
            return await scores(session, ring["b"]) == {"m": 100}

        async def b_knows_new_url() -> bool:
            member = await member_of(session, ring["b"], "a")
            return member is not None and member["url"] == ring["a"].url

        await define(session, ring, SUM)
        await all_met(session, ring)
        await add(session, ring["a"], "m", 60)
        await show(session, ring, {"m": 60})
        await ring.stop("c")
        await asyncio.to_thread(disks.copy_disk, ring["a"], tmp_path / "copy")
        await add(session, ring["a"], "m", 40)
        await eventually(b_has_all)
        ring.kill("a")
        await ring.stop("b")
        await ring.start("c")
        await asyncio.to_thread(disks.roll_back, ring["a"], tmp_path / "copy")
        if url == "unused":
            _move(ring, "a", free_port())
        else:
            _move(ring, "a", ring["b"].port)
            _move(ring, "b", free_port())
        await ring.start("a")
        await add(session, ring["a"], "m", 10)
        await ring.start("b")
        await show(session, ring, {"m": 110})
        await eventually(b_knows_new_url)


@pytest.mark.parametrize("clean", [True, False], ids=["stopped", "killed"])
async def test_a_copy_of_a_running_agent_does_not_reuse_commits_that_no_peer_has(
    session: aiohttp.ClientSession, tmp_path: Path, clean: bool
) -> None:
    """Those commits return with a later copy, as they do when a backup is merged."""
    async with LocalRing(("a", "b"), settings=SETTINGS) as ring:
        await define(session, ring, SUM)
        await add(session, ring["a"], "m", 60)
        await show(session, ring, {"m": 60})
        await ring.stop("b")
        await asyncio.to_thread(disks.copy_disk, ring["a"], tmp_path / "earlier")
        await add(session, ring["a"], "m", 40)
        await asyncio.to_thread(disks.copy_disk, ring["a"], tmp_path / "later")
        if clean:
            await ring.stop("a")
        else:
            ring.kill("a")
        await asyncio.to_thread(disks.roll_back, ring["a"], tmp_path / "earlier")
        await ring.start("b")
        await ring.start("a")
        await add(session, ring["a"], "m", 10)
        await show(session, ring, {"m": 70})

        await ring.stop("a")
        await asyncio.to_thread(disks.roll_back, ring["a"], tmp_path / "later")
        await ring.start("a")
        await show(session, ring, {"m": 110})


async def test_a_ring_that_moves_finds_the_new_url_at_the_end_of_a_long_log(
    session: aiohttp.ClientSession,
) -> None:
    """Agent a has no seeds, and returns last. Each side needs many exchanges to catch up."""
    settings = SETTINGS | {"ring": SETTINGS["ring"] | {"shards": 1}}
    async with LocalRing(("a", "b", "c"), settings=settings) as ring:

        async def knows_url(agent: str, of: str) -> bool:
            member = await member_of(session, ring[agent], of)
            return member is not None and member["url"] == ring[of].url

        async def write_many(name: str) -> dict[str, int]:
            totals = {f"{name}{number}": 1 for number in range(300)}
            entries = [{"member": member, "add": 1} for member in totals]
            await send(session, ring[name], "POST", "/v1/boards/b/entries", {"entries": entries})
            return totals

        async def c_has_them() -> bool:
            return await scores(session, ring["c"]) == only_b

        await define(session, ring, SUM)
        await all_met(session, ring)
        await ring.stop("a")
        only_b = await write_many("b")
        await eventually(c_has_them)
        await asyncio.gather(ring.stop("b"), ring.stop("c"))
        await ring.start("a")
        only_a = await write_many("a")
        await ring.stop("a")

        for name in "abc":
            _move(ring, name, free_port())
            ring.change(name, "gossip", "chunk_rows_max", 1)
            ring.change(name, "gossip", "exchange_budget_s", 0.001)
        ring.change("b", "ring", "seeds", [ring["a"].url])
        ring.change("c", "ring", "seeds", [ring["a"].url, ring["b"].url])
        await asyncio.gather(ring.start("b"), ring.start("c"))
        await eventually(lambda: knows_url("b", of="c"))
        await eventually(lambda: knows_url("c", of="b"))
        await ring.start("a")
        await show(session, ring, only_a | only_b)
