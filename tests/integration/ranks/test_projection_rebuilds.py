"""A rebuild reports its progress and how many members it wrote."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Mapping
from dataclasses import astuple
from itertools import pairwise
from pathlib import Path

import pytest

from agent.boards.windows.spec import WindowSpec
from agent.projection import backfill, background_scan
from agent.projection.conditional_writer import ConditionalWriter
from agent.projection.rebuild_requests import REBUILDS_MAX, Rebuilds, RebuildState
from agent.projection.status import Phase
from agent.ranks import scripts
from agent.ranks.client import RankClient
from agent.ranks.keys import Guard
from agent.ranks.scripts import Change
from agent.store.async_store import AsyncStore
from tests.integration.fixtures.projection_rig import Rig, rig, valkey
from tests.waiting import eventually

MEMBERS = 5_000
WINDOWS = (WindowSpec("all"), WindowSpec("day"), WindowSpec("week"))


@pytest.fixture
async def agent(tmp_path: Path) -> AsyncIterator[Rig]:
    async with valkey(tmp_path / "redis") as server, rig(tmp_path / "eu", server.url) as made:
        yield made


def look(agent: Rig, id_: str | None) -> RebuildState:
    assert id_ is not None
    found = agent.projector.rebuild_requests.rebuilds.progress(id_, agent.projector.windows)
    assert found is not None
    return found


async def ended(agent: Rig, id_: str | None) -> RebuildState:
    """Wait for a rebuild's end; returns what it has done."""

    async def check() -> bool:
        return look(agent, id_).ended

    await eventually(check)
    return look(agent, id_)


