"""Ranks are stale when a watermark stops changing or is marked as stale."""

import asyncio
from types import SimpleNamespace

import pytest

from agent.config import ProjectionSection
from agent.ranks.staleness import Staleness
from agent.scheduling import pauses
from agent.shards import NO_SHARD

pytestmark = pytest.mark.virtual_time


def watermark(moved_ms, *, is_stale=False):
    return SimpleNamespace(lease_until_ms=10**14 + moved_ms, is_stale=is_stale)


def expired(now_s):
    return SimpleNamespace(lease_until_ms=now_s, is_stale=False)


def outage(now_s):
    if 20 < now_s < 30:
        raise OSError
    return watermark(now_s)


@pytest.mark.parametrize(
    ("second_shard", "settings", "expected"),
    [
        pytest.param(watermark, {}, [[]], id="renewed"),
        pytest.param(expired, {}, [[1], []], id="clock in 1970"),
        pytest.param(lambda _: expired(0), {}, [[1]], id="abandoned before the start"),
        pytest.param(lambda s: watermark(s, is_stale=9 < s < 11), {}, [[], [1], []], id="marked"),
        pytest.param(lambda s: watermark(10**15 - s), {}, [[]], id="clock runs backward"),
        pytest.param(lambda s: watermark(s // 3), {}, [[]], id="short pauses"),
        pytest.param(lambda s: watermark(s // 20), {"check_s": 20, "lease_s": 80}, [[]], id="rare"),
        pytest.param(lambda s: watermark(min(s, 52)), {"lease_s": 80}, [[], [1]], id="stops"),
        pytest.param(lambda s: watermark(max(s, 20)), {}, [[], [1], []], id="recovers"),
        pytest.param(lambda _: None, {}, [[1]], id="missing"),
        pytest.param(outage, {}, [[], [0, 1], []], id="Redis down"),
    ],
)
async def test_changes_within_a_minute(second_shard, settings, expected):
    clock = asyncio.get_running_loop().time
    began_s, changes = clock(), []

    async def fetch(_shards):
        return {0: watermark(clock()), 1: second_shard(clock() - began_s)}

    sets = SimpleNamespace(own=NO_SHARD, shards=(0, 1), fetch_watermarks=fetch)
    sets.watermarks = SimpleNamespace(moved=asyncio.Event())
    staleness = Staleness(sets, ProjectionSection(**settings))
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(staleness.run(lambda: changes.append(staleness.shards)), 60)
    assert changes == expected


@pytest.mark.parametrize(
    ("name", "jump_s", "stale"),
    [("monotonic", 20, [0]), ("time", 20, [0]), ("monotonic", 3, []), ("time", -20, [])],
    ids=["frozen", "suspended", "overloaded", "clock set back"],
)
async def test_pause_makes_ranks_stale_until_a_later_renewal(monkeypatch, name, jump_s, stale):
    clock, changes = asyncio.get_running_loop().time, []
    monkeypatch.setattr(pauses, "time", SimpleNamespace(monotonic=clock, time=clock))
    own = SimpleNamespace(moved=asyncio.Event(), watermark=watermark(0))
    sets = SimpleNamespace(own=0, shards=(0,), watermarks=own)
    staleness = Staleness(sets, ProjectionSection(check_s=20, lease_s=80))
    loops = asyncio.gather(
        staleness.pauses.run(), staleness.run(lambda: changes.append(staleness.shards))
    )
    await asyncio.sleep(10.2)
    own.watermark = watermark(1)  # renewed before the pause, but not yet polled
    setattr(pauses.time, name, lambda: clock() + jump_s)
    assert staleness.shards == stale
    await asyncio.sleep(3)
    assert changes[-1] == stale
    own.watermark = watermark(2)
    await asyncio.sleep(2)
    assert changes[-1] == staleness.shards == []
    loops.cancel()
    await asyncio.gather(loops, return_exceptions=True)
