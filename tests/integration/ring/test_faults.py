"""One fault of one agent loses nothing that was acknowledged, and serves nothing wrong."""

from __future__ import annotations

import asyncio
import sqlite3
from contextlib import closing
from functools import partial
from pathlib import Path
from random import Random

import aiohttp
import pytest

from agent.crdt.space import RING_SPACE
from agent.store.lock import DATABASE
from bench import process_faults
from cluster.demo.expected import Entry, Expectation
from cluster.local_ring.board_spec import BoardSpec
from cluster.local_ring.ring import LocalRing, RingError
from tests.alarms import alarms_at, following_advice
from tests.chaos import disks
from tests.chaos.plan import DAY_MS
from tests.integration.fixtures.barrier import settled
from tests.integration.fixtures.file_damage import edit
from tests.integration.fixtures.local_ring_rig import (
    SETTINGS,
    SUM,
    TRACEBACK,
    add,
    all_equal,
    answer,
    assert_no_traceback,
    define,
    refused_start,
    remount,
    scores,
    send,
    serves,
    show,
    small_disk,
)
from tests.waiting import eventually

HANG_S = 0.5  # an agent that does not answer for so long hangs
WRITERS = 6
ROUNDS = 3
DISK_MIN_BYTES = 3 * 2**20


async def test_kill_9_at_any_moment_loses_nothing_that_was_acknowledged(
    session: aiohttp.ClientSession,
) -> None:
    chance = Random(31)
    async with LocalRing(("a", "b"), settings=SETTINGS) as ring:
        await define(session, ring, SUM)
        await settled(ring)
        ring.change("a", "ring", "confirm_s", 30.0)  # b must confirm each restart
        sent, acknowledged = 0, 0

        async def write() -> None:
            nonlocal sent, acknowledged
            while True:
                sent += 1
                try:
                    await add(session, ring["a"], "m", 1)
                except aiohttp.ClientError:
                    return  # the process is gone; this entry may or may not have been stored
                acknowledged += 1

        for _ in range(ROUNDS):
            enough = acknowledged + chance.randint(1, 200)

            async def under_way(enough: int = enough) -> bool:
                return acknowledged >= enough

            async with asyncio.TaskGroup() as group:
                for _ in range(WRITERS):
                    group.create_task(write())
                await eventually(under_way)
                ring.kill("a")
            await ring.start("a")

        await settled(ring)
        total = (await scores(session, ring["b"]))["m"]
        assert await scores(session, ring["a"]) == {"m": total}
        assert acknowledged <= total <= sent
        assert sent - acknowledged <= ROUNDS * WRITERS
        async with session.get(f"{ring['b'].url}/v1/ring") as response:
            killed = (await response.json())["members"][0]
        assert (killed["name"], killed["boot"]) == ("a", ROUNDS + 1)
        assert len(killed["incarnations"]) == 1, "its machine ran on, and b confirmed it"


async def test_others_go_on_while_one_hangs_and_it_catches_up(
    session: aiohttp.ClientSession,
) -> None:
    async with LocalRing(("a", "b", "c"), settings=SETTINGS) as ring:
        await define(session, ring, SUM)
        process_faults.pause(ring, "c")
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(HANG_S):
                await scores(session, ring["c"])
        for number in range(100):
            await add(session, ring["ab"[number % 2]], "m", 1)

        async def exchanged() -> bool:
            shown = [await scores(session, ring[name]) for name in "ab"]
            return shown == [{"m": 100}] * 2

        await eventually(exchanged)
        process_faults.resume(ring, "c")
        await add(session, ring["c"], "m", 1_000)
        await show(session, ring, {"m": 1_100})


async def test_a_full_disk_refuses_writes_and_serves_reads(
    session: aiohttp.ClientSession, tmp_path: Path
) -> None:
    """First the low mark: refused before the disk is full. Then the disk itself."""
    settings = {**SETTINGS, "agent": {"disk_free_min_bytes": DISK_MIN_BYTES}}
    data = tmp_path / "ring" / "a" / "data"
    async with LocalRing(("b",), folder=tmp_path / "ring", settings=settings) as ring:
        agent = await ring.add("a", start=False)
        with small_disk(data, "24m"):
            await ring.start("a")
            await define(session, ring, SUM)
            await add(session, agent, "m", 1)
            filling = data / "filling"

            async def shown() -> bool:
                return set(await scores(session, agent) or ()) == {"m"}

            for full in (False, True):
                if full:
                    # Below the low mark of the agent's next look, the disk fills up at once.
                    ring.change("a", "agent", "disk_free_min_bytes", 1)
                    await ring.stop("a")
                    await ring.start("a")
                    await serves(session, agent, "b")
                room = 0 if full else DISK_MIN_BYTES // 2
                _fill(filling, data, room)

                async def refused() -> bool:
                    status, problem = await answer(
                        session, agent, "POST", "/v1/counters/filler", {"by": 1}
                    )
                    if status == 200:
                        return False
                    assert (status, problem["code"]) == (503, "busy"), problem
                    return "disk" in problem["detail"]

                await eventually(refused)
                await eventually(shown)
                alarms = partial(alarms_at, session, *agent.urls)
                async with following_advice("writes", "free space on the disk", alarms):
                    filling.unlink()

                async def taken() -> bool:
                    body = {"member": "m", "add": 1}
                    status, _ = await answer(session, agent, "POST", "/v1/boards/b/entries", body)
                    return status == 200

                await eventually(taken)
            assert_no_traceback(agent.log)
            await show(session, ring, {"m": 3})
            await ring.stop("a")