async def test_each_rebuild_counts_what_it_wrote_also_where_they_overlap(
    agent: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    agent.define("points", rule="sum", ties="shared", windows=WINDOWS)
    agent.define("kills", rule="sum")
    agent.add("points", {f"p{number:04}": number for number in range(MEMBERS)})
    agent.add("kills", {"a": 1, "b": 2})
    ids: dict[str, str | None] = {}
    seen: list[RebuildState] = []
    told: list[tuple[int, int | None]] = []
    write = ConditionalWriter.write

    async def watched(link: ConditionalWriter, *args: object, **options: object) -> None:
        await write(link, *args, **options)  # type: ignore[arg-type]
        if "first" not in ids:
            return
        seen.append(look(agent, ids["first"]))
        status = agent.projector.status()
        told.append((status.refill_done, status.refill_total))
        if "again" not in ids and 0 < seen[-1].windows < len(WINDOWS):
            ids["again"] = agent.projector.rebuild(["points"])
            ids["small"] = agent.projector.rebuild(["kills"])

    async with agent.projecting():
        await agent.projected("points")
        await agent.projected("kills")
        monkeypatch.setattr(ConditionalWriter, "write", watched)
        ids["first"] = agent.projector.rebuild(["points"])
        assert astuple(look(agent, ids["first"])) == (ids["first"], False, 0, 0, 0, None)
        whole = (True, len(WINDOWS), MEMBERS * 3, MEMBERS * 3, MEMBERS * 3)
        assert astuple(await ended(agent, ids["first"])) == (ids["first"], *whole)
        assert astuple(await ended(agent, ids["again"])) == (ids["again"], *whole)
        assert astuple(await ended(agent, ids["small"])) == (ids["small"], True, 1, 2, 2, 2)
    totals = [its.total for its in seen if its.total is not None and not its.ended]
    assert set(totals) == {MEMBERS * 3}
    assert len(totals) > 10
    assert all(before.done <= after.done for before, after in pairwise(seen))
    assert MEMBERS * 3 in {total for _, total in told}
    assert None in {total for _, total in told}  # until they were counted


async def test_a_rebuild_waits_for_computed_windows_and_survives_a_lost_redis(agent: Rig) -> None:
    agent.define("points", rule="sum", windows=(WindowSpec("all"), WindowSpec("last:3d")))
    agent.add("points", {"a": 1, "b": 2})
    async with agent.projecting():
        await agent.projected("points", "last:3d")
        done = await ended(agent, agent.projector.rebuild(["points"]))
        assert (done.windows, done.members) == (2, 4)
        id_ = agent.projector.rebuild()
        await agent.redis.flushall()
        assert (await ended(agent, id_)).members >= 2
        await agent.serving({"a": 1, "b": 2})


async def test_the_replaced_set_of_a_large_board_is_freed_in_the_background(agent: Rig) -> None:
    """Within the swap it would hold up all readers: 33 ms for 100,000 members."""
    agent.define("points", rule="sum")
    agent.add("points", {f"p{number:04}": number for number in range(MEMBERS)})
    async with agent.projecting():
        await agent.projected("points")
        await agent.redis.config_set("lazyfree-lazy-server-del", "no")  # an operator's Redis, say
        await agent.redis.config_resetstat()
        await ended(agent, agent.projector.rebuild(["points"]))

        async def freed() -> bool:
            return bool((await agent.redis.info("memory"))["lazyfreed_objects"])

        await eventually(freed)


async def test_of_old_rebuilds_nothing_is_known(agent: Rig) -> None:
    assert agent.projector.rebuild() is None  # it does not fill Redis yet
    rebuilds = Rebuilds()
    first, *others = [rebuilds.add(["points"]) for _ in range(REBUILDS_MAX + 1)]
    assert rebuilds.progress(first, None) is None
    assert all(rebuilds.progress(id_, None) is not None for id_ in others)


async def test_many_windows_are_changed_in_small_steps(
    agent: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(scripts, "STEPS_MAX", 20)
    sizes, apply = list[int](), Change.apply

    async def counted(change: Change, client: RankClient, guards: Mapping[str, Guard]) -> bool:
        sizes.append(len(change._keys))
        return await apply(change, client, guards)

    monkeypatch.setattr(Change, "apply", counted)
    for number in range(30):
        agent.define(f"b{number}", rule="sum")
        agent.add(f"b{number}", {"ann": number + 1})
    async with agent.projecting():
        for number in range(30):
            await agent.serving({"ann": number + 1}, f"b{number}")
        await ended(agent, agent.projector.rebuild())
    assert max(sizes) < 40


async def test_new_boards_in_every_slice_do_not_starve_a_rebuild(agent, monkeypatch):
    boards, fill = [], backfill.Backfill.fill

    async def with_a_new_board(self):
        if len(boards) < 20 and self._writer.watermark.is_rebuilding:
            boards.append(f"b{len(boards)}")
            agent.define(boards[-1], rule="sum")
            agent.add(boards[-1], {"ann": 1})
        return await fill(self)

    monkeypatch.setattr(backfill.Backfill, "fill", with_a_new_board)
    scores = agent.fill(10)
    async with agent.projecting():
        await agent.serving(scores)
    assert 0 < len(boards) < 5


async def test_windows_that_are_computed_without_end_hold_up_no_rebuild(
    agent: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(background_scan, "STEP_COST", 50)  # a computation takes several slices
    scores, form = agent.fill(2_000), {f"m{n}": 1 for n in range(2_000)}
    agent.define("form", rule="sum", windows=(WindowSpec("last:3d"),))
    agent.add("form", form)
    over = asyncio.Event()

    async def write() -> None:
        """So each computation is outdated when it ends."""
        while not over.is_set():
            agent.add("form", {"m1": 1})
            await asyncio.sleep(0)

    async with agent.projecting(), asyncio.TaskGroup() as tasks:
        await agent.serving(scores)
        await agent.serving(form, board="form")
        tasks.create_task(write())
        try:
            await ended(agent, agent.projector.rebuild(["points"]))
        finally:
            over.set()


async def test_small_windows_share_the_reads_and_writes_of_a_rebuild(agent, monkeypatch):
    boards = [f"b{number}" for number in range(100)]
    for number, board in enumerate(boards):
        agent.define(board, rule="sum", windows=WINDOWS)
        agent.add(board, {"ann": number + 1, "bo": 1_000})
    reads, read = [], AsyncStore.read

    def counted(async_store, function):
        reads.append(function)
        return read(async_store, function)

    monkeypatch.setattr(AsyncStore, "read", counted)
    async with agent.projecting():
        await agent.in_phase(Phase.FOLLOWING)
        assert len(reads) + agent.projector.status().counts.batches < len(boards)
        for number, board in enumerate(boards):
            assert await agent.scores(board, "week") == {"ann": number + 1, "bo": 1_000}
