"""The projection's work follows what has changed, not the number of boards."""

from __future__ import annotations

from unittest.mock import AsyncMock

import pytest

from agent.boards.windows.spec import WindowSpec
from agent.projection.backfill import Backfill
from agent.projection.conditional_writer import ConditionalWriter
from agent.ranks.keys import Keys
from agent.repair.redis_scrubber import RedisScrubber
from agent.replica.moderation import Erase, LiftBan, SetBan
from agent.retention.purge import CellSearch
from agent.store.snapshot import SqliteSnapshot
from tests.integration.fixtures.projection_rig import Rig, rig
from tests.waiting import eventually

WINDOWS = (WindowSpec("all"), WindowSpec("day"), WindowSpec("last:24h"))
BOARDS = [f"level-{number}" for number in range(12)]


def fill(agent: Rig) -> None:
    for board in BOARDS:
        agent.define(board, rule="sum", windows=WINDOWS)
        agent.add(board, {"ann": 1})
    agent.add("level-3", {"cheat": 2})


async def settled(agent: Rig) -> None:
    for board in BOARDS:
        for window in WINDOWS:
            await agent.projected(board, window.name)
    windows = agent.projector.windows
    await eventually(lambda: not windows.outdated and not windows.rebuild_queue.fillings())


@pytest.fixture
def written(monkeypatch) -> set[str]:
    """The boards whose sets or metas were written."""
    boards, write = set(), ConditionalWriter.write

    async def recording(self, change, *arguments, **options):
        boards.update(key.split(":")[2] for key in change._sets)
        await write(self, change, *arguments, **options)

    monkeypatch.setattr(ConditionalWriter, "write", recording)
    return boards


async def test_moderation_writes_only_to_boards_with_the_member(agent: Rig, written) -> None:
    fill(agent)
    async with agent.projecting():
        await settled(agent)
        for act, scores in (agent.ban, {}), (agent.lift, {"cheat": 2}), (agent.erase, {}):
            for name, boards in ("unknown", set()), ("cheat", {"level-3"}):
                written.clear()
                act(name)
                await settled(agent)
                assert written == boards
            for window in WINDOWS:
                assert await agent.scores("level-3", window.name) == {"ann": 1, **scores}


@pytest.mark.parametrize("scope", ["", "level-3"])
@pytest.mark.parametrize("count", [2, 300])
async def test_batches_of_bans_and_lifts_are_applied(agent: Rig, scope, count) -> None:
    fill(agent)
    scores = {f"bot-{number}": 5 for number in range(count)}
    agent.add("level-3", scores)
    bans = [SetBan(name.encode(), scope, None, "", "admin") for name in scores]
    lifts = [LiftBan(name.encode(), scope, "", "admin") for name in scores]
    async with agent.projecting():
        await settled(agent)
        for operations, bots in (bans, {}), (lifts, scores):
            agent.run(*operations)
            await settled(agent)
            for window in WINDOWS:
                assert await agent.scores("level-3", window.name) == {"ann": 1, "cheat": 2, **bots}


async def test_erasure_finds_a_name_that_only_redis_has(server, tmp_path) -> None:
    key = Keys().board("level-5", "all")
    async with rig(tmp_path / "eu", server.url) as agent:
        fill(agent)
        async with agent.projecting():
            await settled(agent)
        await agent.redis.zadd(key, {"cheat": 1})
        agent.erase("cheat")
        async with agent.projecting():
            await settled(agent)
            assert await agent.redis.zscore(key, "cheat") is None
            assert await agent.scores("level-3") == {"ann": 1}


async def test_purge_reads_only_windows_with_the_member(agent: Rig, monkeypatch) -> None:
    fill(agent)
    agent.run(Erase(b"cheat", b"k" * 16))
    spaces, stored_after = set(), SqliteSnapshot.stored_after

    def recording(self, space, *arguments):
        spaces.add(space)
        return stored_after(self, space, *arguments)

    monkeypatch.setattr(SqliteSnapshot, "stored_after", recording)
    search, cells = CellSearch(agent.committer.state.erased, [b"cheat"]), []
    with agent.snapshot() as snapshot:
        while not search.done:
            cells += search.step(snapshot).cells
    assert len(cells) == len(WINDOWS)
    assert {space for space in spaces if b"level" in space} == {key[0] for key in cells}


@pytest.mark.parametrize(("windows", "compared"), [(30, 30), (1_000, 180), (10_000, 180)])
async def test_redis_scrubber_compares_a_bounded_number_of_windows_per_minute(
    agent: Rig, monkeypatch, windows, compared
) -> None:
    scrubber = RedisScrubber(
        agent.async_store, agent.client, agent.projector, agent.now_ms, round_s=60, scan_s=3_600
    )
    monkeypatch.setattr(scrubber, "_windows", lambda: [("level", "all")] * windows)
    scrubber._begin_round(0.0)
    assert sum(due_s < 60 for due_s, _ in scrubber._round) == compared


async def test_ban_reaches_a_member_of_a_stale_set(agent: Rig, monkeypatch) -> None:
    """After a takeover, the served set may have members of which this agent has no cells."""
    key = Keys().board("level-5", "all")
    fill(agent)
    async with agent.projecting():
        await settled(agent)
        monkeypatch.setattr(Backfill, "fill", AsyncMock(return_value=False))
        agent.projector.rebuild(["level-5"])
        await eventually(lambda: agent.projector.status().boards_rebuilding, equals=("level-5",))
        for scope in "level-5", "":
            await agent.redis.zadd(key, {"cheat": 1})
            agent.ban("cheat", scope)
            await agent.projected("level-5")
            assert await agent.redis.zscore(key, "cheat") is None
