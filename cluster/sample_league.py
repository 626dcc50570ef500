"""The board `trophies` of `tallyring try`: countries, divisions, and yesterday's rewards."""

from __future__ import annotations

import random
import time
from collections.abc import Sequence
from typing import Any

import aiohttp

from cluster.expected import BoardSpec
from cluster.expected_windows import DAY_MS, WindowSpec

# The long grace period lets `start_league` write yesterday's matches.
TROPHY_BOARD = BoardSpec(
    "trophies", "sum", windows=(WindowSpec("all"), WindowSpec("day", grace_days=2, keep_days=8))
)
COUNTRIES = ("DE", "BR", "JP", "NG", "US")
TIERS = ("major", "minor")
TROPHIES = (20, 40)  # for one win
EARLIER_TROPHIES = (200, 1_500)  # won yesterday, so that the all-time ranking has a history
BANDS = ({"name": "gold", "top": 3}, {"name": "silver", "top_percent": 25})
DIVISION_BANDS = ({"name": "promoted", "top": 2}, {"name": "relegated", "bottom": 2})
GROUPINGS = ({"name": "country"}, {"name": "league", "size": 6, "bands": DIVISION_BANDS})


def win(
    players: Sequence[str], player: str, at_ms: int, trophies: tuple[int, int] = TROPHIES
) -> dict[str, Any]:
    """The entry of a player who has won. Its position in `players` decides its groups."""
    number = players.index(player)
    groups = {"country": COUNTRIES[number % len(COUNTRIES)], "league": TIERS[number % len(TIERS)]}
    return {"member": player, "add": random.randint(*trophies), "at": at_ms, "groups": groups}


async def start_league(url: str, players: Sequence[str]) -> str:
    """Add groups and bands to TROPHY_BOARD, and play yesterday's and today's first matches.

    Yesterday's window is then closed, so the agents certify it. Returns its ID.
    """
    now_ms = time.time_ns() // 1_000_000
    entries = [win(players, player, now_ms - DAY_MS, EARLIER_TROPHIES) for player in players]
    entries += [win(players, player, now_ms) for player in players]
    board = f"{url}/v1/boards/trophies"
    async with aiohttp.ClientSession(raise_for_status=True) as session:
        await session.patch(board, json={"bands": BANDS, "groups": GROUPINGS})
        await session.post(f"{board}/entries", json={"entries": entries})
        await session.patch(
            board, json={"windows": [{"name": "all"}, {"name": "day", "grace": "0s"}]}
        )
    return time.strftime("day:%Y-%m-%d", time.gmtime((now_ms - DAY_MS) // 1000))
