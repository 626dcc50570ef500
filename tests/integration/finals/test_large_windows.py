"""A large window is certified by processes, and delays neither small windows nor itself."""

from __future__ import annotations

import asyncio
import pkgutil
import time
from contextlib import asynccontextmanager, closing
from functools import partial
from itertools import count

import pytest
from msgspec.structs import replace

from agent.boards.windows.spec import WindowSpec
from agent.errors import StoreError
from agent.finals.making import ListMaker
from agent.finals.scans import Scans, portable
from agent.finals.sorted_pages import SortedPages, sort_members
from agent.replica.board_changes import Define
from agent.replica.exchange import ChunkLimits
from agent.replica.moderation import Erase
from agent.retention import cutoff
from agent.scheduling.job import Job
from agent.store.lists import folder as list_folder
from agent.workers.channel import Callback
from tests.integration.fixtures.finals_rig import (
    CLOSED,
    CUP,
    certified,
    final,
    rows,
    scores,
    shown,
    space_of,
    with_cup,
)
from tests.integration.fixtures.loops import running_loops
from tests.integration.fixtures.ring_rig import ring_of, same_state
from tests.virtual_time import Gate
from tests.waiting import eventually

pytestmark = pytest.mark.virtual_time

PLAYERS = 2_500
STANDINGS = [(PLAYERS - n, f"p{n}", n) for n in reversed(range(PLAYERS))]
KEY = bytes(16)


@asynccontextmanager
async def played(folder, names=("a",)):
    async with ring_of(folder, names, chunks=ChunkLimits()) as ring:
        await with_cup(ring)
        await ring.agents["a"].do(scores(**{f"p{n}": n for n in range(PLAYERS)}))
        await ring.agents["a"].do(Erase(b"nobody", KEY))
        await same_state(ring)
        await ring.idle()
        yield ring


async def test_a_process_reads_the_window_once_and_writes_the_list(tmp_path, monkeypatch):
    monkeypatch.setattr("agent.finals.scans.LARGE_ROWS", PLAYERS)
    monkeypatch.setattr(list_folder, "write_list", None)  # only another process has it
    async with played(tmp_path) as ring:
        ring.clock.ms = CLOSED
        await certified(ring)
        assert shown(await rows(ring.agents["a"])) == STANDINGS
        assert ring.agents["a"].services.own_part.scans == 1


async def test_a_process_sees_the_commits_that_were_not_flushed(tmp_path, monkeypatch):
    monkeypatch.setattr("agent.finals.scans.LARGE_ROWS", 1)
    monkeypatch.setattr("agent.store.async_store.AsyncStore.flush_when_quiet", never)
    async with ring_of(tmp_path, ("a",)) as ring:
        await with_cup(ring)
        a = ring.agents["a"]
        await a.do(scores(ann=1, bob=2))
        await a.async_store.flush()
        await a.do(scores(ann=3, cy=4))
        state, space = a.queue.state, space_of(a)
        assert await a.async_store.read(lambda view: view.unflushed_members(space)) == 2
        scan = partial(sort_members, state.catalog.window_of(space), portable(state), 2)
        with closing(SortedPages()) as pages, Job() as job:
            scans = Scans(a.async_store, a.async_store)
            read = await scans.run(space, 1, partial(scan, None, Callback(job, pages.add)), job)
            names = [[each[2] for each in await pages.next()] for _ in range(3)]
        assert names == [[b"cy", b"ann"], [b"bob"], []]
        assert read.members == 3
        assert read.lsn >= state.lsn


async def never(*_):
    await asyncio.Event().wait()


