"""Keys past their retention wait on disk: unindexed, uncounted, and still deduplicated."""

import pytest

from agent.boards.rules.counting import BoardEntries
from agent.entry import Entry
from agent.replica.entries import Write
from tests.integration.fixtures.ring_rig import MINUTE, NOON, ring_of, same_state

pytestmark = pytest.mark.virtual_time

HOUR = 60 * MINUTE


def keys_at(hour):
    entries = [Entry("m", add=1, key=f"{hour}-{n}", at=NOON + hour * HOUR) for n in range(3)]
    return Write((BoardEntries("daily", entries, range(3)),))


async def indexed(agent):
    await agent.async_store.flush()
    return len(agent.async_store.store._index)


@pytest.mark.parametrize("search_cost", [0, 4_096], ids=["search", "hashes"])
async def test_waiting_keys_block_no_write_and_retries_count_once(
    tmp_path, monkeypatch, search_cost
):
    monkeypatch.setattr("agent.store.key_index.SEARCH_COST_BYTES", search_cost)
    async with ring_of(tmp_path, names="ab", records_max=3) as ring:
        await same_state(ring)
        await ring.stop("a")
        await ring.agents["b"].do(keys_at(0))
        await ring.stop("b")
        a = await ring.start("a")
        for hour in range(0, 20, 2):
            ring.clock.ms = NOON + hour * HOUR
            await a.do(keys_at(hour))
            assert await indexed(a) == 1
        await ring.stop("a")
        a = await ring.start("a")
        await a.do(keys_at(18))  # a retry, at the limit
        assert (a.queue.state.records, a.queue.state.live_records) == (30, 3)
        assert await indexed(a) == 1

        await ring.start("b")
        await ring.all(lambda agent: agent.queue.state.records == 3)
        await same_state(ring)
        for agent in ring.agents.values():
            assert await agent.total("m", "daily") == 30
