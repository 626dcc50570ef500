"""A split changes no certified list: its ranks, bands, groups, export and place in the feed."""

import aiohttp

from cluster.local_ring.agent import free_port
from cluster.local_ring.ring import LocalRing
from tests.integration.finals.test_erased_ties import (
    assert_unchanged,
    certified_tie,
    erase,
    names_in,
    removed,
    without,
)
from tests.integration.finals.test_rewards import REWARDS, exported, feed, oracle
from tests.integration.fixtures.local_ring_rig import members
from tests.integration.fixtures.regions_rig import SETTINGS
from tests.integration.fixtures.sharded_finals_rig import Finals
from tests.integration.shards.test_split import split


def single_agent(shards_max):
    return LocalRing(("eu",), settings=SETTINGS, ports={"eu": free_port(count=shards_max)})


async def test_lists_with_erased_rows_survive_two_splits():
    async with aiohttp.ClientSession() as session, single_agent(4) as ring:
        finals, certified, erased = Finals(ring, session), {}, []
        await finals.set_clock(finals.now)

        async def served():
            return [
                (await exported(finals, "eu", board, day), (await feed(finals, "eu", board))[0])
                for board, (_, day) in certified.items()
            ]

        for board, shards in (("one", 2), ("two", 4)):
            certified[board] = await certified_tie(finals, board)
            for entries, _ in certified.values():
                erased += names_in(entries)[shards::5]
            await erase(finals, "eu", *erased)
            await removed(finals, "eu", *erased)
            before, (_, cursor) = await served(), await feed(finals, "eu", board)
            await split(ring, "eu", shards)
            await finals.set_clock(finals.now)
            assert await served() == before
            assert (await feed(finals, "eu", board, cursor))[0] == []
            for each, (entries, day) in certified.items():
                expected = without(oracle(REWARDS, entries), erased)
                await assert_unchanged(finals, "eu", each, day, expected)


async def test_member_that_is_late_before_a_split_needs_a_revision():
    (winner,), (banned,) = members(0, 1), members(1, 1)
    async with aiohttp.ClientSession() as session, single_agent(2) as ring:
        finals = Finals(ring, session)
        await finals.set_clock(finals.now)
        await finals.board("cup")
        await finals.play("eu", "cup", {winner: 1, banned: 99})
        await finals.send("eu", "PUT", f"/v1/bans/{banned}", {})
        day = await finals.next_day()
        digest = await finals.assert_whole("eu", "cup", day, [(winner, 1)])
        await finals.send("eu", "DELETE", f"/v1/bans/{banned}")
        await split(ring, "eu", 2)
        await finals.has_late("eu", "cup", day, 1)
        assert await finals.assert_whole("eu", "cup", day, [(winner, 1)], version=0) == digest
        assert (await finals.certify("eu", "cup", day, revise=True))[0] == 200
        await finals.assert_whole("eu", "cup", day, [(banned, 99), (winner, 1)], version=1)
