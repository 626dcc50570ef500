"""The `after` query parameter: delays a read until it includes an earlier write."""

from __future__ import annotations

from agent.api.call import Call
from agent.boards.catalog import BoardWindow
from agent.region.waiting import deadline, shown_after, stored_after


async def wait_stored(call: Call, until_s: float | None = None) -> None:
    """Wait until this agent's database includes the write of `after`; or `too_stale`."""
    after = call.query["after"]
    if after is not None:
        await stored_after(call.services, after, until_s or deadline(call.services))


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