@pytest.mark.parametrize("stage", ["sorting", "writing"])
async def test_a_small_window_does_not_wait_for_a_large_one(tmp_path, monkeypatch, stage):
    has_begun, resumed = [], Gate()
    owner, name = {
        "sorting": ("agent.finals.own_part", "sort_members"),
        "writing": ("agent.finals.making", "write_merged"),
    }[stage]
    function = getattr(pkgutil.resolve_name(owner), name)

    def first_call_waits(*arguments):
        if not has_begun:
            has_begun.append(True)
            resumed.wait()
        return function(*arguments)

    monkeypatch.setattr(f"{owner}.{name}", first_call_waits)
    async with played(tmp_path) as ring:
        a = ring.agents["a"]
        await a.do(Define("tournament", replace(CUP, windows=(WindowSpec("day", grace="13h"),))))
        await a.do(scores("tournament", ann=1))
        try:
            ring.clock.ms = CLOSED
            await eventually(lambda: has_begun)
            began_s, ring.clock.ms = time.monotonic(), CLOSED + 2 * 3_600_000
            await certified(ring, "tournament")
            assert time.monotonic() - began_s < 15
            assert (await final(a)).in_force is None
            await ring.advance(2)
            (working,) = a.certifier.status().working
            assert working.board == "cup"
            assert working.progress.stage == stage
        finally:
            resumed.set()
        await certified(ring)
        assert shown(await rows(a)) == STANDINGS
        assert a.certifier.status().working == ()


@asynccontextmanager
async def erasing_every(seconds, ring):
    """Erase the lowest members, while the boards' clock follows the loop's."""
    began_s, erased = time.monotonic(), []

    async def erase():
        for tick in count(1):
            ring.clock.ms = CLOSED + round(1_000 * (time.monotonic() - began_s))
            if tick % seconds == 0:
                erased.append(b"p%d" % len(erased))
                await ring.agents["a"].do(Erase(erased[-1], KEY))
            await asyncio.sleep(1)

    async with running_loops({"erase": erase}):
        yield erased


@pytest.fixture
def long_copies(monkeypatch):
    """Each list takes 10 s, which is long after scaling the limits. Returns when each began."""
    monkeypatch.setattr(cutoff, "LONG_STEP_S", 0.5)
    monkeypatch.setattr(cutoff, "KEPT_S", 2.0)
    monkeypatch.setattr(cutoff, "GRID_MIN_S", 1)
    write, began = ListMaker._write, []

    async def write_slowly(*arguments):
        began.append(time.monotonic())
        await asyncio.sleep(10)
        return await write(*arguments)

    monkeypatch.setattr(ListMaker, "_write", write_slowly)
    return began


async def test_erasures_during_a_long_copy_do_not_repeat_it(tmp_path, long_copies):
    async with played(tmp_path, ("a", "b")) as ring:
        a = ring.agents["a"]
        async with erasing_every(4, ring) as erased:
            await certified_at_all(ring)
        assert len(long_copies) == 2
        assert len(erased) >= 2
        await ring.all(lambda agent: not agent.queue.state.erased.named)
        await certified(ring)
        kept = PLAYERS - len(erased)
        assert shown(await rows(a)) == STANDINGS[:kept] + [
            (rank, None, score) for rank, _, score in STANDINGS[kept:]
        ]


async def certified_at_all(ring):
    for agent in ring.agents.values():
        await eventually(partial(final_version, agent), equals=0, poll_s=0.5)


async def final_version(agent):
    certificate = (await final(agent)).in_force
    return certificate and certificate.version


async def test_a_copy_that_keeps_failing_releases_the_erasures(tmp_path, monkeypatch):
    async def fail_slowly(*_):
        await asyncio.sleep(1)
        raise StoreError("the disk is full")

    monkeypatch.setattr(ListMaker, "_write", fail_slowly)
    for name, value in {"LONG_STEP_S": 0.5, "GRID_MIN_S": 1, "ATTEMPTS_MAX": 2}.items():
        monkeypatch.setattr(cutoff, name, value)
    monkeypatch.setattr(cutoff, "KEPT_S", 3.0)
    async with played(tmp_path) as ring, erasing_every(3, ring) as erased:
        a = ring.agents["a"]
        await eventually(lambda: erased, poll_s=0.5)
        await ring.advance(2)
        assert a.queue.state.erased.find(erased[0]).name, "the erasure is postponed"
        await eventually(lambda: not a.queue.state.erased.find(erased[0]).name, poll_s=0.5)
        assert (await final(a)).in_force is None


async def test_an_erasure_does_not_scan_the_certified_window(tmp_path):
    async with played(tmp_path) as ring:
        a, ring.clock.ms = ring.agents["a"], CLOSED
        await certified(ring)
        await a.do(Erase(b"p7", KEY))
        await eventually(lambda: not a.queue.state.erased.named)
        await ring.advance(2)
        assert (PLAYERS - 7, None, 7) in shown(await rows(a))
        assert a.services.late_changes.scans == 0
