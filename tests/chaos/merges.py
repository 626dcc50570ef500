"""Merges guests into users in random regions, and checks that each point arrives once."""

from __future__ import annotations

import asyncio
import time
from collections import defaultdict
from collections.abc import Callable, Sequence
from itertools import count
from random import Random

import aiohttp

from cluster.expected import BoardSpec
from tests.chaos.clients import REQUEST_S, request
from tests.chaos.judge import reachable
from tests.chaos.latest_wins import POLL_S, SETTLE_S, lost_members
from tests.chaos.ledger import Ledger, Outcome

BOARD = "chaos-merges"
MERGED = BoardSpec(BOARD, "sum")
WRITES_PER_PAIR = 8  # few, so that a lost disk excuses few


class Merges:
    """The amounts that each guest and its user have sent, by the guest and the outcome."""

    def __init__(self) -> None:
        self.amounts = defaultdict[tuple[str, Outcome], list[int]](list)

    async def run(self, urls: Sequence[str], seed: int, until: Callable[[], bool]) -> None:
        """Write and merge until `until()`."""
        chance, writes = Random(f"{seed} merges"), count()
        async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(REQUEST_S)) as session:
            while not until():
                guest, amount = f"guest-{next(writes) // WRITES_PER_PAIR}", chance.randint(1, 100)
                entry = {"member": chance.choice((guest, guest, f"user-{guest}")), "add": amount}
                path = f"{chance.choice(urls)}/v1/boards/{BOARD}/entries"
                outcome, _ = await request(session, "POST", path, entry)
                self.amounts[guest, outcome].append(amount)
                await _merge(session, chance.choice(urls), guest)
                await asyncio.sleep(2 * POLL_S)

    async def judge(self, ledger: Ledger, urls: Sequence[str]) -> list[str]:
        """Repeat each merge until all regions serve its sum, unless it lost a last copy."""
        lost = {name.removeprefix("user-") for name in lost_members(ledger, BOARD)}
        async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(REQUEST_S)) as session:
            for guest in sorted({guest for guest, _ in self.amounts} - lost):
                sums = reachable(
                    sum(self.amounts[guest, Outcome.OK]), self.amounts[guest, Outcome.INDEFINITE]
                )
                allowed = [{f"user-{guest}": total} if total else {} for total in sums]
                deadline_s = time.monotonic() + SETTLE_S
                for url in urls:
                    while (served := await _merged_scores(session, url, guest)) not in allowed:
                        if time.monotonic() > deadline_s:
                            return [f"{url} serves {served}, not one of {allowed}"]
                        await asyncio.sleep(POLL_S)
        return []


async def _merge(session: aiohttp.ClientSession, url: str, guest: str) -> None:
    await request(session, "POST", f"{url}/v1/members/{guest}/merge", {"into": f"user-{guest}"})


async def _merged_scores(session: aiohttp.ClientSession, url: str, guest: str) -> object:
    await _merge(session, url, guest)
    body = {"members": [guest, f"user-{guest}"]}
    outcome, page = await request(session, "POST", f"{url}/v1/boards/{BOARD}/among", body)
    if outcome is not Outcome.OK:
        return outcome
    return {row["member"]: row["score"] for row in page["entries"]}
