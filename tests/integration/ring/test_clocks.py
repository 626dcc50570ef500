"""An agent whose clock is a month wrong closes no window by it."""

from __future__ import annotations

import json
import re
import time
from collections.abc import AsyncIterator
from typing import Any, NamedTuple

import aiohttp
import pytest
import pytest_asyncio

from agent.boards.windows.series import KEYS
from agent.entry import time_ms
from agent.shards import shard_of
from bench import process_faults
from cluster.local_ring.ring import LocalRing
from tests.alarms import following_advice
from tests.integration.fixtures.barrier import settled
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.local_ring_rig import (
    SETTINGS,
    SUM,
    add,
    alarm_reader,
    answer,
    define,
    send,
    serves,
    show,
)
from tests.waiting import eventually

HOUR_MS, DAY_MS = 3_600_000, 86_400_000
pytestmark = pytest.mark.asyncio(loop_scope="module")
BOARDS: dict[str, dict[str, Any]] = {
    "days": {"rule": "sum", "windows": [{"name": "day"}]},
    "newest": {"rule": "latest"},
    "best": {"rule": "best", "windows": [{"name": "day"}, {"name": "all"}]},
}


class Three(NamedTuple):
    """Three agents, of which `c` has started 30 days ahead."""

    ring: LocalRing
    session: aiohttp.ClientSession

    async def write(self, name: str, board: str, **entry: Any) -> tuple[int, dict[str, Any]]:
        """Write one entry; the status, and what became of it."""
        path = f"/v1/boards/{board}/entries"
        status, body = await answer(self.session, self.ring[name], "POST", path, entry)
        return status, body["entries"][0] if status == 200 else body

    async def alarms(self, name: str) -> str:
        """The alarms that an agent has."""
        return str((await send(self.session, self.ring[name], "GET", "/v1/ring"))["alarms"])


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def three() -> AsyncIterator[Three]:
    async with LocalRing(("a", "b", "c")) as ring, aiohttp.ClientSession() as session:
        found = Three(ring, session)
        for board, definition in BOARDS.items():
            await send(session, ring["a"], "PUT", f"/v1/boards/{board}", definition)
            await serves(session, ring["c"], board)
        entry = {"member": "m", "add": 1, "key": "first", "at": now_ms()}
        assert (await found.write("c", "days", **entry))[0] == 200
        await settled(ring)
        await ring.stop("c")
        ring.change("c", "agent", "clock_shift_ms", 30 * DAY_MS)
        await ring.start("c")
        yield found


def now_ms() -> int:
    """The right time."""
    return time.time_ns() // 1_000_000


async def test_an_agent_that_is_ahead_goes_by_the_others_from_its_first_write(
    three: Three,
) -> None:
    status, problem = await three.write(
        "c", "newest", member="m", score=1, at=now_ms() + 30 * DAY_MS
    )
    assert (status, problem["code"]) == (422, "out_of_range")
    for number, (name, at) in enumerate((("c", False), ("a", False), ("c", True), ("b", True))):
        entry = {"member": "m", "score": number, **({"at": now_ms()} if at else {})}
        status, written = await three.write(name, "newest", **entry)
        assert (status, written["score"]) == (200, {"all": number})
        assert "superseded" not in written

        async def shown(score: int = number) -> bool:
            path = "/v1/boards/newest/entries/m"
            found = [await answer(three.session, three.ring[each], "GET", path) for each in "abc"]
            return all(status == 200 and its["score"] == score for status, its in found)

        await eventually(shown)
    assert "30 days" in await three.alarms("c")
    for name, peers in (("a", 1), ("c", 2)):
        assert three.ring[name].log.read_text().count('"peer_clock_differs"') == peers, name


async def test_an_entry_that_is_not_in_force_says_so(three: Three) -> None:
    now = now_ms()
    await three.write("a", "newest", member="old", score=1, at=now)
    assert (await three.write("a", "newest", member="old", score=2, at=now - 5_000))[1] == {
        "member": "old",
        "score": {"all": 1},
        "superseded": ["all"],
    }
    _, first = await three.write("a", "best", member="old", score=7, at=now)
    day = next(window for window in first["score"] if window != "all")
    for score, where in ((6, [day, "all"]), (8, None)):
        written = (await three.write("a", "best", member="old", score=score, at=now))[1]
        assert written.get("superseded") == where


