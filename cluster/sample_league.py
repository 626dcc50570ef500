"""The board `trophies` of `tallyring try`: countries, a daily league, and yesterday's rewards."""

from __future__ import annotations

import asyncio
import random
import time
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

import aiohttp

from cluster.expected import BoardSpec
from cluster.expected_windows import DAY_MS, WindowSpec

# The long grace period lets `start_league` write the matches of earlier days.
TROPHY_BOARD = BoardSpec(
    "trophies", "sum", windows=(WindowSpec("all"), WindowSpec("day", grace_days=3, keep_days=8))
)
COUNTRIES = ("DE", "BR", "JP", "NG", "US")
TROPHIES = (20, 40)  # for one win
EARLIER_TROPHIES = (200, 1_500)  # won per earlier day, so that the all-time ranking has a history
BANDS = ({"name": "gold", "top": 3}, {"name": "silver", "top_percent": 25})
TIERS = (
    {"name": "minor", "promote": 3},
    {"name": "major", "relegate": 3, "bands": [{"name": "champion", "top": 1}], "size": "all"},
)
GROUPINGS = ({"name": "country"}, {"name": "league", "size": 6, "tiers": TIERS})
POLL_S, SEATING_S = 0.25, 30.0


def win(
    players: Sequence[str], player: str, at_ms: int, trophies: tuple[int, int] = TROPHIES
) -> dict[str, Any]:
    """The entry of a player who has won. Its position in `players` decides its country."""
    number = players.index(player)
    groups = {"country": COUNTRIES[number % len(COUNTRIES)]}
    return {"member": player, "add": random.randint(*trophies), "at": at_ms, "groups": groups}


async def start_league(url: str, players: Sequence[str]) -> str:
    """Add groups and bands to TROPHY_BOARD, and play two days and today's first matches.

    The earlier days are then closed, so the agents certify them in turn, and seat the players in
    the tiers that follow. Returns yesterday's ID.
    """
    now_ms = time.time_ns() // 1_000_000
    entries = [
        win(players, player, now_ms - days * DAY_MS, EARLIER_TROPHIES)
        for days in (2, 1)
        for player in players
    ]
    entries += [win(players, player, now_ms) for player in players]
    board = f"{url}/v1/boards/trophies"
    async with aiohttp.ClientSession(raise_for_status=True) as session:
        await session.patch(board, json={"bands": BANDS, "groups": GROUPINGS[:1]})
        await session.post(f"{board}/entries", json={"entries": entries})
        windows = [{"name": "all"}, {"name": "day", "grace": "0s"}]
        await session.patch(board, json={"windows": windows, "groups": GROUPINGS})
    return time.strftime("day:%Y-%m-%d", time.gmtime((now_ms - DAY_MS) // 1000))


async def until_seated(url: str, player: str) -> None:
    """Wait until a region has a player's seat in today's league."""
    day = time.strftime("day:%Y-%m-%d", time.gmtime())
    rank = f"{url}/v1/boards/trophies/entries/{player}?window={day}&group=league"
    async with aiohttp.ClientSession(raise_for_status=True) as session:
        with suppress(TimeoutError):  # a region was stopped; the game is played anyway
            async with asyncio.timeout(SEATING_S):
                while True:
                    with suppress(aiohttp.ClientError):
                        async with session.get(rank):
                            return
                    await asyncio.sleep(POLL_S)
