"""Concurrent requests for an expired top page share one read."""

import asyncio

import pytest

from agent.api.page_cache import TopPages
from agent.errors import Unavailable
from agent.ranks.reads import Ranks
from tests.integration.fixtures.api_rig import is_ready, running_api
from tests.waiting import eventually

pytestmark = pytest.mark.virtual_time


@pytest.mark.parametrize("first_fails", [False, True])
async def test_a_missing_page_is_read_once_unless_that_fails(tmp_path, monkeypatch, first_fails):
    reads, misses, released = [], [], asyncio.Event()
    page, wait_for_refill = Ranks.page, TopPages.wait_for_refill

    async def held(ranks, *arguments, **options):
        reads.append(arguments)
        if len(reads) == 1:
            await released.wait()
            if first_fails:
                raise Unavailable("rank_store_down", "Redis is unavailable")
        return await page(ranks, *arguments, **options)

    def counted(cache, key):
        misses.append(key)
        return wait_for_refill(cache, key)

    async with running_api(tmp_path) as api:
        await eventually(lambda: is_ready(api))
        await api.define("cup", rule="best")
        path, entries = "/v1/boards/cup/entries", [{"member": "ann", "score": 5}]
        written = await api.call("POST", path, {"entries": entries})
        assert (await api.get(f"{path}?after={written.body['position']}")).status == 200
        monkeypatch.setattr(Ranks, "page", held)
        monkeypatch.setattr(TopPages, "wait_for_refill", counted)
        monkeypatch.setattr("agent.api.page_cache.KEPT_MS", 3_600_000)
        requests = [asyncio.create_task(api.get(path)) for _ in range(5)]
        await eventually(lambda: len(misses) == 5)
        assert len(reads) == 1
        released.set()
        responses = await asyncio.gather(*requests)
    served = [each.body["entries"][0]["member"] for each in responses if each.status == 200]
    assert served == ["ann"] * (4 if first_fails else 5)
    assert (len(reads) > 1) == first_fails
