"""Imports past days in random regions during live entries, and checks that each row counts once."""

from __future__ import annotations

import asyncio
import time
from collections import defaultdict
from collections.abc import Callable, Sequence
from functools import partial
from itertools import count
from random import Random

import aiohttp

from agent.entry import rfc3339
from cluster.expected import BoardSpec
from cluster.expected_windows import DAY_MS, WindowSpec
from tests.chaos.clients import REQUEST_S, request
from tests.chaos.judge import reachable
from tests.chaos.latest_wins import (
    POLL_S,
    SETTLE_S,
    all_items,
    first_date_ms,
    judge_converged,
    lost_members,
)
from tests.chaos.ledger import Ledger, Outcome

BOARD = "chaos-past"
IMPORTED = BoardSpec(BOARD, "sum", windows=(WindowSpec("all"), WindowSpec("day", keep_days=30)))
IMPORTS_PER_MEMBER = 4
AGES_DAYS = (8, 9, 10)  # these days have closed by every skewed clock

Scores = dict[str, dict[str, int]]  # by window and member


class PastImports:
    """Each member's imported amounts by time, and its live amounts by outcome."""

    def __init__(self) -> None:
        self.history: dict[str, dict[int, int]] = {}
        self._live = defaultdict[tuple[str, Outcome], list[int]](list)
        self._complete = set[str]()  # the members of an import that was acknowledged in full
        times = (first_date_ms() - age * DAY_MS for age in AGES_DAYS)
        self._days = {at_ms: f"day:{rfc3339(at_ms)[:10]}" for at_ms in times}

    async def run(self, urls: Sequence[str], seed: int, until: Callable[[], bool]) -> None:
        """Write and import until `until()`. Each import repeats the previous member's rows."""
        chance, imports = Random(f"{seed} past"), count()
        async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(REQUEST_S)) as session:
            while not until():
                member = f"page-{next(imports) // IMPORTS_PER_MEMBER}"
                self.history.setdefault(member, {at: chance.randint(1, 999) for at in self._days})
                path, amount = f"/v1/boards/{BOARD}/entries", chance.randint(1, 100)
                entry = {"member": member, "add": amount}
                outcome, _ = await request(session, "POST", chance.choice(urls) + path, entry)
                self._live[member, outcome].append(amount)
                await self._import(session, chance.choice(urls), [*self.history][-2:])
                await asyncio.sleep(3 * POLL_S)

    async def _import(self, session: aiohttp.ClientSession, url: str, members: list[str]) -> object:
        rows = [
            {"member": member, "score": amount, "at": at_ms}
            for member in members
            for at_ms, amount in self.history[member].items()
        ]
        path = f"{url}/v1/boards/{BOARD}/import/past"
        outcome, summary = await request(session, "POST", path, {"entries": rows})
        if outcome is Outcome.OK and not (summary["refused"] or summary["missed"]):
            self._complete.update(members)
        return summary

    async def judge(self, ledger: Ledger, urls: Sequence[str]) -> list[str]:
        """Repeat only the unfinished and lost imports, then check each region."""
        lost, deadline_s = lost_members(ledger, BOARD), time.monotonic() + SETTLE_S
        self._complete -= lost
        async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(REQUEST_S)) as session:
            while unfinished := sorted(self.history.keys() - self._complete):
                summary = await self._import(session, urls[0], unfinished[:100])
                if time.monotonic() > deadline_s:
                    return [f"an import of the past does not complete: {summary}"]
                await asyncio.sleep(POLL_S)
            readers = [partial(self._scores, session, url) for url in urls]
            problems = await judge_converged("past imports", readers, partial(self._wrong, lost))
            for url in urls:
                for day in self._days.values():
                    path = f"{url}/v1/boards/{BOARD}/windows/{day}/final"
                    _, final = await request(session, "GET", path)
                    if (final or {}).get("code") != "not_certified":
                        problems.append(f"{path} of an imported day returns {final}")
        return problems

    async def _scores(self, session: aiohttp.ClientSession, url: str) -> Scores:
        scores, path = Scores(), f"{url}/v1/boards/{BOARD}/scores"
        for window in ("all", *self._days.values()):
            rows = await all_items(session, path, "scores", {"window": window})
            scores[window] = {row["member"]: row["score"] for row in rows}
        return scores

    def _wrong(self, lost: set[str], scores: Scores) -> list[str]:
        problems = []
        for member, amounts in self.history.items():
            certain = self._live[member, Outcome.OK]
            unknown = self._live[member, Outcome.INDEFINITE]
            if member in lost:
                certain, unknown = [], certain + unknown
            allowed = {self._days[at_ms]: {amount} for at_ms, amount in amounts.items()}
            allowed["all"] = {*reachable(sum(amounts.values()) + sum(certain), unknown)}
            for window, sums in allowed.items():
                if (score := scores[window].get(member)) not in sums:
                    problems.append(f"{BOARD}: {member} has {score} in {window}, not one of {sums}")
        return problems
