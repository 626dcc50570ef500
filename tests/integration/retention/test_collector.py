"""Agents close, acknowledge and collect expired windows, keys and bans by themselves."""

from __future__ import annotations

import asyncio
import shutil
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from agent.boards.bans import BY_ITSELF, ban_key, ban_of
from agent.boards.finals.rows import FinalRow, pack_chunk, unpack_chunk
from agent.boards.rules.counting import BoardEntries
from agent.boards.windows.record_buckets import keys_series
from agent.boards.windows.retention_marks import series_window_of
from agent.crdt.slot import Kind
from agent.entry import Entry
from agent.errors import Unavailable
from agent.replica.board_changes import Define, Retire
from agent.replica.entries import Write
from agent.replica.moderation import Erase, SetBan
from agent.retention.due import BATCH_MAX
from agent.retention.eraser import DROP_CELLS
from agent.store.lists.old_rows import old_chunk
from agent.store.lock import DATABASE
from agent.store.runs import garbage, sweep
from agent.store.snapshot import SqliteSnapshot
from tests.integration.fixtures.gossip_rig import Agent, Options, running
from tests.integration.fixtures.loops import running_loops
from tests.integration.fixtures.ring_rig import (
    DAILY,
    DAY,
    DAY_ID,
    KEYS_ID,
    MINUTE,
    NAMES,
    NOON,
    Clock,
    entry,
    has,
    lacks,
    put_back,
    ring_of,
    same_state,
    spaces,
    writes_alone,
)
from tests.waiting import eventually

pytestmark = pytest.mark.virtual_time


def marked(agent: Agent, kind: Kind, series: bytes, window: str) -> set[str]:
    """Whose marks of a series go up to a window, as an agent sees it."""
    marks = agent.queue.state.marks.of(kind, series)
    return {name for name, mark in marks.items() if mark.window >= window}


async def days(agent: Agent) -> bytes:
    """The series of days, as the member of its marks."""
    found = await agent.async_store.read(lambda snapshot: snapshot.spaces())
    places = [series_window_of(space) for space in found]
    return next(p.series for p in places if p is not None and p.window.startswith("day:"))


async def test_a_day_is_collected_once_all_have_closed_and_read_it_and_keep_is_over(
    tmp_path: Path,
) -> None:
    async with ring_of(tmp_path) as ring:
        for name, agent in ring.agents.items():
            await agent.do(entry("m"))
            await agent.do(entry("m", f"key-{name}"))
        await same_state(ring)
        board_days = await days(ring.agents["a"])
        assert await spaces(ring.agents["b"]) == {"all", DAY_ID, KEYS_ID}

        ring.clock.ms = NOON + DAY  # closed and acknowledged, and kept
        await ring.idle()
        for agent in ring.agents.values():
            assert marked(agent, Kind.ACK, board_days, DAY_ID) == set(NAMES)
            assert agent.queue.state.records == 0
            assert await spaces(agent) == {"all", DAY_ID}
            assert agent.queue.state.marks.collected(board_days) < DAY_ID
            assert not agent.collector.status().held

        ring.clock.ms = NOON + 3 * DAY
        with capture_logs() as events:
            await ring.all(lambda agent: lacks(agent, DAY_ID))
            await ring.all(lambda agent: not agent.collector.dropping())
        window = {"board": "daily", "window": DAY_ID}.items()
        shown = [each for each in events if window <= each.items()]
        assert {"retention_mark_set", "cells_deleted"} <= {each["event"] for each in shown}
        await same_state(ring)
        assert await ring.agents["c"].total("m", "daily") == 6
        assert sum(agent.collector.counts.dropped for agent in ring.agents.values()) > 0
        assert all(agent.queue.state.records == 0 for agent in ring.agents.values())


