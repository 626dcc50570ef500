"""The estimate of when the disk is full, and what is rejected before."""

import asyncio
from functools import partial
from types import SimpleNamespace

import pytest

from agent.entry import rfc3339
from agent.store.disk_room import DiskRoom
from tests.alarms import alarms_of, following_advice
from tests.integration.fixtures.api_rig import now_ms, running_api
from tests.waiting import eventually

pytestmark = pytest.mark.virtual_time

MB = 10**6


def estimates(free, reusable=lambda _: 0, reserve=0):
    room = DiskRoom()
    for second in range(0, 7_201, 5):
        room.note(second, free(second), reusable(second), reserve)
        yield room.full_in_s


@pytest.mark.parametrize(
    ("free", "reusable", "reserve", "full_in_s"),
    [
        (lambda s: 100 * MB - 1_000 * s, lambda _: 0, 0, 92_800),
        (lambda s: 100 * MB - 1_000 * s, lambda _: 0, 90 * MB, 2_800),
        (lambda s: 100 * MB - 1_000 * s, lambda _: 0, 95 * MB, 0),
        (lambda _: 100 * MB, lambda s: 50 * MB - 1_000 * s, 10 * MB, 132_800),
        (lambda s: 100 * MB - 1_000 * s, lambda _: 900 * MB, 10 * MB, 92_800),
    ],
    ids=["steady", "until the reserve", "within the reserve", "reused pages", "other files"],
)
def test_steady_growth_gives_an_estimate(free, reusable, reserve, full_in_s):
    assert [*estimates(free, reusable, reserve)][-1] == pytest.approx(full_in_s, rel=0.01)


@pytest.mark.parametrize(
    "used", [lambda s: 1_000 * (s % 900), lambda s: 50 * MB * (s > 5_000)], ids=["expiry", "step"]
)
def test_other_growth_never_gives_an_estimate(used):
    assert set(estimates(lambda s: 100 * MB - used(s))) == {None}


def test_free_pages_are_no_room_below_the_minimum():
    room = DiskRoom()
    room.note(0, -1, 900 * MB, 10 * MB)
    assert room.room_bytes == 0


async def test_low_disk_space_rejects_only_new_keys_until_there_is_room(tmp_path, monkeypatch):
    disk = SimpleNamespace(total=1_000 * MB, free=500 * MB)
    monkeypatch.setattr("agent.store.disk_room.shutil", SimpleNamespace(disk_usage=lambda _: disk))
    monkeypatch.setattr("agent.store.disk_room.CHECK_S", 0.01)
    monkeypatch.setattr("agent.store.disk_room.SAMPLE_S", 0.01)
    monkeypatch.setattr("agent.store.disk_room.TREND_MIN_S", 0.1)
    async with running_api(tmp_path, stopped=["disk_room"]) as api, asyncio.TaskGroup() as tasks:
        room, at = api.services.disk, rfc3339(now_ms())
        watch = tasks.create_task(room.watch(api.async_store, api.queue._committer, 10 * MB, 1))

        async def add(**fields):
            return await api.post("/v1/boards/b/entries", {"member": "m", "add": 1, **fields})

        await api.define("b", rule="sum")
        assert (await add(key="old", at=at)).status == 200
        disk.free = 100 * MB
        await eventually(lambda: room.low)
        rejected = await add(key="new", at=at)
        assert (rejected.status, rejected.code) == (503, "busy")
        assert room.low in rejected.body["detail"]
        assert [(await add(key="old", at=at)).status, (await add()).status] == [200, 200]

        alarms = partial(alarms_of, api.services)
        async with following_advice("disk_low", "free or add disk space", alarms):
            disk.free = 500 * MB
        assert (await add(key="new", at=at)).body["entries"][0]["score"] == {"all": 3}

        async def fill_slowly():
            while True:
                disk.free -= 1_000
                await asyncio.sleep(0.01)

        filling = tasks.create_task(fill_slowly())
        async with following_advice("disk_filling", "free or add disk space", alarms):
            filling.cancel()
            disk.free = 900 * MB
        assert (await api.get("/v1/ring")).body["disk_full_in_s"] is None

        room._room.seconds_left = lambda *_: 7_200
        await eventually(lambda: room.full_in_s)
        assert (await api.get("/v1/ring")).body["disk_full_in_s"] == 7_200
        assert "tallyring_disk_full_seconds 7200" in (await api.get("/metrics")).body.decode()
        watch.cancel()
