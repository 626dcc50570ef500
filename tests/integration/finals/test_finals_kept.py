"""Finals stay complete while agents leave, files are imported, and links fail."""

from __future__ import annotations

import asyncio
import shutil
import threading
from pathlib import Path
from types import SimpleNamespace

import pytest

from agent.boards.finals.protocol import final_of
from agent.boards.rules.counting import BoardEntries
from agent.crdt.member_status import Status
from agent.crdt.slot import Kind
from agent.crdt.space import MARKS_SPACE, RING_SPACE
from agent.entry import Entry
from agent.finals import supply
from agent.finals.handover import Handover
from agent.finals.making import ListMaker
from agent.finals.peer_calls import FinalCalls
from agent.gossip.leaving import Leaving
from agent.replica.entries import Write
from agent.replica.exchange import ChunkLimits
from agent.replica.final_marks import OverrideFinal
from agent.replica.moderation import SetBan
from agent.replica.received import Import, Merge
from agent.replica.ring_changes import ChangeAgent
from agent.retention import expiry
from agent.retention.due import find_due, mark_operations
from agent.store import disk_reserve
from agent.store.backup import opened
from agent.store.committer import Committer
from agent.store.lock import DATABASE
from agent.store.snapshot import SqliteSnapshot
from tests.integration.fixtures.finals_rig import (
    CLOSED,
    certified,
    final,
    rows,
    scores,
    shown,
    space_of,
    with_cup,
)
from tests.integration.fixtures.gossip_rig import Agent
from tests.integration.fixtures.ring_rig import DAY, NOON, Ring, ring_of, same_state, spaces
from tests.virtual_time import Gate
from tests.waiting import eventually

pytestmark = pytest.mark.virtual_time

DAYS = 30  # with a final each: more than a new agent fetches before the old one could leave
CHUNKS = 6
PATIENCE_S = 60.0


async def complete(agent: Agent) -> int:
    """How many windows have a final whose rows are here."""

    def read(found: SqliteSnapshot) -> int:
        number = 0
        for space in found.marked([Kind.CERTIFICATE]):
            told = final_of(found.slots_of(MARKS_SPACE, space)).in_force
            number += told is not None and told.hash in agent.async_store.store.lists.of(space)
        return number

    return await agent.async_store.read(read)


async def leave(agent: Agent) -> None:
    """Have an agent leave its ring, and wait until it has."""
    leaving = Leaving(
        agent.peers,
        Handover(agent.peers, agent.services.supply._calls).lacking,
        agent.services.archiver.finish,
    )
    async with asyncio.TaskGroup() as tasks:
        run = tasks.create_task(leaving.run())
        await leaving.leave()

        def has_left() -> bool:
            leaving._follow_status(agent.queue.state)  # as after each commit
            return run.done()

        await eventually(has_left)


async def fill(agent: Agent, chunks: int) -> None:
    """Results of the day, for so many chunks of its final."""
    for chunk in range(chunks):
        entries = [Entry(f"m{chunk}-{n}", score=n, at=NOON) for n in range(1_000)]
        await agent.do(Write((BoardEntries("cup", entries, range(len(entries))),)))


async def test_an_agent_that_leaves_hands_its_finals_over(tmp_path: Path) -> None:
    async with ring_of(tmp_path, ("a",)) as ring:
        a = ring.agents["a"]
        for day in range(DAYS):
            ring.clock.ms = NOON + day * DAY
            await a.do(Write((BoardEntries("daily", [Entry("m", add=1)], range(1)),)))
        ring.clock.ms = NOON + DAYS * DAY

        async def all_certified(agent: Agent = a) -> bool:
            return await complete(agent) == DAYS

        await eventually(all_certified)
        b = await ring.start("b")  # a new machine takes over
        await eventually(lambda: b.queue.state.caught_up and len(a.queue.state.ring.active()) == 2)
        await leave(a)
        await ring.stop("a")
        assert await complete(b) == DAYS
        ring.clock.ms = NOON + 2 * DAYS * DAY

        async def collected() -> bool:
            return not [each for each in await spaces(b) if each.startswith("day")]

        await eventually(collected)