async def test_an_agent_outlives_a_full_disk_that_takes_no_line_of_its_log_either(
    session: aiohttp.ClientSession,
) -> None:
    async with LocalRing(("a", "b"), links=True, settings=SETTINGS) as ring:
        await define(session, ring, SUM)
        await add(session, ring["a"], "m", 1)
        log_bytes = ring["a"].log.stat().st_size
        process_faults.limit_files(ring, "a", 0)
        ring.cut_off("b")
        status, problem = await answer(session, ring["a"], "POST", "/v1/counters/c", {"by": 1})
        assert (status, problem["definite"]) == (503, True), problem

        async def has_noticed() -> bool:  # and has logged it, or tried to
            _, document = await answer(session, ring["a"], "GET", "/v1/ring")
            contacts = [agent["contact"] for agent in document["members"]]
            return any(contact is not None and contact["failures"] > 1 for contact in contacts)

        await eventually(has_noticed)
        assert ring["a"].log.stat().st_size == log_bytes
        process_faults.limit_files(ring, "a", None)
        ring.heal()
        await add(session, ring["a"], "m", 1)
        await show(session, ring, {"m": 2})


def _fill(path: Path, disk: Path, room: int) -> None:
    """Fill a disk until `room` bytes are left."""
    block = b"\0" * 4096
    with path.open("ab", buffering=0) as file:
        try:
            while disks.free_bytes(disk) > room:
                file.write(block)
        except OSError:
            assert not room


async def test_a_read_only_disk_is_refused_at_the_start_and_nothing_is_lost(
    session: aiohttp.ClientSession, tmp_path: Path
) -> None:
    data = tmp_path / "ring" / "a" / "data"
    async with LocalRing(("b",), folder=tmp_path / "ring", settings=SETTINGS) as ring:
        await ring.add("a", start=False)
        with small_disk(data, "256m"):
            await ring.start("a")
            await define(session, ring, SUM)
            await add(session, ring["a"], "m", 5)
            await show(session, ring, {"m": 5})
            await ring.stop("a")
            remount(data, "ro")
            said = (await refused_start(ring, "a")).lower()
            assert "read-only" in said or "readonly" in said
            assert str(data) in said
            await eventually(partial(scores, session, ring["b"]), equals={"m": 5})
            remount(data, "rw")
            await ring.start("a")
            await add(session, ring["a"], "m", 1)
            await show(session, ring, {"m": 6})
            await ring.stop("a")


async def test_a_corrupted_page_is_never_served_and_an_empty_folder_brings_all_back(
    session: aiohttp.ClientSession,
) -> None:
    expectation = Expectation({"b": SUM})
    async with LocalRing(("a", "b"), settings=SETTINGS) as ring:
        await define(session, ring, SUM)
        entries = [{"member": f"m{i:04}", "add": i + 1} for i in range(2_000)]
        for name in ring.agents:
            await send(session, ring[name], "POST", "/v1/boards/b/entries", {"entries": entries})
            for entry in entries:
                expectation.count(Entry("b", str(entry["member"]), int(str(entry["add"])), 0))
        await all_equal(ring, expectation)
        await ring.stop("a")
        _corrupt(ring["a"].data_dir / DATABASE)
        log = ring["a"].log
        before = log.stat().st_size
        try:
            await ring.start("a")
        except RingError:
            ring["a"].process = None
        else:
            await _meets_the_damage(session, ring)
        said = log.read_bytes()[before:].decode(errors="replace")
        assert TRACEBACK not in said
        assert "malformed" in said or "damaged" in said or "corrupt" in said
        assert "empty" in said  # what to do: restore a backup, or start with an empty folder
        ring["a"].process = None
        disks.empty(ring["a"])
        await ring.start("a")
        await serves(session, ring["a"], "b")
        await all_equal(ring, expectation)


