"""Yesterday's ranks are copied only once the region has every agent's writes."""

import pytest

from tests.integration.fixtures.barrier import settled
from tests.integration.fixtures.sharded_finals_rig import running_finals
from tests.integration.ranks.test_yesterday import keeping, moves
from tests.waiting import eventually


@pytest.mark.parametrize("shards", [1, 2])
async def test_partition_over_midnight_gives_no_wrong_arrows(shards):
    async with running_finals(("eu", "us"), shards) as ring:

        async def arrows():
            page = await ring.send("us", "GET", "/v1/boards/xp/entries?compare=yesterday")
            return page["compared"]["state"], moves(page)

        await ring.define("xp", "eu", rule="sum", windows=[keeping("week")])
        await ring.play("eu", "xp", {"ann": 20, "bob": 10})
        await settled(ring.ring)
        async with ring.parted("us"):
            await ring.play("eu", "xp", {"bob": 100})
            await ring.next_day()
            assert (await arrows())[0] == "not_taken"
        unmoved = {"bob": (1, 1), "ann": (2, 2)}
        await eventually(arrows, equals=("late", unmoved))
        await ring.next_day()
        await eventually(arrows, equals=("taken", unmoved))