async def test_with_a_member_away_everything_stays_and_writes_continue(tmp_path: Path) -> None:
    async with ring_of(tmp_path, records_max=3) as ring:
        for number, name in enumerate(NAMES):
            await ring.agents[name].do(entry("m", f"key-{number}"))
        await same_state(ring)
        await ring.stop("c")
        ring.clock.ms = NOON + 5 * DAY
        await ring.idle()
        keys = keys_series("daily", 0)
        for agent in ring.agents.values():
            assert agent.collector.status().held == {"c": 2}
            assert marked(agent, Kind.CLOSE, keys, KEYS_ID) == {"a", "b"}
            assert not marked(agent, Kind.ACK, keys, KEYS_ID)
            assert agent.queue.state.records == 3
            assert await has(agent, DAY_ID)
        fresh = Entry("m", add=1, key="key-9", at=ring.clock.ms)
        await ring.agents["a"].do(Write((BoardEntries("daily", [fresh], range(1)),)))
        await ring.agents["a"].do(entry("m"))

        await ring.start("c")
        await ring.all(lambda agent: agent.queue.state.records == 1)
        await ring.all(lambda agent: lacks(agent, DAY_ID))
        await ring.agents["a"].do(Write((BoardEntries("daily", [fresh], range(1)),)))
        await same_state(ring)
        assert await ring.agents["c"].total("m", "daily") == 5


def stored_in(path: Path, window: str) -> bool:
    """Whether a file has cells of a window."""
    with closing(sqlite3.connect(path)) as db:
        return any(space.endswith(window.encode()) for space in SqliteSnapshot(db).spaces())


async def test_an_old_file_brings_nothing_of_a_collected_window_back(tmp_path: Path) -> None:
    async with ring_of(tmp_path) as ring:
        for name in NAMES:
            await ring.agents[name].do(entry("m", f"key-{name}"))
        await same_state(ring)
        await writes_alone(ring, "c", entry("m", "key-alone"))
        shutil.rmtree(ring.folder / "c")
        c = await ring.start("c")
        await eventually(lambda: c.queue.state.caught_up)
        ring.clock.ms = NOON + 3 * DAY
        await ring.all(lambda agent: lacks(agent, DAY_ID))
        await ring.all(lambda agent: agent.queue.state.records == 0)
        await ring.all(lambda agent: not agent.collector.dropping())
        await ring.stop("c")

        put_back(ring, "c")
        dropped = [ring.agents[name].collector.counts.dropped for name in "ab"]
        assert stored_in(ring.folder / "c" / DATABASE, DAY_ID)
        c = await ring.start("c", put_back=True)
        await ring.idle()
        assert c.queue.state.caught_up
        await same_state(ring)
        # They took nothing of it, so they had nothing to drop; its entry counts where it can.
        assert [ring.agents[name].collector.counts.dropped for name in "ab"] == dropped
        for agent in ring.agents.values():
            assert await lacks(agent, DAY_ID)
            assert agent.queue.state.records == 0
            assert await agent.total("m", "daily") == 4


async def test_a_ban_ends_by_itself_and_is_lifted_alike_everywhere(tmp_path: Path) -> None:
    async with ring_of(tmp_path, ("a", "b")) as ring:
        await ring.agents["a"].do(SetBan(b"m", "daily", NOON + MINUTE, "cheats", "me"))
        await ring.all(lambda agent: agent.queue.state.bans.hides(b"m", "daily"))
        ring.clock.ms = NOON + MINUTE - 1
        await ring.idle()
        assert ring.agents["a"].queue.state.bans.hides(b"m", "daily")
        ring.clock.ms = NOON + MINUTE
        await ring.all(lambda agent: not agent.queue.state.bans.hides(b"m", "daily"))
        await same_state(ring)
        for agent in ring.agents.values():
            values = await agent.async_store.read(lambda at: at.values_of([ban_key(b"m", "daily")]))
            ban = ban_of("daily", *values.values())
            assert (ban.length, ban.by, ban.at_ms) == (2, BY_ITSELF, NOON + MINUTE)


