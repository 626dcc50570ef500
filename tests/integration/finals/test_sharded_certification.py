"""Shard 0 certifies the members of all shards, whatever happens while it makes the list."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager
from itertools import product

import pytest
from msgspec.structs import replace

from agent.boards.due_marks import REMOVED_KEEP_MS
from agent.boards.windows.spec import WindowSpec
from agent.finals.certifier import Certifier
from agent.finals.making import ListMaker
from agent.finals.own_part import OwnPart
from agent.replica.board_changes import Define
from agent.replica.moderation import Erase
from agent.service.erasures import count_cells
from agent.shards import shard_of
from tests.integration.fixtures.finals_rig import CLOSED, CUP, certified, final, rows, scores, shown
from tests.integration.fixtures.sharded_ring_rig import play, sharded_rings
from tests.waiting import eventually

pytestmark = pytest.mark.virtual_time(delay_seed=1)

SCORES = {"ann": 50, "bob": 40, "cy": 30, "dee": 20, "eve": 10, "flo": 5}
STANDINGS = [(rank, *row) for rank, row in enumerate(SCORES.items(), 1)]


def member_of(shard):
    return next(name for name in SCORES if shard_of(name.encode(), 2) == shard)


@asynccontextmanager
async def played(folder):
    """Two regions with two shards, and scores in each of the four."""
    async with sharded_rings(folder, ("a", "b"), 2) as rings:
        await play(rings, "a", **SCORES | {member_of(0): 1, member_of(1): 1})
        await play(rings, "b", **{name: SCORES[name] for name in (member_of(0), member_of(1))})
        yield rings


@pytest.fixture
async def rings(tmp_path):
    async with played(tmp_path) as rings:
        yield rings


async def test_certification_waits_for_a_stopped_shard(rings):
    await rings[1].stop("b")
    rings[0].clock.ms = CLOSED
    await rings[0].advance(5)
    for agent in rings[0].agents.values():
        assert (await final(agent)).in_force is None
    await rings[1].start("b")
    await certified(rings[0])
    assert shown(await rows(rings[0].agents["b"])) == STANDINGS


@pytest.mark.parametrize("shard", [0, 1])
async def test_list_that_no_longer_has_the_agreed_digest_is_discarded(tmp_path, monkeypatch, shard):
    """Both regions agree on a digest. Only b makes its list before a member is erased."""
    erased = member_of(shard)
    make, is_held, is_erased = ListMaker.make, asyncio.Event(), asyncio.Event()
    made = {"a": [], "b": []}

    async def make_around_the_erasure(maker, copy):
        if copy.state.agent == "a":
            is_held.set()
            await is_erased.wait()
        made[copy.state.agent].append(result := await make(maker, copy))
        return result

    monkeypatch.setattr(ListMaker, "make", make_around_the_erasure)
    async with played(tmp_path) as rings:
        a = rings[0].agents["a"]
        rings[0].clock.ms = CLOSED
        await eventually(lambda: is_held.is_set() and made["b"])
        await a.do(Erase(erased.encode(), bytes(16)))
        await rings[0].idle()
        is_erased.set()
        await eventually(lambda: made["a"])
        assert made["a"][0] is None
        await certified(rings[0])
        remaining = [row for row in SCORES.items() if row[0] != erased]
        assert shown(await rows(a)) == [(rank, *row) for rank, row in enumerate(remaining, 1)]


async def test_shard_that_restarts_between_two_pages_loses_no_member(rings, monkeypatch):
    page, is_reading, has_restarted = OwnPart.page, asyncio.Event(), asyncio.Event()
    own_part = rings[0].agents["a"].services.own_part

    async def page_after_the_restart(part, sorting, number):
        if part is own_part and number == 1:
            is_reading.set()
            await has_restarted.wait()
        return await page(part, sorting, number)

    monkeypatch.setattr("agent.finals.own_part.PAGE_ROWS", 1)
    monkeypatch.setattr(OwnPart, "page", page_after_the_restart)
    rings[0].clock.ms = CLOSED
    await eventually(is_reading.is_set)
    await rings[1].stop("a")
    await rings[1].start("a")
    has_restarted.set()
    await certified(rings[0])
    assert shown(await rows(rings[0].agents["a"])) == STANDINGS


async def test_outdated_survey_lets_no_shard_delete_a_removed_window(tmp_path, monkeypatch):
    """Shard 1's last survey precedes both boards, so it names no held window."""
    reviews = {"held": "manual", "free": None}
    async with sharded_rings(tmp_path, ("a",), 2) as rings:
        first, other = (ring.agents["a"] for ring in rings)

        async def define(*windows):
            for board, review in reviews.items():
                await first.do(Define(board, replace(CUP, windows=windows, review=review)))
            await rings[0].advance(5)

        async def boards_with_scores():
            await rings[0].advance(10)
            return sorted(await count_cells(other.services, member_of(1).encode()))

        await other.services.certifier.survey_shards()
        with monkeypatch.context() as stalled:
            stalled.setattr(Certifier, "survey_shards", lambda _: asyncio.sleep(0))
            await define(WindowSpec("day"))
            for board, shard in product(reviews, (0, 1)):
                await rings[shard].agents["a"].do(scores(board, **{member_of(shard): 1}))
            rings[0].clock.ms = CLOSED
            await certified(rings[0], "held")
            await define(WindowSpec("week"))
            rings[0].clock.ms += 2 * REMOVED_KEEP_MS
            assert await boards_with_scores() == ["free", "held"]
        await eventually(boards_with_scores, equals=["held"])
