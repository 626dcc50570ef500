"""The puzzles of `tallyring try`: solve counters, likes, and a week of views."""

from __future__ import annotations

import random
import time
from collections.abc import Sequence
from typing import Any

import aiohttp

from cluster.local_ring.board_spec import DAY_MS

# The fraction of players that like each puzzle in the long run.
PUZZLES = {"1": 0.9, "2": 0.3, "3": 0.7, "4": 0.1, "5": 0.5}
HISTORY_DAYS = 7
# As in the guide to counters and likes, except for a grace period that admits the earlier days.
_DAYS = {"name": "day", "keep": "90d", "certify": False, "grace": f"{HISTORY_DAYS}d"}
_BOARDS: dict[str, dict[str, Any]] = {
    "likes": {"rule": "distinct"},
    "views": {"rule": "sum", "windows": [{"name": "all"}, _DAYS]},
}


def like(puzzle: str, player: str) -> dict[str, Any]:
    """The entry of a player who likes or unlikes a puzzle."""
    return {"member": puzzle, "actor": player, "present": random.random() < PUZZLES[puzzle]}


async def add_puzzles(url: str, players: Sequence[str]) -> None:
    """Define the item boards, and write their entries and the counters."""
    now_ms = time.time_ns() // 1_000_000
    entries = {
        "counters": [{"member": f"solves:{n}", "add": random.randint(50, 400)} for n in PUZZLES],
        "likes": [like(puzzle, player) for puzzle in PUZZLES for player in players],
        "views": [
            {"member": puzzle, "add": random.randint(100, 900), "at": now_ms - days * DAY_MS}
            for puzzle in PUZZLES
            for days in range(HISTORY_DAYS)
        ],
    }
    async with aiohttp.ClientSession(raise_for_status=True) as session:
        for board, options in _BOARDS.items():
            definition = options | {"members": "items", "ties": "member"}
            await session.put(f"{url}/v1/boards/{board}", json=definition)
        for board, rows in entries.items():
            await session.post(f"{url}/v1/boards/{board}/entries", json={"entries": rows})