async def test_bans_that_end_together_are_lifted_by_the_batch(tmp_path: Path) -> None:
    clock = Clock()
    async with running(tmp_path, "a", options=Options(clock=clock)) as a:
        await eventually(lambda: a.queue.state.caught_up)
        names = [b"m%d" % number for number in range(BATCH_MAX + 1)]
        await asyncio.gather(
            *(a.do(SetBan(name, "", NOON + MINUTE, "cheats", "me")) for name in names)
        )
        clock.ms = NOON + MINUTE
        before = a.async_store.store.view.number
        await a.collector.turn()
        assert a.queue.state.bans.standing == 0
        assert a.async_store.store.view.number == before + 2


async def test_collecting_waits_while_nothing_can_be_stored(tmp_path: Path) -> None:
    async with ring_of(tmp_path, ("a",)) as ring:
        a = ring.agents["a"]
        await a.do(entry("m", "key"))
        a.queue.refusing["disk"] = lambda: Unavailable("busy", "the disk is full")
        ring.clock.ms = NOON + 5 * DAY
        await ring.idle()
        assert a.collector.status().trouble == "the disk is full"
        assert a.queue.state.records == 1
        del a.queue.refusing["disk"]
        await ring.advance(5)
        assert (a.queue.state.records, a.collector.status().trouble) == (0, "")
        assert await lacks(a, DAY_ID)


async def test_an_agent_that_may_lack_something_sets_no_marks(tmp_path: Path) -> None:
    async with ring_of(tmp_path, ("a", "b")) as ring:
        await ring.agents["a"].do(entry("m", "key"))
        await same_state(ring)
        await writes_alone(ring, "b")
        await ring.stop("a")
        put_back(ring, "b")
        ring.clock.ms = NOON + DAY
        b = await ring.start("b", put_back=True)
        await ring.idle()
        assert not b.queue.state.caught_up
        assert not marked(b, Kind.CLOSE, keys_series("daily", 0), KEYS_ID)
        await ring.start("a")
        await ring.idle()
        assert b.queue.state.caught_up
        for agent in ring.agents.values():
            assert marked(agent, Kind.ACK, keys_series("daily", 0), KEYS_ID) == {"a", "b"}


async def test_an_agent_that_ends_while_it_removes_something_goes_on(tmp_path, monkeypatch):
    monkeypatch.setattr("agent.store.flush.sweep", lambda db, _rows: sweep(db, 1))
    monkeypatch.setattr("agent.store.sqlite.SWEEP_ROWS", 1)
    async with ring_of(tmp_path, ("a",)) as ring:
        a = ring.agents["a"]
        entries = [Entry(f"m{number}", add=1) for number in range(1_000)]
        await a.do(Write((BoardEntries("daily", entries, range(1_000)),)))
        ring.clock.ms = NOON + 3 * DAY
        await eventually(lambda: a.collector.counts.dropped >= 1_000)
        await a.do(Erase(b"m7", b"k" * 16))
        await ring.stop("a")
        with closing(sqlite3.connect(ring.folder / "a" / DATABASE)) as db:
            assert garbage(db)
        monkeypatch.undo()

        a = await ring.start("a")
        await eventually(lambda: lacks(a, DAY_ID))
        await eventually(lambda: a.queue.state.erased.all()[0].name is None)
        key = (a.queue.state.catalog.board("daily").space, b"m7")
        found = await a.async_store.read(lambda snapshot: snapshot.totals_of([key]))
        assert found == {}
        assert not await a.async_store.read(lambda snapshot: garbage(snapshot.connection))
        assert await a.total("m8", "daily") == 1


async def test_a_turn_drops_a_whole_window(tmp_path: Path) -> None:
    clock = Clock()
    async with running(tmp_path, "a", options=Options(clock=clock)) as a:
        await eventually(lambda: a.queue.state.caught_up)
        await a.do(Define("daily", DAILY))
        entries = [Entry(f"m{number}", add=1) for number in range(3 * DROP_CELLS)]
        await a.do(Write((BoardEntries("daily", entries, range(len(entries))),)))
        clock.ms = NOON + 3 * DAY
        async with running_loops({"certifier": a.loops["certifier"]}):
            while await has(a, DAY_ID):
                assert a.collector.counts.dropped == 0
                await a.collector.turn()
                await asyncio.sleep(0.01)
        assert a.collector.counts.dropped == 3 * DROP_CELLS + 2  # its digest and its frozen mark
        assert await a.total("m0", "daily") == 1


