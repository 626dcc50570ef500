"""While CPU time is short, small writes share commits; enough other entries end their wait."""

import asyncio

import pytest

from agent.boards.rules.counting import BoardEntries
from agent.entry import Entry
from agent.limits import WRITE_GAP_MAX_S
from agent.replica.entries import Write
from agent.scheduling import batching
from agent.store import commit_queue
from tests.integration.fixtures.api_rig import running_api
from tests.virtual_time import idle

pytestmark = pytest.mark.virtual_time


@pytest.fixture
async def queue(tmp_path, monkeypatch):
    async with running_api(tmp_path) as api:
        await idle()
        monkeypatch.setattr(batching.cpu, "gap_s", lambda gap_max_s: gap_max_s)
        await asyncio.gather(write(api.queue), write(api.queue))
        yield api.queue


def write(queue, entries=1):
    by_board = BoardEntries("counters", [Entry("ann", add=1)] * entries, range(entries))
    return asyncio.create_task(queue.submit(Write((by_board,))))


async def test_small_writes_share_the_commit_at_the_end_of_the_gap(queue):
    first = write(queue)
    await asyncio.sleep(0.9 * WRITE_GAP_MAX_S)
    second = write(queue)
    assert not first.done()
    await asyncio.sleep(0.2 * WRITE_GAP_MAX_S)
    assert first.result().state is second.result().state


@pytest.mark.parametrize("entries", [commit_queue.GATHERED_COST_MAX, 500])
async def test_many_entries_do_not_wait_for_the_gap(queue, entries):
    small = write(queue)
    await asyncio.sleep(0.1 * WRITE_GAP_MAX_S)
    assert not small.done()
    large = write(queue, entries)
    await asyncio.sleep(0.1 * WRITE_GAP_MAX_S)
    assert large.done()
    assert small.done() == (entries <= commit_queue.SMALL_COST_MAX)  # in the same lane
    await small


async def test_no_gap_follows_a_commit_of_one_merged_write(queue):
    await write(queue)
    following = write(queue)
    await asyncio.sleep(0.1 * WRITE_GAP_MAX_S)
    assert following.done()
