"""The estimate of when the disk is full, and what is rejected before."""

import shutil

import pytest

from agent.store.disk_room import RESERVE_BYTES_MAX, DiskRoom
from cluster.local_ring.ring import LocalRing
from tests.integration.local_ring_rig import SETTINGS, SUM, add, answer, define, metric, ring_of
from tests.integration.regions_rig import at


@pytest.mark.parametrize(
    ("used", "full_in_s"),
    [
        (lambda s: 1_000 * s, 92_800),
        (lambda s: 1_000 * (s % 900), None),
        (lambda s: 50_000_000 * (s > 5_000), None),
    ],
    ids=["steady", "expiring", "one step"],
)
def test_only_steady_growth_gives_an_estimate(used, full_in_s):
    room = DiskRoom()
    for second in range(7_201):
        room.note(second, 100_000_000 - used(second))
    assert room.full_in_s == (full_in_s and pytest.approx(full_in_s, rel=0.01))


async def test_low_disk_space_rejects_keyed_writes_first(session, tmp_path):
    disk = shutil.disk_usage(tmp_path)
    floor = max(0, disk.free - min(RESERVE_BYTES_MAX, disk.total // 10) // 2)
    settings = {**SETTINGS, "agent": {"disk_free_min_bytes": floor, "clock": "manual"}}
    async with LocalRing(("a",), folder=tmp_path / "ring", settings=settings) as ring:
        agent = ring["a"]
        await answer(session, agent, "POST", "/v1/clock", {"now": at()})
        await define(session, ring, SUM)
        body = {"member": "m", "add": 1, "key": "k", "at": at()}
        status, problem = await answer(session, agent, "POST", "/v1/boards/b/entries", body)
        assert (status, problem["code"], "disk" in problem["detail"]) == (503, "busy", True)
        await add(session, agent, "m", 1)
        assert await metric(session, agent, 'tallyring_alarm_raised{alarm="disk_low"}')
        assert (await ring_of(session, agent))["problems"]