async def test_leaving_waits_for_a_peer_that_has_certified_but_lost_its_lists(
    tmp_path, monkeypatch
):
    fetch, may_fetch = FinalCalls.fetch, asyncio.Event()

    async def fetch_when_allowed(*arguments):
        return await fetch(*arguments) if may_fetch.is_set() else None

    async with ring_of(tmp_path, ("a", "b")) as ring:
        await with_cup(ring)
        a = ring.agents["a"]
        await a.do(scores(p=5, q=4))
        ring.clock.ms = CLOSED
        await certified(ring)
        await a.do(SetBan(b"p", "cup", None, "cheat", "op"))
        await a.do(OverrideFinal(space_of(a), 1, (), "without p", "op"))
        await certified(ring, version=1)
        await ring.stop("b")
        shutil.rmtree(tmp_path / "b" / "finals")
        monkeypatch.setattr(FinalCalls, "fetch", fetch_when_allowed)
        monkeypatch.setattr(supply, "EARLIER_RETRY_S", 0)
        b, handover = await ring.start("b"), Handover(a.peers, a.services.supply._calls)
        await same_state(ring)
        assert await handover.lacking() == {"b": 2}
        may_fetch.set()
        await eventually(handover.lacking, equals={})
        assert shown(await rows(b, version=0)) == [(1, "p", 5), (2, "q", 4)]


async def test_list_without_disk_space_delays_no_other_window(tmp_path, monkeypatch):
    async with ring_of(tmp_path, ("a",)) as ring:
        await with_cup(ring)
        a = ring.agents["a"]
        await fill(a, 1)
        await a.do(Write((BoardEntries("daily", [Entry("m", add=1, at=NOON)], range(1)),)))
        disk = SimpleNamespace(total=0, free=1_000)
        monkeypatch.setattr(disk_reserve, "shutil", SimpleNamespace(disk_usage=lambda _: disk))
        ring.clock.ms = CLOSED
        await certified(ring, "daily")
        await eventually(lambda: "disk space" in a.certifier.status().trouble)
        disk.free = 10**9
        await certified(ring)
        await eventually(lambda: a.certifier.status().trouble, equals="")


async def test_an_import_leaves_the_finals_of_the_ring(tmp_path: Path) -> None:
    async with ring_of(tmp_path, ("a", "b")) as ring:
        await with_cup(ring)
        a = ring.agents["a"]
        await a.do(scores(p=5))
        await same_state(ring)
        await ring.stop("b")
        ring.clock.ms = CLOSED
        await eventually(lambda: a.certifier.status().waiting.get("b"))
        await a.do(OverrideFinal(space_of(a), 1, ("b",), "b is down", "op"))

        async def has_rows(agent: Agent) -> bool:
            return bool(await rows(agent))

        await eventually(lambda: has_rows(a))
        await ring.stop("a")  # for good
        b = await ring.start("b")
        await b.do(ChangeAgent("a", Status.REMOVED))
        await eventually(lambda: has_rows(b))
        before = (await final(b)).in_force
        with opened(tmp_path / "a" / DATABASE) as (_, file):
            imported = [
                row
                for space in file.spaces()
                if space != RING_SPACE
                for row, _ in file.cells_after(space, b"", b"", 10_000)
            ]
        await b.do(Import(tuple(imported)))
        assert (await final(b)).in_force == before
        assert shown(await rows(b)) == [(1, "p", 5)]


