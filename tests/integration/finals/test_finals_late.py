"""Changes after a certified final are listed as late, and never change its rows."""

from __future__ import annotations

from functools import partial
from pathlib import Path

import pytest

from agent.crdt.slot import Kind
from agent.errors import StoreError
from agent.finals.late import LateChanges
from agent.finals.peer_calls import FinalCalls
from agent.replica.board_changes import Reset
from agent.replica.final_marks import OverrideFinal
from agent.replica.moderation import LiftBan, SetBan
from agent.retention.due import find_due
from agent.store.lists.list_file import StoredList
from agent.store.lists.marks import possibly_late
from tests.integration.fixtures.finals_rig import (
    CLOSED,
    certified,
    edit_lists,
    late_rows,
    overridden,
    rows,
    scores,
    shown,
    space_of,
    with_cup,
)
from tests.integration.fixtures.gossip_rig import Agent
from tests.integration.fixtures.ring_rig import DAY, DAY_ID, NAMES, NOON, ring_of, same_state
from tests.waiting import eventually

pytestmark = pytest.mark.virtual_time


async def test_a_region_that_comes_back_adopts_and_its_results_are_late(tmp_path: Path) -> None:
    async with ring_of(tmp_path) as ring:
        told = await overridden(ring)
        await ring.start("c")
        assert await certified(ring, version=1) == told
        await same_state(ring)

        def late(agent: Agent) -> bool:
            return late_rows(agent) == [(b"p", None, 5)]

        await ring.all(late)
        assert ring.agents["c"].certifier.counts.fetched == 1
        await ring.agents["a"].do(SetBan(b"p", "cup", None, "cheat", "op"))

        def nobody(agent: Agent) -> bool:
            return not late_rows(agent)

        await ring.all(nobody)  # as after a restart


@pytest.mark.parametrize("board", ["cup", ""])
async def test_a_ban_that_is_lifted_later_is_listed_by_itself(tmp_path: Path, board: str) -> None:
    async with ring_of(tmp_path) as ring:
        await with_cup(ring)
        a = ring.agents["a"]
        await a.do(scores(p=5, q=4))
        for name in (b"p", b"x"):  # the second one has no entry
            await a.do(SetBan(name, board, None, "cheat", "op"))
        await same_state(ring)
        ring.clock.ms = CLOSED
        told = await certified(ring)
        assert shown(await rows(a)) == [(1, "q", 4)]
        await a.do(LiftBan(b"x", board, "", "op"))
        await a.async_store.flush()
        assert a.services.late_changes.scans == 0
        held = [StoredList(space_of(a), told.hash, told.members)]
        assert not await a.async_store.read(partial(possibly_late, lists=held))
        await a.do(LiftBan(b"p", board, "it was its brother", "op"))

        def late(agent: Agent) -> bool:
            return late_rows(agent) == [(b"p", None, 5)]

        await ring.all(late)
        assert await certified(ring) == told
        await ring.stop("b")
        await ring.start("b")
        await eventually(lambda: late(ring.agents["b"]))


async def test_what_came_late_is_listed_also_after_a_failure(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    compare = LateChanges._compare
    failures = [StoreError("the disk is full")]

    async def fails_at_first(*arguments) -> None:
        if failures:
            raise failures.pop()
        await compare(*arguments)

    async with ring_of(tmp_path, ("a",)) as ring:
        await with_cup(ring)
        a = ring.agents["a"]
        await a.do(scores(p=5, q=4))
        await a.do(SetBan(b"p", "cup", None, "cheat", "op"))
        ring.clock.ms = CLOSED
        await certified(ring)
        monkeypatch.setattr(LateChanges, "_compare", fails_at_first)
        await a.do(LiftBan(b"p", "cup", "", "op"))
        await eventually(lambda: late_rows(a))
        assert not failures


async def test_rows_that_cannot_be_read_are_fetched_again(tmp_path: Path) -> None:
    async with ring_of(tmp_path) as ring:
        await with_cup(ring)
        a = ring.agents["a"]
        await a.do(scores(p=5, q=4))
        ring.clock.ms = CLOSED
        await certified(ring)
        for name in "ab":  # so only c has them
            assert edit_lists(ring.folder / name, "UPDATE chunks SET body = x'00'") == 1
        await a.do(SetBan(b"p", "cup", None, "cheat", "op"))
        await a.do(LiftBan(b"p", "cup", "", "op"))
        await eventually(lambda: a.certifier.counts.fetched)
        assert await rows(a) == await rows(ring.agents["c"]) != []


async def test_rows_are_fetched_again_also_of_a_board_that_was_reset(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    fetch = FinalCalls.fetch
    failed: list[bytes] = []

    async def fails_at_first(calls: FinalCalls, space: bytes, *rest) -> bytes | None:
        if len(failed) < 2:
            failed.append(space)
            return None
        return await fetch(calls, space, *rest)

    async with ring_of(tmp_path) as ring:
        told = await overridden(ring)
        space = space_of(ring.agents["a"])
        await ring.agents["a"].do(Reset("cup", None))
        monkeypatch.setattr(FinalCalls, "fetch", fails_at_first)
        c = await ring.start("c")

        await eventually(lambda: [*c.async_store.store.lists.of(space)], equals=[told.hash])
        assert failed == [space, space]


async def test_a_revision_takes_in_what_came_late_and_keeps_the_old_one(tmp_path: Path) -> None:
    async with ring_of(tmp_path) as ring:
        old = await overridden(ring)
        await ring.start("c")
        await certified(ring, version=1)
        b = ring.agents["b"]
        await b.do(OverrideFinal(space_of(b), 2, (), "with c", "op"))
        told = await certified(ring, version=2)
        assert told.agents == NAMES
        assert told.hash != old.hash
        for agent in ring.agents.values():
            assert shown(await rows(agent)) == [(1, "p", 5), (2, "q", 4)]
            assert shown(await rows(agent, version=1)) == [(1, "q", 4)]


async def test_late_results_are_kept_for_a_list_and_a_revision(tmp_path: Path) -> None:
    async with ring_of(tmp_path) as ring:
        await overridden(ring)
        a, ring.clock.ms = ring.agents["a"], NOON + 5 * DAY
        await ring.start("c")
        await certified(ring, version=1)

        async def collects(now_ms: int) -> bool:
            state = a.queue.state
            due = await a.async_store.read(lambda its: find_due(its, state, now_ms, now_ms))
            marks = [its for its in due.marks if its.kind == Kind.COLLECTED]
            return any(its.window.id >= DAY_ID for its in marks)

        keeps_ms = ring.clock.ms + 2 * DAY
        await eventually(lambda: collects(keeps_ms))
        assert not await collects(keeps_ms - 1)
        await ring.stop("b")
        await a.do(OverrideFinal(space_of(a), 2, (), "with c", "op"))
        assert not await collects(keeps_ms)
        await ring.start("b")
        await certified(ring, version=2)
        assert shown(await rows(a)) == [(1, "p", 5), (2, "q", 4)]
