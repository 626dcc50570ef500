"""The order in which an agent obtains the lists that it lacks."""

import asyncio
from collections import Counter
from types import SimpleNamespace

import pytest

from agent.finals.supply import Need, Supply
from agent.store.lists.list_file import StoredList
from tests.waiting import eventually

LISTS = SimpleNamespace(cover_all=lambda _rest: None)
QUEUE = SimpleNamespace(state=SimpleNamespace(deletes_lists=lambda _space: False))


@pytest.mark.parametrize("fails_at_first", [False, True])
async def test_lost_lists_do_not_block_an_available_one(fails_at_first):
    attempts, available = Counter(), StoredList(b"available", b"hash", 1_000)

    class Peers(Supply):
        async def obtain(self, held):
            attempts[held] += 1
            await asyncio.sleep(0.002)
            return held == available and attempts[held] > fails_at_first

    supply = Peers(QUEUE, LISTS, SimpleNamespace(has_heard_all=lambda: True), 0.001, None, None)
    for number in range(30):
        supply.request(StoredList(b"lost", bytes([number]), 1), Need.URGENT)
    supply.request(available, Need.CURRENT)
    running = asyncio.create_task(supply.loops[0].run())
    try:
        await eventually(lambda: attempts[available], equals=1 + fails_at_first)
    finally:
        running.cancel()


@pytest.mark.parametrize("all_respond", [False, True])
async def test_a_list_is_obtainable_until_every_peer_has_denied_it(all_respond):
    class Peers(Supply):
        async def obtain(self, _held):
            return False

    held, calls = (
        StoredList(b"window", b"hash", 1),
        SimpleNamespace(has_heard_all=lambda: all_respond),
    )
    supply = Peers(QUEUE, LISTS, calls, 0.001, None, None)
    supply.request(held, Need.EARLIER)
    assert supply.count_obtainable() == 1
    running = asyncio.create_task(supply.loops[0].run())
    try:
        await eventually(lambda: supply.has_failed(held))
    finally:
        running.cancel()
    assert supply.count_obtainable() == (0 if all_respond else 1)