async def test_rows_of_a_final_are_fetched_once_each_over_a_link_that_fails(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    fetch, arrived = FinalCalls.fetch, list[int]()
    failed = set[int]()
    apply, merged_rows = Merge.apply, list[int]()

    def recording(merge, batch):
        merged_rows.append(len(merge.received))
        return apply(merge, batch)

    async def failing(its: FinalCalls, space: bytes, hash_: bytes, number: int) -> bytes | None:
        if number not in failed:  # once each
            failed.add(number)
            return None
        arrived.append(number)
        return await fetch(its, space, hash_, number)

    monkeypatch.setattr(FinalCalls, "fetch", failing)
    monkeypatch.setattr(Merge, "apply", recording)
    async with ring_of(tmp_path, ("a",), chunks=ChunkLimits()) as ring:
        await with_cup(ring)
        await fill(ring.agents["a"], CHUNKS)
        ring.clock.ms = CLOSED
        await certified(ring)
        b = await ring.start("b")
        await eventually(lambda: b.queue.state.catalog.find("cup"))

        async def has_rows() -> bool:
            return bool(await rows(b))

        await eventually(has_rows)
    assert arrived == sorted(failed) == list(range(CHUNKS))
    assert max(merged_rows) >= 1_000, "the log was replicated in large chunks"


async def test_status_reports_rows_that_no_peer_provides(tmp_path, monkeypatch):
    fetch, is_back = FinalCalls.fetch, asyncio.Event()

    async def fetch_when_back(*arguments):
        return await fetch(*arguments) if is_back.is_set() else None

    monkeypatch.setattr(FinalCalls, "fetch", fetch_when_back)
    monkeypatch.setattr(supply, "MISSING_S", 0)
    async with ring_of(tmp_path, ("a",)) as ring:
        await with_cup(ring)
        await fill(ring.agents["a"], 1)
        ring.clock.ms = CLOSED
        await certified(ring)
        b = await ring.start("b")
        await eventually(lambda: "no reachable agent has the rows" in b.certifier.status().trouble)
        is_back.set()
        await eventually(lambda: b.certifier.status().trouble, equals="")
        assert await rows(b)


async def test_a_final_is_certified_while_members_are_banned(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A ban arrives during every copy, so starting over after a ban would never finish."""
    make, agreed, banned = ListMaker.make, asyncio.Barrier(2), []

    async def make_during_a_ban(copies, copy):
        await agreed.wait()  # an earlier ban makes the agents agree on a new digest first
        member = b"member-without-a-score-%d" % len(banned)
        banned.append(member)
        await a.do(SetBan(member, "cup", None, "cheat", "op"))
        await ring.all(lambda agent: agent.queue.state.bans.hides(member, "cup"))
        return await make(copies, copy)

    monkeypatch.setattr(ListMaker, "make", make_during_a_ban)
    async with ring_of(tmp_path, ("a", "b")) as ring:
        await with_cup(ring)
        a = ring.agents["a"]
        await a.do(scores(p=5))
        await same_state(ring)
        ring.clock.ms = CLOSED
        await certified(ring)
        assert len(banned) == 2
        assert len(a.async_store.store.lists.of(space_of(a))) == 1


@pytest.mark.parametrize("names", [("a",), ("a", "b")])
async def test_expiry_waits_for_a_revision_whose_commit_stalls(tmp_path, monkeypatch, names):
    run, stalled, resume, looks = Committer.run, threading.Event(), Gate(), []

    def stalling(committer, operations, now_ms):
        if any(isinstance(each, OverrideFinal) for each in operations):
            stalled.set()
            resume.wait(PATIENCE_S)
        return run(committer, operations, now_ms)

    def counted(snapshot, state, now_ms, *arguments, **options):
        result = find_due(snapshot, state, now_ms, *arguments, **options)
        looks.append((state.agent, now_ms))
        return result

    async with ring_of(tmp_path, names) as ring:
        await with_cup(ring)
        a = ring.agents["a"]
        await a.do(scores(p=5))
        ring.clock.ms = CLOSED
        await certified(ring)
        await acknowledged(ring)
        monkeypatch.setattr(Committer, "run", stalling)
        monkeypatch.setattr(expiry, "find_due", counted)
        revising = asyncio.create_task(a.do(OverrideFinal(space_of(a), 1, (), "again", "op")))
        try:
            await eventually(stalled.is_set)
            stalled_ms = a.peers.now_ms()
            ring.clock.ms = end_ms = CLOSED + 3 * DAY
            # The collector's own loop may already be waiting behind the stalled commit.
            looking = asyncio.create_task(a.collector._set_marks(a.queue.state))
            await eventually(lambda: {name for name, ms in looks if ms == end_ms} == {*names})
            assert a.peers.times().get("a", 0) <= stalled_ms
        finally:
            resume.set()
        await asyncio.gather(revising, looking)
        await certified(ring, version=1)
        assert shown(await rows(a)) == [(1, "p", 5)]


async def test_a_revision_of_a_collected_window_hides_no_final(tmp_path: Path) -> None:
    """Version 0.3 collects a window without waiting to hear of a revision."""
    async with ring_of(tmp_path, ("a", "b")) as ring:
        await with_cup(ring)
        a = ring.agents["a"]
        await a.do(scores(p=5))
        ring.clock.ms = CLOSED
        told = await certified(ring)
        space = space_of(a)
        await acknowledged(ring)
        await ring.stop("b")
        await a.do(OverrideFinal(space, 1, (), "late results", "op"))
        await ring.stop("a")
        ring.clock.ms = CLOSED + 3 * DAY
        b = await ring.start("b")
        state = b.queue.state
        due = await b.async_store.read(
            lambda its: find_due(its, state, ring.clock.ms, ring.clock.ms)
        )
        for operation in mark_operations(due.marks):
            await b.do(operation)
        await ring.start("a")
        await ring.all(lambda agent: agent.queue.state.marks.collects(space))
        c = await ring.start("c")
        await eventually(lambda: c.queue.state.catalog.find("cup"))

        async def has_rows() -> bool:
            return bool(await rows(c, version=told.version))

        await eventually(has_rows, PATIENCE_S)


async def acknowledged(ring: Ring) -> None:
    """Wait until each agent knows that all have closed the day of the cup, and read it."""

    def knows(agent: Agent) -> bool:
        (series,) = {
            counted.marks
            for counted in agent.queue.state.catalog.board("cup").counted
            if counted.series.keep_ms is not None
        }
        return len(agent.queue.state.marks.of(Kind.ACK, series)) == len(ring.agents)

    await ring.all(knows)
