"""Under many requests, small writes share commits; anything else ends their wait."""

import asyncio

import pytest

from agent import pace
from agent.boards.definition import COUNTERS
from agent.boards.rules.base import Group
from agent.entry import Entry
from agent.replica.entries import Write
from agent.store import commit_queue
from tests.integration.fixtures.api_rig import running_api
from tests.integration.fixtures.store_rig import NOW_MS, MemoryBench
from tests.waiting import eventually

HOUR_S = 3_600


@pytest.fixture
async def api(tmp_path, monkeypatch):
    async with running_api(tmp_path) as running:
        await running.define("cup", rule="sum")
        monkeypatch.setattr(commit_queue, "GAP_S_MAX", HOUR_S)
        yield running
        monkeypatch.undo()


def write(api, entries=1):
    body = {"entries": [{"member": "ann", "add": 1}] * entries}
    return asyncio.create_task(api.call("POST", "/v1/boards/cup/entries", body))


@pytest.mark.parametrize("entries", [commit_queue.GATHERED_COST_MAX, 500])
async def test_a_small_write_waits_until_enough_others_arrive(api, monkeypatch, entries):
    monkeypatch.setattr(pace.reads, "per_s", lambda _: 1e12)
    small = write(api)
    await eventually(lambda: api.queue._gathering is not None or small.done())
    while small.done():  # it shared a commit with the agent's own housekeeping
        small = write(api)
        await eventually(lambda: api.queue._gathering is not None or small.done())  # noqa: B023
    monkeypatch.setattr(pace.reads, "per_s", lambda _: 0.0)
    responses = await asyncio.gather(small, write(api, entries))
    assert [response.status for response in responses] == [200, 200]


async def test_writes_do_not_wait_without_reads(api, monkeypatch):
    monkeypatch.setattr(pace.reads, "per_s", lambda _: 0.0)
    scores = [(await write(api)).body["entries"][0]["score"]["all"] for _ in range(3)]
    assert scores == [1, 2, 3]


@pytest.fixture
async def queue(monkeypatch):
    """A queue under many writes and no reads, without an agent's own commits."""
    monkeypatch.setattr(pace.reads, "per_s", lambda _: 0.0)
    monkeypatch.setattr(pace.requests, "per_s", lambda _: 1e12)
    monkeypatch.setattr(commit_queue, "GAP_S_MAX", HOUR_S)
    queue = commit_queue.CommitQueue(MemoryBench().committer, lambda: NOW_MS, lambda _: None)
    queue.start()
    yield queue
    await queue.stop()


def submit(queue, writers=1):
    entry = Write((Group(COUNTERS, [Entry("ann", add=1)], [0]),))
    return asyncio.gather(*(queue.submit(entry) for _ in range(writers)))


async def test_sequential_writer_never_waits(queue):
    receipts = [(await submit(queue))[0] for _ in range(3)]
    assert len({receipt.state.seq for receipt in receipts}) == 3


@pytest.mark.parametrize(("writers", "awaited"), [(2, 2), (8, 4)])
async def test_write_waits_for_the_other_concurrent_writers(queue, writers, awaited):
    await submit(queue, writers)
    first = submit(queue, awaited - 1)
    await eventually(lambda: queue._gathering is not None or first.done())
    (last,) = await submit(queue)
    assert {receipt.state.seq for receipt in await first} == {last.state.seq}


async def test_writer_that_remains_alone_waits_only_once(queue):
    await submit(queue, 2)
    alone = submit(queue)
    await eventually(lambda: queue._gathering is not None or alone.done())
    queue._gathering.cancel()
    queue._end_gap()
    (first,), (second,) = await alone, await submit(queue)
    assert second.state.seq > first.state.seq
