"""Means are exact in three regions: real processes, cut links, keys, and an emptied Redis."""

from __future__ import annotations

import pytest

from tests.integration.fixtures.regions_rig import Regions, at, path

pytestmark = pytest.mark.asyncio(loop_scope="module")

DAY = "day:2026-11-30"


def everywhere(**scores: int) -> dict[str, dict[str, int]]:
    return {"all": scores, DAY: scores}


async def test_regions_that_count_alone_come_to_the_same_mean(regions: Regions) -> None:
    windows = [{"name": "all"}, {"name": "day"}]
    await regions.define("laps", rule="mean", min_entries=3, windows=windows)
    keyed = {"member": "ann", "add": 5, "at": at(), "key": "match-1"}
    async with regions.parted():
        for name, add in (("a", -2), ("b", 0), ("c", 4)):
            await regions.write(name, "laps", **keyed)
            said = await regions.write(name, "laps", member="ann", add=add, at=at())
            assert said["score"] == {}  # two entries are not enough
        for _ in range(2):
            await regions.write("a", "laps", member="bob", add=9, at=at())
    # 5 counts once: (5 - 2 + 0 + 4) / 4
    await regions.holds_after_rebuild({"laps": everywhere(ann=1_750)})
    found = await regions.send("b", "GET", path("explain", "laps", "bob"))
    assert (found["ranked"], found["score"]) == (False, None)
    assert found["why"] == "it has fewer entries than the board's `min_entries`"
    assert found["sums"] == {"added": 18, "entries": 2}
    said = await regions.write("c", "laps", member="bob", add=-10, at=at())
    assert said["score"] == {"all": 2_666, DAY: 2_666}
    await regions.holds_after_rebuild({"laps": everywhere(ann=1_750, bob=2_666)})
