"""Decides whether a correction or a rewind may change a closed window: only while it is held.

The check and the write are two steps, so a release can come between them, as it can in another
region. The change is then late; docs/reference/final-standings.md has the concurrent outcomes.
"""

from __future__ import annotations

from functools import partial

from agent.boards.catalog import Board
from agent.boards.finals.protocol import certifiable
from agent.region.shard_client import ShardCall
from agent.replica.features import REPAIRS
from agent.service.dispatch import Context
from agent.service.services import Services
from agent.store.lists.marks import final_in

SHARD_HELD = ShardCall("final_held", bytes, bool)


async def held_space(context: Context, board: Board, window: str, at_ms: int) -> bytes | None:
    """The space of a window if it is held and the caller is an admin; otherwise None.

    Args:
        window: its ID, or its name at `at_ms`.

    Raises:
        Conflict: it is held, but an agent of 0.10.0 could release it without a revision.
        Unavailable: shard 0 does not respond.
    """
    services = context.services
    board_window = board.place(board.resolve(window, at_ms, or_bucket=True))
    if board_window.is_combined or not certifiable(board_window):
        return None
    if board_window.closes_ms > services.board_now_ms() or not context.caller.has_scope("admin"):
        return None
    is_held = await SHARD_HELD.run_in(services, 0, board_window.space)
    return board_window.space if is_held else None


@SHARD_HELD
async def _is_held(services: Services, space: bytes) -> bool:
    final = await services.async_store.read(partial(final_in, space=space))
    if final.is_held:
        services.queue.state.ring.require(REPAIRS)
    return final.is_held
