"""Plays a league with short windows in random regions, and checks its seats, moves and tiers."""

from __future__ import annotations

import asyncio
import time
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field
from math import ceil
from random import Random
from typing import Any, NamedTuple

import aiohttp

from agent.entry import rfc3339
from cluster.local_ring.agent import LocalAgent
from tests.chaos.clients import REQUEST_S, request
from tests.chaos.latest_wins import POLL_S, SETTLE_S, SHOWN_MAX, lost_members
from tests.chaos.ledger import Ledger, Outcome
from tests.oracles.leagues import ExpectedLeague, Seated

BOARD = "chaos-league"
LEAGUE: Mapping[str, Any] = {
    "name": "league",
    "size": 3,
    "min_score": 2,
    "tiers": [
        {"name": "bronze", "promote": 1},
        {"name": "silver", "promote": 1, "relegate": 1},
        {"name": "gold", "relegate": 2, "size": "all"},
    ],
}
PLAYERS = tuple(f"player-{number}" for number in range(12))
WINDOW_S_MIN, WINDOWS_MAX = 3, 20
THINK_S = (0.0, 0.3)


class Served(NamedTuple):
    """What one region serves: by window its rows with their moves, and each player's tier."""

    windows: dict[str, list[tuple[Seated, str | None]]]
    tiers: dict[str, str]


@dataclass(slots=True)
class Season:
    """By window, the members with an acknowledged entry."""

    played: defaultdict[str, set[str]] = field(default_factory=lambda: defaultdict(set))
    end_s: float = 0.0

    async def define(self, url: str, seconds: float) -> None:
        """Define the board. Its windows end with the run, so that the ring becomes quiet."""
        every_s, start_s = max(WINDOW_S_MIN, ceil(seconds / WINDOWS_MAX)), int(time.time())
        self.end_s = start_s + every_s * max(2, seconds // every_s)
        bounds = {"start": rfc3339(start_s * 1000), "end": rfc3339(int(self.end_s * 1000))}
        window = {"name": "season:round", "every": f"{every_s}s", "grace": "0s", **bounds}
        body = {"rule": "sum", "windows": [window], "groups": [LEAGUE]}
        async with aiohttp.request("PUT", f"{url}/v1/boards/{BOARD}", json=body) as response:
            response.raise_for_status()

    async def run(
        self, ledger: Ledger, urls: Mapping[str, str], seed: int, until: Callable[[], bool]
    ) -> None:
        """Write until `until()`, or until the last window has ended."""
        chance = Random(f"{seed} league")
        async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(REQUEST_S)) as session:
            while not until() and time.time() < self.end_s:
                agent, member = chance.choice([*urls]), chance.choice(PLAYERS)
                url, entry = f"{urls[agent]}/v1/boards/{BOARD}/entries", {"member": member}
                outcome, answer = await request(session, "POST", url, entry | {"add": 1})
                ledger.count(agent, outcome)
                for window in answer["entries"][0]["score"] if outcome is Outcome.OK else ():
                    self.played[window].add(member)
                await asyncio.sleep(chance.uniform(*THINK_S))

    def wrong(self, served: Served, lost: Collection[str]) -> list[str]:
        """Replay the windows. Members in `lost` had a cell that only a lost disk held."""
        oracle, problems = ExpectedLeague(LEAGUE), list[str]()
        for window in sorted({*self.played, *served.windows}):
            listed = served.windows.get(window, [])
            rows = [row for row, _ in listed]
            if missing := self.played[window] - {*lost, *(row.member for row in rows)}:
                return [*problems, f"{window} is not certified with {sorted(missing)}"]
            if unseated := [row.member for row in rows if not row.division]:
                return [*problems, f"{window} was certified WITHOUT SEATS for {unseated}"]
            problems += (f"{window}: {each}" for each in oracle.seat_problems(rows))
            if (moves := {row.member: move for row, move in listed}) != oracle.certify(rows):
                problems.append(f"{window} has WRONG MOVES: {moves} for {rows}")
        return problems + [
            f"{member} has the tier {tier}, not {oracle.tier(member)}"
            for member, tier in served.tiers.items()
            if tier != oracle.tier(member)
        ]

    async def judge(self, ledger: Ledger, agents: Iterable[LocalAgent]) -> list[str]:
        """Wait until every region serves what the oracle derives from its final standings."""
        lost, problems = lost_members(ledger, BOARD), list[str]()
        deadline_s = time.monotonic() + SETTLE_S
        for agent in agents:
            while True:
                try:
                    wrong = self.wrong(await _served(agent.first_url), lost)
                except (aiohttp.ClientError, TimeoutError) as error:
                    wrong = [f"{type(error).__name__}: {error}"]
                if not wrong or time.monotonic() > deadline_s:
                    break
                await asyncio.sleep(POLL_S)
            problems += (f"league in {agent.name}: {each}" for each in wrong)
        return problems[:SHOWN_MAX]


async def _served(url: str) -> Served:
    board, served = f"{url}/v1/boards/{BOARD}", Served({}, {})
    async with aiohttp.ClientSession(raise_for_status=True) as session:

        async def get(where: str) -> Any:
            async with session.get(where) as response:
                return await response.json()

        for final in (await get(f"{url}/v1/finals?board={BOARD}&limit=100"))["finals"]:
            rows = served.windows[final["window"]] = []
            for row in (await get(f"{board}/windows/{final['window']}/final?limit=100"))["entries"]:
                place = row["groups"].get("league", {})
                division = place.get("group", "").partition(":")[2]
                seated = Seated(row["member"], division, row["score"], place.get("vacant_seats", 0))
                rows.append((seated, place.get("move")))
        for member in PLAYERS:
            served.tiers[member] = (await get(f"{board}/groups/league/tiers/{member}"))["tier"]
    return served
