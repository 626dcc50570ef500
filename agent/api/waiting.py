"""Reads after a write (`?after=POSITION`): wait until the agent and Redis include it.

The order matters. The write may have created or reset the board, so the window of the read is found
after this agent has the write. Redis may get that window a moment later. Where the write went to
several shards, each waits for its part.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from typing import NamedTuple

from agent.api.call import Call
from agent.api.consistency import Position, parse_position
from agent.api.services import Services
from agent.api.shard_client import ShardCall
from agent.boards.catalog import BoardWindow
from agent.errors import Unavailable
from agent.ranks.reads import Query

POLL_S = 0.01  # another agent's write arrives by gossip, which takes far longer than this


class Awaited(NamedTuple):
    """A commit that the ranks of a window are to include, and how long that may take."""

    position: Position
    board: str
    window: str | None
    left_s: float


SHARD_AFTER: ShardCall[Awaited, bool] = ShardCall("after", Awaited, bool)


def deadline(services: Services) -> float:
    """Until when a request that comes now may wait, by the event loop's clock."""
    return asyncio.get_running_loop().time() + services.config.api.after_wait_s


async def wait_stored(call: Call, until_s: float | None = None) -> None:
    """Wait until this agent's database includes the write of `after`; or `too_stale`."""
    after, shards = call.query["after"], call.services.shards
    if after is not None:
        position = parse_position(after, shards.count).get(shards.own)
        if position is not None:
            await _stored(call.services, position, until_s or deadline(call.services))


async def placed_after(
    call: Call, board: str, window: str | None, until_s: float | None = None
) -> BoardWindow:
    """Find a window, once its ranks include the write of `after`; or `too_stale`."""
    after = call.query["after"]
    if after is None:
        return call.services.window(board, window)
    return await shown_after(
        call.services, after, board, window, until_s or deadline(call.services)
    )


async def shown_after(
    services: Services, after: str, board: str, window: str | None, until_s: float
) -> BoardWindow:
    """As `placed_after`, for what a write has answered as its position."""
    shards, left_s = services.shards, until_s - asyncio.get_running_loop().time()
    positions = parse_position(after, shards.count)
    here = positions.pop(shards.own, None)
    waits: list[Awaitable[bool]] = [
        SHARD_AFTER.ask(shards, shard, Awaited(position, board, window, left_s), waits=True)
        for shard, position in positions.items()
    ]
    if here is not None:
        waits.append(_shown(services, Awaited(here, board, window, left_s)))
    await asyncio.gather(*waits)
    return services.window(board, window)


@SHARD_AFTER
async def _shown(services: Services, awaited: Awaited) -> bool:
    """Wait until the ranks of this shard include a write; or `too_stale`."""
    position, board, window, left_s = awaited
    clock = asyncio.get_running_loop().time
    until_s = clock() + left_s
    await _stored(services, position, until_s)
    stamp = (position.inc, position.seq)
    lsn = position.lsn if position.inc == services.queue.state.inc else None
    while True:
        placed = services.window(board, window)  # each time: the board may be reset meanwhile
        left_s = until_s - clock()
        if left_s <= 0 or not await services.projector.wait_for(
            placed.board.name, placed.window.id, left_s, lsn=lsn, stamp=stamp
        ):
            raise _late(services, position)
        services.ranks.require_newest()
        try:
            await services.ranks.views(placed, [Query("page", 0, b"", 0)])
        except Unavailable as error:
            if error.code != "rebuilding":
                raise
        else:
            return True
        await asyncio.sleep(POLL_S)


async def _stored(services: Services, position: Position, until_s: float) -> None:
    try:
        async with asyncio.timeout_at(until_s):
            # An event for each commit would burden every write for a read that is rare.
            while not position.covered(services.queue.state):  # noqa: ASYNC110
                await asyncio.sleep(POLL_S)
    except TimeoutError:
        raise _late(services, position) from None


def _late(services: Services, position: Position) -> Unavailable:
    return Unavailable(
        "too_stale",
        f"after: write {str(position)!r} did not become visible on this agent within"
        f" {services.config.api.after_wait_s:g} s",
        hint="retry, or read without `after`",
    )