def _corrupt(path: Path) -> None:
    """Overwrite the first half of each page that holds a certain member, in all tables."""
    with closing(sqlite3.connect(path)) as file:
        file.execute("PRAGMA wal_checkpoint(TRUNCATE)")
        page_bytes = file.execute("PRAGMA page_size").fetchone()[0]
    content = bytearray(path.read_bytes())
    struck = 0
    for start in range(page_bytes, len(content), page_bytes):
        if b"m1000" in content[start : start + page_bytes]:
            content[start : start + page_bytes // 2] = b"\xa5" * (page_bytes // 2)
            struck += 1
    assert struck
    path.write_bytes(content)


async def _meets_the_damage(session: aiohttp.ClientSession, ring: LocalRing) -> None:
    """Touch every member: what is shown is right, or refused, until the agent has ended."""
    agent = ring["a"]
    process = agent.process
    assert process is not None
    for i in range(2_000):
        if process.returncode is not None:
            break
        try:
            status, shown = await answer(session, agent, "GET", f"/v1/boards/b/entries/m{i:04}")
            assert status != 200 or shown["score"] == 2 * (i + 1)
            body = {"member": f"m{i:04}", "add": 0}
            await answer(session, agent, "POST", "/v1/boards/b/entries", body)
        except aiohttp.ClientError:
            break
    if process.returncode is None:
        await ring.stop("a")
    assert process.returncode is not None


async def test_counters_are_exact_whatever_the_clocks_say(
    session: aiohttp.ClientSession,
) -> None:
    shifts = {"ahead": DAY_MS, "right": 0, "behind": -DAY_MS}
    async with LocalRing((), settings=SETTINGS) as ring:
        for name, shift_ms in shifts.items():
            await ring.add(name, start=False)
            ring.change(name, "agent", "clock_shift_ms", shift_ms)
            await ring.start(name)
        await define(session, ring, SUM)
        for number, name in enumerate(shifts):
            await add(session, ring[name], "m", 10**number)
        await show(session, ring, {"m": 111})
        for name in shifts:  # back to the right time: each starts once more
            ring.change(name, "agent", "clock_shift_ms", 0)
            await ring.stop(name)
            await ring.start(name)
            await add(session, ring[name], "m", 1_000)
        await show(session, ring, {"m": 3_111})


async def test_a_clock_a_day_ahead_does_not_win_latest_boards_for_a_day(
    session: aiohttp.ClientSession,
) -> None:
    newest = BoardSpec("n", "latest", ties="member")
    async with LocalRing((), settings=SETTINGS) as ring:
        await ring.add("ahead", start=False)
        ring.change("ahead", "agent", "clock_shift_ms", DAY_MS)
        await ring.start("ahead")
        await define(session, ring, newest)
        path = "/v1/boards/n/entries"
        await send(session, ring["ahead"], "POST", path, {"member": "m", "score": 1})
        for name in ("b", "c"):
            await ring.add(name)
            await serves(session, ring[name], "n")

        async def all_show(score: int) -> None:
            for name in ring.agents:
                await eventually(partial(scores, session, ring[name], "n"), equals={"m": score})

        await all_show(1)
        await send(session, ring["b"], "POST", path, {"member": "m", "score": 2})
        await all_show(2)
        await send(session, ring["c"], "POST", path, {"member": "m", "score": 3})
        await all_show(3)

        await send(session, ring["ahead"], "POST", path, {"member": "m", "score": 4})
        await all_show(4)
        await send(session, ring["b"], "POST", path, {"member": "m", "score": 5})
        await all_show(5)


async def test_an_agent_whose_own_entry_in_the_ring_is_damaged_starts_and_is_mended(
    session: aiohttp.ClientSession,
) -> None:
    """Only an agent that runs can mend it."""
    async with LocalRing(("a", "b"), settings=SETTINGS) as ring:
        await define(session, ring, SUM)
        await add(session, ring["a"], "m", 5)
        await show(session, ring, {"m": 5})
        await ring.stop("a")
        entry = "space = (SELECT id FROM spaces WHERE space = ?) AND member = ?"
        damaged = f"UPDATE cells SET major = major + 1 WHERE {entry}"
        assert edit(ring["a"].data_dir / DATABASE, damaged, RING_SPACE, b"a")
        await ring.start("a")

        async def is_mended() -> bool:
            _, shown = await answer(session, ring["a"], "GET", "/v1/ring")
            return not shown["alarms"]

        await eventually(is_mended)
        await add(session, ring["a"], "m", 1)
        await show(session, ring, {"m": 6})
        assert_no_traceback(ring["a"].log)


async def test_a_start_on_a_disk_that_is_almost_full_never_ends_in_a_traceback(
    session: aiohttp.ClientSession, tmp_path: Path
) -> None:
    """However far it gets with the room that there is, what it says tells what to do."""
    data = tmp_path / "ring" / "a" / "data"
    async with LocalRing(("b",), folder=tmp_path / "ring", settings=SETTINGS) as ring:
        await ring.add("a", start=False)
        ring.change("a", "agent", "disk_free_min_bytes", 0)
        with small_disk(data, "8m"):
            await ring.start("a")
            await define(session, ring, SUM)
            await add(session, ring["a"], "m", 5)
            await show(session, ring, {"m": 5})
            await ring.stop("a")
            for room in (16 * 1024, 32 * 1024, 64 * 1024):
                (data / "ballast").unlink(missing_ok=True)
                (data / "ballast").write_bytes(bytes(disks.free_bytes(data) - room))
                try:
                    await ring.start("a")
                except RingError:
                    assert "disk" in ring["a"].end_of_log
                await ring.stop("a")
                assert_no_traceback(ring["a"].log)
            (data / "ballast").unlink()
            await ring.start("a")
            await add(session, ring["a"], "m", 1)
            await show(session, ring, {"m": 6})
            await ring.stop("a")
