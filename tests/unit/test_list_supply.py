"""The order in which an agent obtains the lists that it lacks."""

import asyncio
from collections import Counter
from types import SimpleNamespace

import pytest

from agent.finals.supply import Need, Supply
from agent.store.lists.list_file import Held
from tests.waiting import eventually


@pytest.mark.parametrize("fails_at_first", [False, True])
async def test_lost_lists_do_not_block_an_available_one(fails_at_first):
    attempts, available = Counter(), Held(b"available", b"hash", 1_000)

    class Peers(Supply):
        async def obtain(self, held):
            attempts[held] += 1
            await asyncio.sleep(0.002)
            return held == available and attempts[held] > fails_at_first

    supply = Peers(None, SimpleNamespace(cover_all=lambda _rest: None), None, 0.001, None, None)
    for number in range(30):
        supply.request(Held(b"lost", bytes([number]), 1), Need.URGENT)
    supply.request(available, Need.CURRENT)
    running = asyncio.create_task(supply.loop.run())
    try:
        await eventually(lambda: attempts[available], equals=1 + fails_at_first)
    finally:
        running.cancel()
