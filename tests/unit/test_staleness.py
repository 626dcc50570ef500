"""Ranks are stale when a watermark stops changing or is marked as stale."""

import asyncio
from types import SimpleNamespace

import pytest

from agent.config import ProjectionSection
from agent.ranks.staleness import Staleness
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
