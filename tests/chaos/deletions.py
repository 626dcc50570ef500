"""Deletes final standings under faults: one list expires, one is deleted, and a held one stays."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterable, Sequence
from itertools import cycle, product

import aiohttp

from agent.entry import rfc3339
from tests.chaos.clients import REQUEST_S, request
from tests.chaos.latest_wins import POLL_S, SETTLE_S, lost_members
from tests.chaos.ledger import Ledger, Outcome

EXPIRED, DELETED, HELD = "chaos-expired", "chaos-deleted", "chaos-held"
EXPECTED = {EXPIRED: "final_deleted", DELETED: "final_deleted", HELD: ["ada"]}
FINAL = "windows/season:old/final?generation=0"
SEASON_MS = 5_000


async def define(url: str) -> None:
    """Define the boards, each with one entry in a short season."""
    async with aiohttp.ClientSession(raise_for_status=True) as session:
        for board in EXPECTED:
            now_ms, path = time.time_ns() // 10**6, f"{url}/v1/boards/{board}"
            window = {"name": "season:old", "grace": "0s", "keep": "1s", "keep_finals": "1s"}
            window |= {"start": rfc3339(now_ms), "end": rfc3339(now_ms + SEASON_MS)}
            review = None if board == EXPIRED else "manual"
            await session.put(path, json={"rule": "sum", "windows": [window], "review": review})
            await session.post(f"{path}/entries", json={"member": "ada", "add": 1})


async def run(urls: Iterable[str], until: Callable[[], bool]) -> None:
    """Visit the regions in turn until `until()`."""
    regions = cycle(urls)
    async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(REQUEST_S)) as session:
        while not until():
            await _visit(session, next(regions), DELETED)
            await asyncio.sleep(POLL_S)


async def _visit(session: aiohttp.ClientSession, url: str, board: str) -> object:
    """Read a list's members or its error code. Deletes the board `DELETED` if it has a list."""
    path = f"{url}/v1/boards/{board}"
    outcome, page = await request(session, "GET", f"{path}/{FINAL}")
    if outcome is not Outcome.OK:
        return page and page.get("code")
    if board == DELETED and page.get("entries"):
        await request(session, "DELETE", path)
        await request(session, "DELETE", f"{path}/generations?force=true")
    return [row["member"] for row in page.get("entries", ())]


async def judge(ledger: Ledger, urls: Sequence[str]) -> list[str]:
    """Wait until each region serves what is expected, except of boards that lost a last copy."""
    boards = [board for board in EXPECTED if not lost_members(ledger, board)]
    deadline_s, problems = time.monotonic() + SETTLE_S, []
    async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(REQUEST_S)) as session:
        for board, url in product(boards, urls):
            while (served := await _visit(session, url, board)) != EXPECTED[board]:
                if time.monotonic() > deadline_s:
                    problems.append(f"{url} serves {served} for {board}, not {EXPECTED[board]}")
                    break
                await asyncio.sleep(POLL_S)
    return problems