async def test_the_keys_of_a_retired_board_go_as_well(tmp_path: Path) -> None:
    async with ring_of(tmp_path, ("a",)) as ring:
        a = ring.agents["a"]
        await a.do(entry("m", "key"))
        await a.do(Retire("daily"))
        ring.clock.ms = NOON + 8 * DAY
        await ring.idle()
        assert a.queue.state.records == 0


async def test_marks_of_a_window_go_though_all_its_members_were_erased(tmp_path: Path) -> None:
    async with ring_of(tmp_path, ("a",)) as ring:
        a = ring.agents["a"]

        async def marked_windows() -> list[str]:
            spaces = await a.async_store.read(lambda snapshot: snapshot.marked([Kind.FROZEN]))
            return [place.window for place in map(series_window_of, spaces) if place is not None]

        await a.do(entry("m"))
        ring.clock.ms = NOON + DAY
        await ring.idle()
        assert await marked_windows() == [DAY_ID]
        await a.do(entry("n"))  # the next day: the series goes on
        series = await days(a)
        await a.do(Erase(b"m", b"k" * 16))
        await eventually(lambda: lacks(a, DAY_ID))
        assert await marked_windows() == [DAY_ID]
        ring.clock.ms = NOON + 3 * DAY
        await ring.idle()
        assert a.queue.state.marks.collected(series) >= DAY_ID
        assert DAY_ID not in await marked_windows()


async def test_a_disk_without_room_for_a_vacuum_stops_no_collection(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with ring_of(tmp_path) as ring:
        agent = ring.agents["a"]

        def full() -> bool:
            raise sqlite3.OperationalError("database or disk is full")

        monkeypatch.setattr(agent.async_store.store, "vacuum", full)
        await agent.do(entry("m"))
        await agent.do(Erase(b"gone", b"k" * 16))
        await same_state(ring)
        await eventually(lambda: "disk is full" in agent.collector.status().trouble)
        ring.clock.ms = NOON + 3 * DAY
        await ring.all(lambda agent: lacks(agent, DAY_ID))


async def test_erasure_that_waits_for_old_standings_delays_no_other(tmp_path, monkeypatch):
    monkeypatch.setattr("agent.retention.waits.GRACE_S", 0)
    async with ring_of(tmp_path, ("a",)) as ring:
        agent, unconverted = ring.agents["a"], set()
        eraser, store = agent.collector.eraser, agent.async_store.store
        await agent.do(entry("m"))
        await agent.do(entry("other"))
        space, *_ = await agent.async_store.read(lambda snapshot: snapshot.spaces())
        await eventually(lambda: agent.services.converter._uses, equals={})
        row = space, b"hash", pack_chunk([FinalRow(1, 1, None, b"m", b"salt")])
        store.change_derived(
            lambda db: db.execute("INSERT INTO final_chunks VALUES (?,?,0,?)", row)
        )
        unconverted.add(space)
        eraser._needs_names = unconverted.__contains__

        def is_confirmed(name):
            return agent.queue.state.erased.find(name).name is None

        for name in (b"m", b"other"):
            await agent.do(Erase(name, bytes(16)))
        await eventually(lambda: is_confirmed(b"other") and not agent.collector.dropping())
        await eventually(lambda: any("converted" in each.cause for each in eraser.waits.lasting()))
        assert not is_confirmed(b"m")
        assert agent.collector.status().purging == 1
        unconverted.clear()
        await eventually(lambda: is_confirmed(b"m") and not agent.collector.status().purging)
        assert not eraser.waits.lasting()
        chunk = await agent.async_store.read(
            lambda its: old_chunk(its.connection, space, b"hash", 0)
        )
        assert [row.member for row in unpack_chunk(chunk)] == [None]
