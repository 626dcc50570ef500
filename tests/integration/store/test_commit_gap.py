"""Under many reads, small writes share commits; anything else ends their wait."""

import asyncio

import pytest

from agent import pace
from agent.store import commit_queue
from tests.integration.fixtures.api_rig import running_api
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
