"""The board `trophies` of `tallyring try`: countries, a daily league, and yesterday's rewards."""

from __future__ import annotations

import asyncio
import random
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from datetime import date, timedelta
from typing import Any

import aiohttp

from cluster.local_ring.board_spec import DAY_MS, BoardSpec, WindowSpec
from cluster.local_ring.ring import RingError

# The long grace period lets `start_league` write the matches of earlier days.
TROPHY_BOARD = BoardSpec(
    "trophies", "sum", windows=(WindowSpec("all"), WindowSpec("day", grace_days=3, keep_days=8))
)
COUNTRIES = ("DE", "BR", "JP", "NG", "US")
TROPHIES = (20, 40)  # for one win
EARLIER_TROPHIES = (900, 2_200)  # won per earlier day; too close together for a sudden jump
CHEATED_TROPHIES = 25_000  # by yesterday's winner
LEAD_TROPHIES = 500  # after overtaking; the random matches take many minutes to undo that
BANDS = ({"name": "gold", "top": 3}, {"name": "silver", "top_percent": 25})
TIERS = (
    {"name": "minor", "promote": 3},
    {"name": "major", "relegate": 3, "bands": [{"name": "champion", "top": 1}], "size": "all"},
)
GROUPINGS = ({"name": "country"}, {"name": "league", "size": 6, "tiers": TIERS})
# The earlier days are the same in every run. With this seed the first of 24 players, whom the
# examples show, has a reward from yesterday and a seat in a full division today.
HISTORY_SEED = 1990
POLL_S, COMPLETE_S = 0.1, 120.0


def win(
    players: Sequence[str], player: str, at_ms: int, trophies: tuple[int, int] = TROPHIES
) -> dict[str, Any]:
    """The entry of a player who has won. Its position in `players` decides its country."""
    number = players.index(player)
    groups = {"country": COUNTRIES[number % len(COUNTRIES)]}
    return {"member": player, "add": random.randint(*trophies), "at": at_ms, "groups": groups}


async def start_league(url: str, players: Sequence[str]) -> str:
    """Add groups, bands and arrows to TROPHY_BOARD, and play two days and today's first matches.

    The earlier days are then closed, so the agents certify them in turn, and seat the players in
    the tiers that follow. Returns yesterday's ID.
    """
    now_ms = time.time_ns() // 1_000_000
    history = random.Random(HISTORY_SEED)
    entries = [
        win(players, player, now_ms - days * DAY_MS) | {"add": history.randint(*EARLIER_TROPHIES)}
        for days in (2, 1)
        for player in players
    ]
    max(entries[len(players) :], key=lambda entry: entry["add"])["add"] = CHEATED_TROPHIES
    entries += [win(players, player, now_ms) for player in players]
    board = f"{url}/v1/boards/trophies"
    async with aiohttp.ClientSession(raise_for_status=True) as session:
        await session.patch(
            board, json={"bands": BANDS, "groups": GROUPINGS[:1], "review": "manual"}
        )
        await session.post(f"{board}/entries", json={"entries": entries})
        windows = [{"name": "all", "keep_yesterday": True}, {"name": "day", "grace": "0s"}]
        await session.patch(board, json={"windows": windows, "groups": GROUPINGS})
    return time.strftime("day:%Y-%m-%d", time.gmtime((now_ms - DAY_MS) // 1000))


async def until_complete(url: str, players: Sequence[str], yesterday: str) -> None:
    """Wait until a region serves yesterday's rewards, and each player's name and seat of today.

    The day before is then approved, so that only yesterday is held.

    Raises:
        RingError: it does not after COMPLETE_S.
    """
    day = date.fromisoformat(yesterday.removeprefix("day:"))
    today = f"day:{day + timedelta(days=1)}"
    paths = [f"entries/{player}?window={today}&group=league&profiles=true" for player in players]
    paths += [f"windows/{yesterday}/final/{players[0]}?profiles=true"]
    async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(COMPLETE_S)) as session:
        for path in paths:
            await _poll(session, f"{url}/v1/boards/trophies/{path}", lambda row: row.get("profile"))
        earlier = f"{url}/v1/boards/trophies/windows/day:{day - timedelta(days=1)}"
        async with session.get(f"{earlier}/final?limit=1") as response:
            certificate = (await response.json()).get("certificate")
        if certificate:
            await session.post(f"{earlier}/approve", json={"hash": certificate["hash"]})


async def overtake(urls: Sequence[str]) -> None:
    """Let the third player pass the second, so that the top rows have arrows in every region.

    Raises:
        RingError: a region has not copied yesterday's ranks, or lacks the write, after COMPLETE_S.
    """
    path = "/v1/boards/trophies/entries"
    async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(COMPLETE_S)) as session:
        top = f"{path}?limit=3&compare=yesterday"
        pages = [await _poll(session, url + top, _has_earlier_ranks) for url in urls]
        _, second, third = pages[0]["entries"]
        entry = {"member": third["member"], "add": second["score"] - third["score"] + LEAD_TROPHIES}
        async with session.post(urls[0] + path, json=entry, raise_for_status=True) as response:
            position = (await response.json())["position"]
        for url in urls:
            await _poll(session, f"{url}{path}?after={position}", bool)


def _has_earlier_ranks(page: dict[str, Any]) -> bool:
    return page["compared"]["state"] in ("taken", "late")


async def _poll(
    session: aiohttp.ClientSession, url: str, is_complete: Callable[[dict[str, Any]], object]
) -> dict[str, Any]:
    deadline_s = time.monotonic() + COMPLETE_S
    while time.monotonic() < deadline_s:
        with suppress(aiohttp.ClientError, TimeoutError):
            async with session.get(url, raise_for_status=True) as response:
                document: dict[str, Any] = await response.json()
            if is_complete(document):
                return document
        await asyncio.sleep(POLL_S)
    raise RingError(f"{url} lacks sample data after {COMPLETE_S:.0f} s")
