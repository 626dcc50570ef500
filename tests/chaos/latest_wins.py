"""What the workloads of profiles and groups share: dated writes, and the wait for one result."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any, TypeVar

import aiohttp
from redis.exceptions import RedisError

from tests.chaos.ledger import Ledger

SETTLE_S = 30.0  # for Redis to be refilled, once the other boards have converged
POLL_S = 0.1
SHOWN_MAX = 20

View = TypeVar("View")


def first_date_ms() -> int:
    """The time from which writes are dated. It is in the past of every skewed clock."""
    return time.time_ns() // 10**6 - 2 * 86_400_000


def lost_members(ledger: Ledger, board: str) -> set[str]:
    """The members of a board that had a cell which only a lost disk held."""
    return {
        name for loss in ledger.losses for its_board, name in loss.members if its_board == board
    }


async def judge_converged(
    subject: str,
    readers: Sequence[Callable[[], Awaitable[View]]],
    wrong: Callable[[View], list[str]],
) -> list[str]:
    """Wait until all readers return the same view, and list its problems."""
    deadline_s = time.monotonic() + SETTLE_S
    while True:
        try:
            views = [await read() for read in readers]
            differing = [index for index, view in enumerate(views) if view != views[0]]
            if not differing:
                return wrong(views[0])[:SHOWN_MAX]
            why = f"the views {differing} of {len(views)} differ from the first"
        except (aiohttp.ClientError, RedisError, TimeoutError) as error:
            why = f"{type(error).__name__}: {error}"
        if time.monotonic() > deadline_s:
            return [f"the {subject} did not converge: {why}"]
        await asyncio.sleep(POLL_S)


async def all_items(
    session: aiohttp.ClientSession, url: str, field: str, query: Mapping[str, str] | None = None
) -> list[Any]:
    """The items in `field` of every page of a list."""
    parameters, items = {"limit": "1000", **(query or {})}, []
    while True:
        async with session.get(url, params=parameters, raise_for_status=True) as response:
            page = await response.json()
        items += page[field]
        if page["next"] is None:
            return items
        parameters["cursor"] = page["next"]
