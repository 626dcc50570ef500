"""An agent that takes over the projection continues without a gap."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from agent.projection.backfill import Backfill
from agent.projection.status import Phase
from agent.ranks.client import RankClient
from agent.ranks.embedded import EmbeddedValkey
from agent.ranks.keys import Keys
from tests.integration.fixtures.projection_rig import Reader, dying, rig
from tests.waiting import eventually

KEYS = Keys()

BOARD = KEYS.board("points", "all")
META = KEYS.meta("points", "all")


class Gate:
    """Holds all fillings up until it is opened: a take-over that takes its time."""

    def __init__(self, patch: pytest.MonkeyPatch) -> None:
        self.open = False
        self.held = 0
        fill_on = Backfill.fill

        async def gated(one: Backfill) -> bool:
            if self.open:
                return await fill_on(one)
            self.held += bool(one.windows.rebuild_queue.fillings())
            return False

        patch.setattr(Backfill, "fill", gated)


@pytest.mark.parametrize("before", ["another log", "a shorter log"])
async def test_what_was_projected_is_served_until_it_is_filled_anew(
    server: EmbeddedValkey, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, before: str
) -> None:
    async with rig(tmp_path / "eu", server.url) as agent:
        scores = agent.fill(500)
        async with agent.projecting():
            await agent.projected("points")
        missed = agent.committer.state.lsn + 1
        agent.add("points", {"missed": 5})  # below the head of the log that takes over
    shorter = before == "a shorter log"
    async with rig(tmp_path / "eu", server.url, new_log=not shorter) as agent:
        if shorter:
            await agent.redis.hset(KEYS.watermark, "lsn", "1000000")
        await agent.redis.zadd(BOARD, {"nobody": 1})
        found = await agent.watermark()
        gate = Gate(monkeypatch)
        reader = Reader(agent)
        async with agent.projecting(), asyncio.TaskGroup() as group:
            reading = group.create_task(reader.run())
            await eventually(lambda: _true(gate.held > 0))
            taken = await agent.watermark()
            state = agent.committer.state
            assert taken.claim.log == state.log
            assert taken.lsn == state.lsn >= missed
            assert taken.vv == found.vv
            assert taken.as_of == found.as_of
            # The board is served, but its rows below the lsn may not be there yet.
            status = agent.projector.status()
            assert status.phase == Phase.FOLLOWING
            assert "points" in status.boards_rebuilding
            assert not await agent.projector.wait_for("points", "all", 0.05, lsn=missed)
            assert not await agent.projector.wait_for(
                "points", "all", 0.05, stamp=(state.inc, state.seq)
            )
            # What comes now goes to both keys, and can be waited for.
            agent.add("points", {"player-000001": 2, "later": 9})
            await agent.projected("points")
            assert await agent.redis.zscore(BOARD, "later") == 9
            assert (await agent.watermark()).vv == found.vv
            gate.open = True
            scores |= {"missed": 5, "later": 9, "player-000001": scores["player-000001"] + 2}
            await agent.serving(scores)
            assert await agent.projector.wait_for("points", "all", 60, lsn=missed)

            async def claimed() -> bool:
                return (await agent.watermark()).vv == agent.committer.state.vv

            await eventually(claimed)
            await eventually(lambda: reader.served > 10)
            reading.cancel()
        counts = agent.projector.status().counts
        assert (counts.rebuilds, counts.take_overs) == (0, 1)
        assert reader.refused == []
        assert await agent.redis.keys("*new*") == []


async def _true(value: bool) -> bool:
    return value


async def test_a_crash_in_a_take_over_is_gone_on_from(
    server: EmbeddedValkey, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with rig(tmp_path / "eu", server.url) as agent:
        scores = agent.fill(300)
        async with agent.projecting():
            await agent.projected("points")
        agent.add("points", {"missed": 5})
        scores["missed"] = 5
    async with rig(tmp_path / "eu", server.url, new_log=True) as agent:
        await agent.redis.zadd(BOARD, {"nobody": 1})
        found = await agent.watermark()
        with monkeypatch.context() as patch, dying():
            gate = Gate(patch)
            async with agent.projecting():
                await eventually(lambda: _true(gate.held > 0))
        log = (await agent.watermark()).claim.log
    async with rig(tmp_path / "eu", server.url) as agent:  # killed, and started with the same log
        assert log == agent.committer.state.log
        with monkeypatch.context() as patch:
            gate = Gate(patch)
            async with agent.projecting():
                await eventually(lambda: _true(gate.held > 0))
                assert (await agent.watermark()).vv == found.vv
                assert not await agent.projector.wait_for("points", "all", 0.05, lsn=3)
        assert await agent.redis.zscore(BOARD, "nobody") == 1
        async with agent.projecting():
            await agent.serving(scores)
        counts = agent.projector.status().counts
        assert (counts.rebuilds, counts.take_overs) == (0, 0)


async def test_boards_are_claimed_only_as_far_as_both_agents_had_them(
    server: EmbeddedValkey, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with (
        rig(tmp_path / "a", server.url) as first,
        rig(tmp_path / "b", server.url, agent="eu-2") as second,
    ):
        scores = first.fill(100)
        second.pull(first)
        first.define("unknown", rule="sum")
        first.add("points", {"late": 3})  # the second one has not heard of it
        async with first.projecting():
            await first.projected("unknown")
        inc, seq = first.committer.state.inc, first.committer.state.seq
        gate = Gate(monkeypatch)
        async with second.projecting():
            await eventually(lambda: _true(gate.held > 0))
            claimed = (await second.watermark()).vv
            assert claimed.get(inc, 0) == second.committer.state.vv[inc] < seq
            gate.open = True
            await second.serving(scores)

            async def clean() -> bool:
                return await second.redis.keys("*unknown*") == []

            await eventually(clean)
            second.pull(first)
            await second.serving(scores | {"late": 3})


async def test_agents_that_read_longer_than_a_lease_do_not_take_it_from_each_other(
    server: EmbeddedValkey, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As with tens of thousands of windows."""
    hashes, lease_s, is_slow = RankClient.hashes, 0.4, False

    async def slowly(its: RankClient, keys: Sequence[str]) -> list[dict[bytes, bytes]]:
        found = await hashes(its, keys)
        if is_slow and len(keys) > 2:
            await asyncio.sleep(3 * lease_s)
        return found

    monkeypatch.setattr(RankClient, "hashes", slowly)
    async with AsyncExitStack() as stack:
        first, *others = agents = [
            await stack.enter_async_context(
                rig(tmp_path / name, server.url, agent=name, lease_s=lease_s)
            )
            for name in ("eu-1", "eu-2", "eu-3")
        ]
        for number in range(4):
            first.define(f"b{number}", rule="sum", ties="shared")
        first.add("b0", {"m": 1})
        with dying():
            async with first.projecting():
                await first.serving({"m": 1}, board="b0")
        is_slow = True
        first.add("b0", {"m": 1})
        for agent in others:
            agent.pull(first)
        for agent in agents:
            await stack.enter_async_context(agent.projecting())
        key = KEYS.board("b0", "all")

        async def shown() -> bool:
            return await first.redis.zscore(key, "m") == 2

        await eventually(shown)
