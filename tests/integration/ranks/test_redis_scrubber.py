"""The scrubber finds and repairs whatever differs in Redis within one round."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from agent.boards.windows.spec import WindowSpec
from agent.entry import Entry
from agent.projection.status import Phase
from agent.projection.window import EXPIRY_SLACK_MS
from agent.ranks.embedded import EmbeddedValkey
from agent.ranks.keys import Keys
from agent.repair import redis_compare
from agent.repair.comparer import Comparison
from agent.repair.redis_compare import WindowComparer
from agent.repair.redis_scrubber import RedisScrubber
from tests.integration.fixtures.projection_rig import Rig, rig, valkey
from tests.waiting import eventually

KEYS = Keys()

KEY = KEYS.board("points", "all")


@pytest.fixture
async def server(tmp_path: Path) -> AsyncIterator[EmbeddedValkey]:
    async with valkey(tmp_path / "valkey") as running:
        yield running


@asynccontextmanager
async def scrubbed(
    server: EmbeddedValkey, folder: Path, members: int = 2_500, clock: str = "manual"
) -> AsyncIterator[tuple[Rig, RedisScrubber, dict[str, int]]]:
    """An agent that projects a board, and its scrubber, which runs when the test says so."""
    async with rig(folder, server.url, clock=clock) as agent:
        scores = agent.fill(members)
        redis_scrubber = RedisScrubber(
            agent.async_store,
            agent.client,
            agent.projector,
            agent.now_ms,
            round_s=0.05,
            scan_s=3_600.0,
        )
        async with agent.projecting():
            await agent.serving(scores)
            yield agent, redis_scrubber, scores


async def round_of(agent: Rig, redis_scrubber: RedisScrubber) -> None:
    """One round over all windows, once the projector knows that their refills have ended."""
    await eventually(lambda: agent.projector.status().boards_rebuilding, equals=())
    for placed in agent.projector.followed_windows("points"):
        assert await redis_scrubber.compare(("points", placed.window.id)) is not None


async def test_nothing_is_told_where_nothing_differs(
    server: EmbeddedValkey, tmp_path: Path
) -> None:
    async with scrubbed(server, tmp_path / "eu") as (agent, redis_scrubber, _scores):
        await round_of(agent, redis_scrubber)
        assert redis_scrubber.counts.windows == 1
        assert (
            redis_compare.SAMPLE // 2
            <= redis_scrubber.counts.members
            <= redis_compare.TOP + redis_compare.SAMPLE
        )
        assert (redis_scrubber.counts.differences, list(redis_scrubber.report.recent)) == (0, [])


@pytest.mark.parametrize("what", ["top", "lost", "stranger", "many", "all lost but one"])
async def test_what_differs_is_found_in_one_round_and_mended(
    server: EmbeddedValkey, tmp_path: Path, what: str
) -> None:
    async with scrubbed(server, tmp_path / "eu") as (agent, redis_scrubber, scores):
        names = sorted(scores)
        match what:
            case "top":
                await agent.redis.zadd(KEY, {names[7]: 999_999})
            case "lost":
                await agent.redis.zrem(KEY, names[1_234])
            case "stranger":
                await agent.redis.zadd(KEY, {"nobody": 5})
            case "many":
                await agent.redis.zadd(KEY, dict.fromkeys(names[::3], 0))
            case _:
                await agent.redis.zremrangebyrank(KEY, 1, -1)
        await round_of(agent, redis_scrubber)
        assert redis_scrubber.counts.differences > 0
        assert redis_scrubber.report.recent
        assert redis_scrubber.counts.repaired + redis_scrubber.counts.refilled > 0
        await agent.serving(scores)
        before = redis_scrubber.counts.differences
        await round_of(agent, redis_scrubber)
        assert redis_scrubber.counts.differences == before


async def test_a_scan_goes_on_after_an_error(
    server: EmbeddedValkey, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    compare_all, begun = WindowComparer.compare_all, list[str]()

    async def fails_once(comparer: WindowComparer) -> Comparison:
        begun.append(comparer._board)
        if len(begun) == 2:
            raise TimeoutError
        return await compare_all(comparer)

    monkeypatch.setattr(WindowComparer, "compare_all", fails_once)
    async with scrubbed(server, tmp_path / "eu", 10) as (agent, redis_scrubber, _scores):
        agent.define("more", rule="sum")
        await agent.projected("more")
        monkeypatch.setattr(redis_scrubber, "_until_scan_s", lambda: 3_600.0 * bool(begun))

        async def scanned() -> bool:
            return redis_scrubber.counts.scans == 1

        async with asyncio.TaskGroup() as group:
            running = group.create_task(redis_scrubber.run())
            await eventually(scanned)
            running.cancel()
        first, failed, other, again = begun
        assert failed == again
        assert {first, failed, other} == {"points", "more", "counters"}


async def test_a_single_score_far_down_is_found_by_the_daily_scan(
    server: EmbeddedValkey, tmp_path: Path
) -> None:
    async with scrubbed(server, tmp_path / "eu", 5_000) as (agent, redis_scrubber, scores):
        name = sorted(scores, key=lambda name: scores[name])[2_000]
        await agent.redis.zadd(KEY, {name: scores[name] - 1})
        await redis_scrubber.scan()
        assert (redis_scrubber.counts.scans, redis_scrubber.counts.differences) == (1, 1)
        assert redis_scrubber.counts.repaired == 1
        await agent.serving(scores)


async def test_banned_members_and_results_taken_back_are_no_difference(
    server: EmbeddedValkey, tmp_path: Path
) -> None:
    async with scrubbed(server, tmp_path / "eu", 50) as (agent, redis_scrubber, scores):
        banned = sorted(scores)[3]
        agent.ban(banned)
        agent.define(
            "kept", rule="sum", results="keep", windows=(WindowSpec("day"),), ties="member"
        )
        at = agent.at_ms
        agent.write("kept", [Entry("m", add=1, key="k", at=at), Entry("n", add=2, key="k", at=at)])
        await agent.projected("kept", "day")
        await agent.serving({name: its for name, its in scores.items() if name != banned})
        for board in ("points", "kept"):
            for placed in agent.projector.followed_windows(board):
                found = await redis_scrubber.compare((board, placed.window.id))
                assert found is not None
                assert found.count == 0
        assert redis_scrubber.counts.differences == 0


async def test_a_key_without_its_end_gets_it_back(server: EmbeddedValkey, tmp_path: Path) -> None:
    async with scrubbed(server, tmp_path / "eu", 10, "system") as (agent, redis_scrubber, _):
        agent.define("days", rule="sum", windows=(WindowSpec("day", keep="2d"),))
        agent.add("days", {"m": 1})
        await agent.projected("days", "day")
        # Just after midnight, yesterday's is followed as well.
        window = max(placed.window.id for placed in agent.projector.followed_windows("days"))
        for key in (KEYS.board("days", window), KEYS.meta("days", window)):
            ends = await agent.expiry_ms(key)
            assert ends > 0
            await agent.redis.persist(key)
            before = redis_scrubber.counts.keys
            await redis_scrubber.compare(("days", window))
            assert redis_scrubber.counts.keys == before + 1
            again = await agent.expiry_ms(key)
            assert abs(again - ends) <= EXPIRY_SLACK_MS


async def test_a_key_that_should_not_end_does_not(server: EmbeddedValkey, tmp_path: Path) -> None:
    async with scrubbed(server, tmp_path / "eu", 10, "system") as (agent, redis_scrubber, scores):
        await agent.redis.expire(KEY, 600)
        await agent.redis.expire(KEYS.meta("points", "all"), 600)
        await round_of(agent, redis_scrubber)
        assert (redis_scrubber.counts.differences, redis_scrubber.counts.keys) == (2, 1)
        assert await agent.redis.ttl(KEY) == await agent.redis.ttl(KEYS.meta("points", "all")) == -1
        await agent.serving(scores)


@pytest.mark.parametrize("name", ["b", "order", "generation", "epoch_ms", "tenure", "as_of"])
async def test_a_changed_meta_is_found_and_written_anew(
    server: EmbeddedValkey, tmp_path: Path, name: str
) -> None:
    async with scrubbed(server, tmp_path / "eu", 10) as (agent, redis_scrubber, scores):
        before = await agent.client.hashes([KEYS.meta("points", "all")])
        await agent.redis.hset(KEYS.meta("points", "all"), name, "17")
        await round_of(agent, redis_scrubber)
        assert await agent.client.hashes([KEYS.meta("points", "all")]) == before
        assert (redis_scrubber.counts.differences, redis_scrubber.counts.keys) == (1, 1)
        await agent.serving(scores)


async def test_keys_of_computed_windows_are_looked_at_too(
    server: EmbeddedValkey, tmp_path: Path
) -> None:
    async with scrubbed(server, tmp_path / "eu", 10) as (agent, redis_scrubber, _):
        agent.define("last", rule="sum", windows=(WindowSpec("last:7d"),), ties="member")
        agent.add("last", {"m": 1})
        meta = KEYS.meta("last", "last:7d")

        async def computed() -> bool:
            window = agent.projector.windows and agent.projector.windows.find(("last", "last:7d"))
            return bool(
                window and not window.filling and not window.outdated and window.members == 1
            )

        await eventually(computed)
        await redis_scrubber.compare(("last", "last:7d"))
        assert redis_scrubber.counts.differences == 0

        async def mended() -> bool:
            await agent.redis.hset(meta, "b", "17")
            await redis_scrubber.compare(
                ("last", "last:7d")
            )  # nothing, where it is just computed again
            return redis_scrubber.counts.keys == 1

        await eventually(mended)
        assert await agent.redis.hget(meta, "b") == b"0"


async def test_keys_that_belong_nowhere_are_removed_within_a_round(
    server: EmbeddedValkey, tmp_path: Path
) -> None:
    async with scrubbed(server, tmp_path / "eu", 10) as (agent, redis_scrubber, scores):
        # The first search for leftovers has ended when what was there before it is gone.
        await eventually(lambda: _swept(agent))
        strange = [f"{KEY}:new:abc", KEYS.board("nothere", "all"), f"{KEY}:oldmeta"]
        for key in strange:
            await agent.redis.zadd(key, {"x": 1})

        async def gone() -> bool:
            return not await agent.redis.exists(*strange)

        async with asyncio.TaskGroup() as group:
            going = group.create_task(redis_scrubber.run())
            await eventually(gone)
            going.cancel()
        assert agent.projector.status().counts.leftovers >= 3
        await agent.serving(scores)


async def _swept(agent: Rig) -> bool:
    follower = agent.projector._follower
    return follower is not None and follower.backfill._swept


async def test_it_rests_while_redis_is_filled_or_another_agent_projects(
    server: EmbeddedValkey, tmp_path: Path
) -> None:
    async with scrubbed(server, tmp_path / "eu", 10) as (agent, redis_scrubber, _):
        agent.projector._phase = Phase.WAITING
        assert await redis_scrubber.compare(("points", "all")) is None
        agent.projector._phase = Phase.FOLLOWING


async def test_rounds_go_on_by_themselves_while_members_are_written(
    server: EmbeddedValkey, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(redis_compare, "SAMPLE", 40)
    async with scrubbed(server, tmp_path / "eu", 100) as (agent, redis_scrubber, scores):
        async with asyncio.TaskGroup() as group:
            going = group.create_task(redis_scrubber.run())
            number = 0

            async def three_rounds() -> bool:
                nonlocal number
                number += 1
                name = sorted(scores)[number % 100]
                scores[name] += 1
                agent.add("points", {name: 1})
                return redis_scrubber.counts.rounds >= 3

            await eventually(three_rounds, steady=True)
            going.cancel()
        assert redis_scrubber.counts.differences == 0
        assert redis_scrubber.report.round_ended_ms is not None
        await agent.serving(scores)


async def test_members_are_counted_only_once_most_are_flushed(server, tmp_path, monkeypatch):
    counts = []
    monkeypatch.setattr(redis_compare, "UNFLUSHED_MAX", 9)
    monkeypatch.setattr(redis_compare, "count_ranked", lambda *_: counts.append(10) or 10)
    async with scrubbed(server, tmp_path / "eu", 10) as (agent, redis_scrubber, _scores):
        await round_of(agent, redis_scrubber)
        assert (counts, redis_scrubber.counts.members) == ([], 10)
        await agent.async_store.flush()
        await round_of(agent, redis_scrubber)
        assert counts == [10]
