"""The action that deletes a board's generations."""

from __future__ import annotations

import msgspec
import structlog

from agent.boards.catalog import Board
from agent.errors import Conflict, Malformed, Unavailable
from agent.replica.board_changes import Delete
from agent.service.boards.losses.assessment import assess
from agent.service.boards.losses.statement import DeletedLists, Losses
from agent.service.boards.previews import preview
from agent.service.dispatch import Context, Request, action
from agent.service.finals.lookup import board_of, check_converted, generation_of


class DeletionAnswer(msgspec.Struct):
    """What a deletion removes, as stored in this region.

    windows: the number of windows with scores. They are freed once every agent has the deletion.
    held: the windows that are held for review, and will never be released.
    changed: false if these generations were deleted already.
    preview: true if nothing was stored.
    """

    board: str
    first_generation: int
    last_generation: int
    windows: int
    finals: list[DeletedLists]
    held: list[str]
    changed: bool
    preview: bool
    losses: Losses | msgspec.UnsetType = msgspec.UNSET


class DeleteBoard(Request, kw_only=True):
    """One generation, those before one, or by default all of them. `preview` stores nothing."""

    board: str
    generation: int | None = None
    before: int | None = None
    force: bool = False
    preview: bool = False


@action("admin", writes=True, placement="policy")
async def delete_board(context: Context, request: DeleteBoard) -> DeletionAnswer:
    """Permanently delete the scores and standings of a retired board or of earlier generations."""
    services, name = context.services, request.board
    first, last = _generations(board_of(services, name), request)
    deletion = Delete(name, first, last)
    _, changed = preview(services, deletion)  # rejects a generation that is in use
    check_converted(services, b"")
    assessment = await assess(services, deletion, is_preview=request.preview)
    losses, held = assessment.losses, assessment.held
    if losses.unknown_shards:  # `windows` would be too low
        message = f"shard {losses.unknown_shards[0]} did not respond, so its losses are unknown"
        raise Unavailable("busy", message, hint="retry when every shard is up")
    if held and not request.force:
        more = f" and {len(held) - 1} more are" if held[1:] else " is"
        raise Conflict(
            "final_conflict",
            f"board: {held[0]}{more} held for review, so no prizes were paid",
            hint="approve and pay first, or use `force` to delete without a release",
        )
    if not request.preview:
        receipt = await services.queue.submit(deletion)  # this cannot be undone
        changed = bool(receipt.changed)
        if changed:
            by = context.caller.name
            structlog.get_logger().info("board_deleted", board=name, first=first, last=last, by=by)
    windows = sum(
        len(ids) for series, ids in assessment.scored.items() if first <= series.generation <= last
    )
    finals = assessment.deleted_finals or []
    return DeletionAnswer(
        name, first, last, windows, finals, held, changed, request.preview, losses
    )


def _generations(board: Board, request: DeleteBoard) -> tuple[int, int]:
    """The first and the last generation that a request selects."""
    if request.before is None:
        return request.generation or 0, generation_of(board, request.generation)
    if request.generation is not None:
        raise Malformed("before: cannot be combined with `generation`")
    if request.before < 1:
        raise Malformed("before: must be at least 1, because the first generation is 0")
    return 0, generation_of(board, request.before - 1)
