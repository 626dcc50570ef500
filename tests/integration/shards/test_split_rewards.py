"""A split keeps certified bands, groups and the feed's IDs."""

import aiohttp

from cluster.local_ring.ring import LocalRing
from tests.integration.finals.test_erased_ties import assert_unchanged, erase, removed, tie, without
from tests.integration.finals.test_rewards import REWARDS, assert_certified, feed, oracle, play
from tests.integration.fixtures.local_ring_rig import members
from tests.integration.fixtures.sharded_finals_rig import Finals
from tests.integration.shards.test_split import BY_HAND, free_port, split


async def test_rewards_and_feed_survive_a_split():
    names = {"both": members(0, 3) + members(1, 3), "one": members(1, 3)}
    entries = {
        board: [{"member": name, "add": 1, "groups": {"team": "a"}} for name in each]
        for board, each in names.items()
    }
    async with (
        aiohttp.ClientSession() as session,
        LocalRing(("eu",), settings=BY_HAND, ports={"eu": free_port(count=2)}) as ring,
    ):
        finals, before = Finals(ring, session), {}
        await finals.set_clock(finals.now)
        for board in names:
            await finals.board(board, **REWARDS)
            await play(finals, "eu", board, entries[board])
        day = await finals.next_day()
        for board in names:
            await assert_certified(finals, "eu", board, day, oracle(REWARDS, entries[board]))
            before[board] = await feed(finals, "eu", board)
        await split(ring, "eu", 2)
        for board, ((listed,), cursor) in before.items():
            await assert_certified(finals, "eu", board, day, oracle(REWARDS, entries[board]))
            digest = (await finals.final("eu", board, day))["certificate"]["hash"]
            assert (await feed(finals, "eu", board, cursor))[0] == []
            assert (await feed(finals, "eu", board))[0] == [listed | {"hash": digest}]


async def test_erased_rows_keep_their_ranks_through_two_splits():
    async with (
        aiohttp.ClientSession() as session,
        LocalRing(("eu",), settings=BY_HAND, ports={"eu": free_port(count=4)}) as ring,
    ):
        finals, days, erased = Finals(ring, session), {}, []
        await finals.set_clock(finals.now)
        for shards, board in ((1, "one"), (2, "two"), (4, "")):
            if shards > 1:
                await split(ring, "eu", shards)
                await finals.set_clock(finals.now)
            if board:
                await finals.board(board, **REWARDS)
                await play(finals, "eu", board, tie(board))
                days[board] = await finals.next_day()
                await finals.final("eu", board, days[board])
            erased += [entry["member"] for each in days for entry in tie(each)[shards::5]]
            await erase(finals, "eu", *erased)
            await removed(finals, "eu", *erased)
            for each, day in days.items():
                expected = without(oracle(REWARDS, tie(each)), erased)
                await assert_unchanged(finals, "eu", each, day, expected)
