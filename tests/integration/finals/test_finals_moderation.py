"""Final standings are certified while bans and erasures keep arriving."""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from itertools import count

import pytest

from agent.finals.making import ListMaker
from agent.finals.own_part import OwnPart
from agent.replica.exchange import ChunkLimits
from agent.replica.moderation import Erase, SetBan
from tests.integration.fixtures.finals_rig import CLOSED, final, rows, scores, with_cup
from tests.integration.fixtures.gossip_rig import same_cells
from tests.integration.fixtures.ring_rig import ring_of, same_state
from tests.waiting import eventually

pytestmark = pytest.mark.virtual_time

PLAYERS = 2_000
SCAN_S = 0.1  # without it, repeated scans would keep the virtual clock from advancing


async def test_a_stream_of_moderation_does_not_starve_certification(tmp_path, monkeypatch):
    """Each scan of the window is overtaken by changes to its members, made in two regions."""
    monkeypatch.setattr("agent.retention.cutoff.GRID_MIN_S", 2)
    monkeypatch.setattr("agent.retention.cutoff.ATTEMPTS_MAX", 2)
    numbers, erased, banned, lock = count(), set(), set(), asyncio.Lock()
    is_streaming, overtaken_scans = False, Counter()

    def overtaken(scan):
        async def run(*arguments):
            result = await scan(*arguments)
            if is_streaming:
                await asyncio.sleep(SCAN_S)
                await moderate()
                overtaken_scans[scan.__name__] += 1
            return result

        return run

    # An agent binds these methods when it starts.
    monkeypatch.setattr(OwnPart, "sum", overtaken(OwnPart.sum))
    monkeypatch.setattr(ListMaker, "make", overtaken(ListMaker.make))
    async with ring_of(tmp_path, ("a", "b"), chunks=ChunkLimits()) as ring:
        await with_cup(ring)
        a, b = ring.agents.values()
        await a.do(scores(**{f"p{n}": n for n in range(PLAYERS)}))
        await a.do(Erase(b"nobody", bytes(16)))
        await same_state(ring)
        began = time.monotonic()

        async def moderate():
            async with lock:
                ring.clock.ms = CLOSED + 1_000 + round(1_000 * (time.monotonic() - began))
                for agent in (a, b):
                    gone, bot = (b"p%d" % next(numbers) for _ in range(2))
                    erased.add(gone)
                    banned.add(bot)
                    await agent.do(SetBan(bot, "", None, "bot", "op"))
                    await agent.do(SetBan(gone, "cup", None, "bot", "op"))
                    await agent.do(Erase(gone, bytes(16)))

        async def is_certified():
            await moderate()
            return all([await rows(agent) for agent in (a, b)])

        is_streaming = True
        await eventually(is_certified, poll_s=0.3)
        is_streaming = False
        assert overtaken_scans["sum"] >= 2
        assert overtaken_scans["make"] >= 1
        assert len(erased | banned) < PLAYERS, "the stream hit the window until the end"
        await ring.idle()
        assert await same_cells(a, b)
        assert not (await final(a)).conflict
        assert erased.isdisjoint(row.member for row in await rows(a))
        standings = [(row.member, row.score) for row in await rows(a)]
        assert [(row.member, row.score) for row in await rows(b)] == standings
        expected = [(b"p%d" % n, n) for n in reversed(range(len(erased | banned), PLAYERS))]
        assert standings[: len(expected)] == expected
