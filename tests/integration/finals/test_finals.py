"""All agents certify the same final of a closed window, and never change it."""

from __future__ import annotations

import shutil
import threading
from collections import Counter
from concurrent.futures import CancelledError
from pathlib import Path

import pytest

from agent.boards.definition import Definition, check
from agent.boards.rules.counting import BoardEntries
from agent.boards.windows.spec import WindowSpec
from agent.crdt.slot import Kind
from agent.crdt.space import MARKS_SPACE
from agent.entry import Entry
from agent.finals.making import ListMaker
from agent.finals.steps import Copied
from agent.replica.board_changes import Define
from agent.replica.collection import DeleteCells
from agent.replica.entries import Write
from agent.replica.moderation import Erase
from agent.store.lists import folder as list_folder
from tests.integration.fixtures.finals_rig import (
    CLOSED,
    certified,
    final,
    overridden,
    rows,
    scores,
    shown,
    space_of,
    with_cup,
)
from tests.integration.fixtures.gossip_rig import Agent
from tests.integration.fixtures.ring_rig import (
    DAY,
    DAY_ID,
    NAMES,
    NOON,
    lacks,
    put_back,
    ring_of,
    same_state,
    writes_alone,
)
from tests.virtual_time import Gate
from tests.waiting import eventually

pytestmark = pytest.mark.virtual_time


async def test_a_sum_of_all_regions_is_certified(tmp_path: Path) -> None:
    async with ring_of(tmp_path) as ring:
        for number, agent in enumerate(ring.agents.values(), 1):
            entries = [Entry("m", add=number, at=NOON), Entry(agent.name, add=1, at=NOON)]
            await agent.do(Write((BoardEntries("daily", entries, range(2)),)))
        ring.clock.ms = CLOSED
        certificate = await certified(ring, "daily")
        assert (certificate.version, certificate.members, certificate.agents) == (0, 4, NAMES)
        found = shown(await rows(ring.agents["b"], "daily"))
        assert found[0] == (1, "m", 6)
        assert {name for _, name, _ in found} == {"m", *NAMES}