async def test_a_clock_that_was_ahead_for_some_seconds_has_closed_nothing(three: Three) -> None:
    for turn in range(2):
        for name in "abc":
            entry = {"member": "m", "add": 1, "key": f"{name}-{turn}", "at": now_ms()}
            status, written = await three.write(name, "days", **entry)
            assert (status, written.get("late")) == (200, None), written
        if turn == 0:
            read = alarm_reader(three.session, three.ring["c"])
            async with following_advice("clock_off", "Until it is corrected", read):
                process_faults.set_clock_right(three.ring, "c")

            async def right() -> bool:
                return "clock" not in await three.alarms("c")

            await eventually(right)
    for name in "abc":
        assert "ahead" not in await three.alarms(name)


async def test_correcting_the_clock_of_one_of_two_agents_clears_the_alarms_of_both() -> None:
    async with LocalRing(("a",), settings=SETTINGS) as ring, aiohttp.ClientSession() as session:
        await ring.add("b", start=False)
        ring.change("b", "agent", "clock_shift_ms", HOUR_MS)
        await ring.start("b")
        await define(session, ring, SUM)
        await add(session, ring["b"], "m", 1)
        read_a, read_b = (alarm_reader(session, ring[name]) for name in "ab")
        async with (
            following_advice("clock_off", "until the inaccurate clock is corrected", read_a),
            following_advice("clock_off", "until the inaccurate clock is corrected", read_b),
            following_advice("redis_clock", "correct the inaccurate clock", read_b),
        ):
            process_faults.set_clock_right(ring, "b")
        await add(session, ring["b"], "m", 10)
        await show(session, ring, {"m": 11})


@pytest.mark.parametrize("shards", [1, 2])
async def test_what_a_lone_agent_closed_too_early_is_named_and_opened_by_a_reset(
    shards: int,
) -> None:
    """Also where the shard that writes definitions has no entries, and has closed no keys."""
    settings: dict[str, dict[str, Any]] = {
        "agent": {"log_level": "debug"},
        "keeping": {"interval_s": 0.1, "clock_settle_s": 0.001},
        "ring": {"shards": shards},
    }
    member = next(name for name in "mnopq" if shard_of(name.encode(), shards) == shards - 1)
    async with LocalRing((), settings=settings) as ring, aiohttp.ClientSession() as session:
        await ring.add("a", start=False)
        ring.change("a", "agent", "clock_shift_ms", 2 * DAY_MS)
        await ring.start("a")
        one = Three(ring, session)
        definition = {"rule": "sum", "windows": [{"name": "day", "certify": False}]}
        await send(session, ring["a"], "PUT", "/v1/boards/days", definition)
        entry = {"member": member, "add": 1, "key": "k", "at": now_ms() + 2 * DAY_MS}
        status, written = await one.write("a", "days", **entry)
        assert status == 200
        (day,) = written["score"]

        def closed_series():
            """By name, because a shard sets marks for days even before it has an entry."""
            lines = ring["a"].log.read_text().split("\n")[:-1]
            marks = [json.loads(line) for line in lines if "retention_mark_set" in line]
            return {mark["window"].split(":")[0] for mark in marks if mark["kind"] == "close"}

        # Only the member's shard closes keys, and no earlier than it closes days.
        await eventually(closed_series, equals={"day", KEYS.name})
        assert "'days'" not in await one.alarms("a")
        await ring.stop("a")
        ring.change("a", "agent", "clock_shift_ms", 0)
        await ring.start("a")
        entry["at"] = now_ms()
        assert (await one.write("a", "days", **entry))[1]["code"] == "key_expired"
        del entry["key"]
        assert (await one.write("a", "days", **entry))[1]["code"] == "window_closed"
        named = re.findall(r"'days' until (\S+Z)", await one.alarms("a"))  # by each shard
        ahead_ms = time_ms(max(named), now_ms() + 3 * DAY_MS) - now_ms()
        assert 2 * DAY_MS - 2 * HOUR_MS < ahead_ms < 2 * DAY_MS, "the end of its last closed hour"

        read = alarm_reader(session, ring["a"])
        advice = "'tallyring board reset BOARD' reopens the board but clears its scores, so export"
        async with following_advice("closed_early", advice, read):
            file = ring.folder / "days.csv"
            await Cli(ring["a"]).says("board", "export", "days", "--window", day, "--output", file)
            assert f"{member},1" in file.read_text()
            await Cli(ring["a"]).says("board", "reset", "days")
        for _ in range(2):
            status, written = await one.write("a", "days", **entry, key="k")
            assert (status, [*written["score"].values()]) == (200, [1])
        explained = await send(session, ring["a"], "GET", f"/v1/explain/days/{member}")
        assert [part["key"] for part in explained["keys"]] == ["k"]
