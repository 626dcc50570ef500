"""Reads boards of fixed scores throughout a run, so that a partly rebuilt window is noticed."""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from random import Random
from typing import Any, NamedTuple

import aiohttp

from cluster.local_ring.ring import READY_S, RingError
from tests.chaos.clients import REQUEST_S, request
from tests.chaos.judge import SHOWN_MAX
from tests.chaos.ledger import Ledger, Loss

LARGE, TINY = "fixed-large", "fixed-tiny"
MEMBERS_PER_SHARD = 2_200  # more than one chunk of a rebuild
PAGE = 3  # also the members of the tiny board
BATCH = 1_000
READ_S = 0.1
RESULTS = ("right", "rebuilding", "unavailable", "catching_up", "wrong")
UNAVAILABLE = ("busy", "rank_store_down")
MISSING = ("unknown_board", "not_ranked")


class Read(NamedTuple):
    """A read of the member with a rank or, without one, of the top-N page."""

    board: str
    members: int
    rank: int | None = None

    async def send(self, session: aiohttp.ClientSession, server: str) -> Any:
        """Return the response's JSON, or None without one."""
        suffix = f"?limit={PAGE}" if self.rank is None else f"/fixed-{self.rank}"
        url = f"{server}/v1/boards/{self.board}/entries{suffix}"
        with suppress(aiohttp.ClientError, TimeoutError, ValueError):
            async with session.get(url, headers={"Cache-Control": "no-cache"}) as response:
                return await response.json(content_type=None)
        return None

    def entry(self, rank: int) -> dict[str, Any]:
        """The member and score that belong at a rank."""
        return {"member": f"fixed-{rank}", "score": self.members + 1 - rank}

    def is_right(self, response: Any) -> bool:
        """Whether a response has the expected total, members, scores and ranks."""
        if response is None or response.get("total") != self.members:
            return False
        ranks = range(1, PAGE + 1) if self.rank is None else [self.rank]
        return [self.entry(rank) | {"rank": rank} for rank in ranks] == [
            {name: row[name] for name in ("member", "score", "rank")}
            for row in response.get("entries", [response])
        ]

    def result(self, response: Any, region: str, losses: Sequence[Loss]) -> str:
        """Classify a response as one of RESULTS.

        Only a replaced disk justifies missing scores: in its region while `as_of` is unknown, and
        everywhere if it had their last copy.
        """
        if self.is_right(response):
            return "right"
        if response is None or (code := response.get("code")) in UNAVAILABLE:
            return "unavailable"
        if code == "rebuilding":
            return "rebuilding"
        may_be_behind = code in MISSING if code else None in response["as_of"].values()
        is_excused = any(
            (may_be_behind and loss.agent == region)
            or any(board == self.board for board, _ in loss.members)
            for loss in losses
        )
        return "catching_up" if is_excused else "wrong"


@dataclass(slots=True)
class FixedBoards:
    """The number of reads by result, and the first wrong responses."""

    pages: tuple[Read, ...] = ()
    counts: Counter[str] = field(default_factory=lambda: Counter(dict.fromkeys(RESULTS, 0)))
    problems: list[str] = field(default_factory=list)

    async def fill(self, servers: Sequence[str], shards: int) -> None:
        """Write the boards, and wait until all servers rank them; RingError if one does not."""
        self.pages = Read(LARGE, MEMBERS_PER_SHARD * shards), Read(TINY, PAGE)
        deadline_s = time.monotonic() + READY_S

        async def pause(response: Any) -> None:
            if time.monotonic() > deadline_s:
                raise RingError(f"the fixed boards were not served in {READY_S:.0f} s: {response}")
            await asyncio.sleep(READ_S)

        async def write(method: str, path: str, body: object) -> None:
            while True:
                _, response = await request(session, method, f"{servers[0]}/v1/boards/{path}", body)
                if response and not (response.get("code") or response.get("refused")):
                    return
                await pause(response)

        async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(READY_S)) as session:
            for page in self.pages:
                await write("PUT", page.board, {"rule": "best"})
                rows = [page.entry(rank) for rank in range(1, page.members + 1)]
                for at in range(0, page.members, BATCH):
                    await write("POST", f"{page.board}/entries", {"entries": rows[at : at + BATCH]})
            for page in self.pages:
                for server in servers:
                    while not page.is_right(response := await page.send(session, server)):
                        await pause(response)

    async def run(
        self, ledger: Ledger, region: str, server: str, seed: int, until: Callable[[], bool]
    ) -> None:
        """Read pages and ranks at one agent or reader until `until()`."""
        chance = Random(f"{seed} fixed {region}")
        async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(REQUEST_S)) as session:
            while not until():
                page = chance.choice(self.pages)
                read = page._replace(rank=chance.choice((None, chance.randint(1, page.members))))
                response = await read.send(session, server)
                result = read.result(response, region, ledger.losses)
                self.counts[result] += 1
                if result == "wrong" and len(self.problems) < SHOWN_MAX:
                    self.problems.append(f"WRONG RANKS in {region} at {server}: {read}: {response}")
                # A partial window would appear briefly, at the end of a rebuild.
                await asyncio.sleep(READ_S / 5 if result == "rebuilding" else READ_S)