async def test_an_agent_copies_one_window_of_a_size_at_a_time(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    make, running, most = ListMaker._make, Counter[int](), 0

    async def counted(copies: ListMaker, *arguments) -> Copied | None:
        nonlocal most
        running[id(copies)] += 1
        most = max(most, running[id(copies)])
        try:
            return await make(copies, *arguments)
        finally:
            running[id(copies)] -= 1

    monkeypatch.setattr(ListMaker, "_make", counted)
    async with ring_of(tmp_path) as ring:
        await with_cup(ring)
        a = ring.agents["a"]
        await a.do(scores(p=100))
        await a.do(Write((BoardEntries("daily", [Entry("m", add=1, at=NOON)], range(1)),)))
        await same_state(ring)
        ring.clock.ms = CLOSED
        for board in ("cup", "daily"):  # their days end together
            await certified(ring, board)
    assert most == 1


async def test_stopping_while_a_list_is_written_leaves_no_file(tmp_path, monkeypatch):
    write_list, events, stopped = list_folder.write_list, [], Gate()

    def slow_write(*arguments):
        events.append("started")
        stopped.wait()
        try:
            return write_list(*arguments)
        except CancelledError:
            events.append("cancelled")
            raise

    monkeypatch.setattr(list_folder, "write_list", slow_write)
    try:
        async with ring_of(tmp_path, ("a",)) as ring:
            await with_cup(ring)
            await ring.agents["a"].do(scores(p=100))
            ring.clock.ms = CLOSED
            await eventually(lambda: events)
    finally:
        stopped.set()
    await eventually(lambda: events, equals=["started", "cancelled"])
    await eventually(lambda: [*tmp_path.glob("a/finals/*")], equals=[])


async def test_nothing_is_certified_while_a_member_is_away(tmp_path: Path) -> None:
    async with ring_of(tmp_path) as ring:
        await with_cup(ring)
        await writes_alone(ring, "c", scores(p=5))
        await ring.agents["a"].do(scores(q=4))
        ring.clock.ms = CLOSED
        await ring.idle()
        a = ring.agents["a"]
        assert a.certifier.status().waiting.get("c")
        assert (await final(a)).in_force is None
        await ring.start("c")
        await certified(ring)
        assert shown(await rows(a)) == [(1, "p", 5), (2, "q", 4)]


@pytest.mark.parametrize("name", NAMES)
async def test_an_agent_that_was_stopped_in_between_goes_on(tmp_path: Path, name: str) -> None:
    """It may have frozen or not: what it has said stands, and what it has not it says again."""
    async with ring_of(tmp_path) as ring:
        await with_cup(ring)
        await ring.agents["b"].do(scores(p=1, q=2))
        await same_state(ring)
        ring.clock.ms = CLOSED

        async def said() -> bool:
            its = await final(ring.agents[name])
            return its.said(Kind.DIGEST, name) is not None

        await eventually(said)
        await ring.stop(name)
        await ring.start(name)
        await certified(ring)


async def test_an_older_file_that_is_put_back_fetches_the_rows_again(tmp_path: Path) -> None:
    async with ring_of(tmp_path) as ring:
        await with_cup(ring)
        await writes_alone(ring, "c", scores(p=3))
        await ring.start("c")
        ring.clock.ms = CLOSED
        told = await certified(ring)
        await ring.stop("c")
        put_back(ring, "c")
        shutil.rmtree(tmp_path / "c" / "finals", ignore_errors=True)
        c = await ring.start("c", put_back=True)
        assert await certified(ring) == told
        await ring.idle()
        assert c.certifier.counts.fetched == 1


async def test_a_name_erased_while_rows_are_fetched_is_not_kept(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The purge of the name has passed by before the rows are there."""
    write_list, written, purged = list_folder.write_list, threading.Event(), Gate()
    async with ring_of(tmp_path) as ring:
        await with_cup(ring)
        await writes_alone(ring, "c", scores(p=3, q=2))
        await ring.start("c")
        ring.clock.ms = CLOSED
        await certified(ring)
        await ring.stop("c")
        put_back(ring, "c")
        shutil.rmtree(tmp_path / "c" / "finals", ignore_errors=True)

        def write_before_the_purge(*arguments):
            held = write_list(*arguments)
            written.set()
            purged.wait()
            return held

        monkeypatch.setattr(list_folder, "write_list", write_before_the_purge)
        try:
            c = await ring.start("c", put_back=True)
            await eventually(written.is_set)
            await c.do(Erase(b"q", bytes(16)))
            await eventually(lambda: c.collector.counts.confirmed, equals=1)
        finally:
            purged.set()

        async def nameless(agent: Agent) -> bool:
            return [row.member for row in await rows(agent)] == [b"p", None]

        await ring.all(nameless)


async def test_a_window_is_collected_only_when_all_have_certified_it(tmp_path: Path) -> None:
    async with ring_of(tmp_path) as ring:
        await overridden(ring)
        a = ring.agents["a"]
        ring.clock.ms = NOON + 5 * DAY
        await ring.idle()
        assert a.certifier.status().pending == 0
        assert not a.queue.state.marks.collects(space_of(a))
        await ring.start("c")
        await certified(ring, version=1)
        ring.clock.ms += 2 * DAY  # in which what c brought could be listed
        for agent in ring.agents.values():
            space = space_of(agent)

            async def gone(agent: Agent = agent, space: bytes = space) -> bool:
                found = await agent.async_store.read(lambda its: its.spaces())
                marks = await agent.async_store.read(lambda its: its.slots_of(MARKS_SPACE, space))
                kinds = {slot[0] for slot, _ in marks}
                return space not in found and kinds == {Kind.OVERRIDE, Kind.CERTIFICATE}

            await eventually(gone)
        await same_state(ring)
        await certified(ring, version=1)


async def test_a_window_without_certify_is_collected_without_a_final(tmp_path: Path) -> None:
    async with ring_of(tmp_path) as ring:
        day = WindowSpec("day", keep="2d", certify=False)
        board = Definition(rule="best", windows=(WindowSpec("all"), day))
        await ring.agents["a"].do(Define("cup", check(board)))
        await ring.all(lambda agent: agent.queue.state.catalog.find("cup"))
        await ring.agents["a"].do(scores(p=1))
        space = space_of(ring.agents["a"])
        ring.clock.ms = NOON + 5 * DAY
        await ring.all(lambda agent: lacks(agent, DAY_ID))

        async def gone(agent: Agent) -> bool:
            return space not in await agent.async_store.read(lambda its: its.spaces())

        await ring.all(gone)
        assert (await final(ring.agents["b"])).in_force is None


async def test_marks_of_a_final_are_dropped_by_nobody_before(tmp_path: Path) -> None:
    async with ring_of(tmp_path, ("a",)) as ring:
        await with_cup(ring)
        a = ring.agents["a"]
        await a.do(scores(p=1))
        ring.clock.ms = CLOSED
        await certified(ring)
        space = space_of(a)
        said = await a.async_store.read(lambda found: found.slots_of(MARKS_SPACE, space))
        keys = tuple((MARKS_SPACE, space, slot) for slot, _ in said)
        await a.do(DeleteCells(keys))
        assert await a.async_store.read(lambda found: found.slots_of(MARKS_SPACE, space)) == said
