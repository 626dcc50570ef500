"""Actions that list the certified windows that need attention, and release held ones."""

from __future__ import annotations

from typing import Annotated

import msgspec
import structlog

from agent.boards.finals.protocol import Certificate
from agent.boards.windows.retention_marks import window_fields
from agent.crdt.space import decode_space
from agent.errors import Changed, Conflict
from agent.finals.certified import disqualified_from
from agent.finals.steps import gets_final, is_undecided
from agent.replica.final_marks import AddMarks, approval_cell
from agent.service.answers import time_text
from agent.service.dispatch import Context, Request, action
from agent.service.finals.list_reads import read_list
from agent.service.finals.lookup import (
    FinalRequest,
    RequestedFinal,
    board_of,
    certificate_of,
    check_converted,
    find_final,
)
from agent.service.finals.names import name_of
from agent.service.services import Services
from agent.store.lists.marks import final_in
from agent.store.snapshot import SqliteSnapshot


class ReviewAnswer(msgspec.Struct):
    """The review of a certified window.

    version, hash: of its current final standings.
    held: the feed omits it until it is released.
    release_at: when it is released without an approval, unless it needs a revision; or null.
    needs_revision: its final standings have a disqualified member, and can still be revised.
    """

    board: str
    generation: int
    window: str
    version: int
    hash: str
    held: bool
    release_at: str | None
    needs_revision: bool


class ReviewsAnswer(msgspec.Struct):
    """The windows that are held or need a revision, sorted by board and window."""

    windows: list[ReviewAnswer]


class ListReviews(Request):
    """Of all boards, or of one."""

    board: str | None = None


class Approval(msgspec.Struct, forbid_unknown_fields=True):
    """The `hash` of the final standings that were reviewed."""

    hash: Annotated[str, msgspec.Meta(pattern="^[0-9a-f]{64}$")]


class ApproveFinal(FinalRequest, kw_only=True):
    """A window to release."""

    approval: Approval


async def needs_revision(services: Services, requested: RequestedFinal) -> bool:
    """Whether the current list has a disqualified member, and the window has not expired."""
    state, current = services.queue.state, requested.final.in_force
    if current is None or not gets_final(requested.space, state):
        return False
    members = disqualified_from(requested.space, state.bans)
    return bool(members) and await read_list(
        services, requested, current, lambda reader: any(reader.find_all(members))
    )


async def _review(
    services: Services, requested: RequestedFinal, current: Certificate
) -> ReviewAnswer:
    return ReviewAnswer(
        board=requested.board.name,
        generation=requested.generation,
        window=requested.window,
        version=current.version,
        hash=current.hash.hex(),
        held=requested.final.is_held,
        release_at=time_text(requested.final.release_ms),
        needs_revision=await needs_revision(services, requested),
    )


@action("read", boards="any", placement="policy")
async def list_reviews(context: Context, request: ListReviews) -> ReviewsAnswer:
    """List the certified windows that are held for review or need a revision.

    A token that is restricted to some boards must set `board`.
    """
    services = context.services
    if request.board is None:
        context.caller.check_all_boards()
    else:
        board_of(services, request.board)
    check_converted(services, b"")
    spaces, catalog = services.certifier.windows_to_review(), services.queue.state.catalog

    def read(snapshot: SqliteSnapshot) -> list[RequestedFinal]:
        return [
            RequestedFinal(
                board, at.generation, name_of(snapshot, space), space, None, final, False
            )
            for space in spaces
            if (at := decode_space(space)) and request.board in (None, at.board)
            if (board := catalog.find(at.board)) and (final := final_in(snapshot, space)).in_force
        ]

    reviews = [
        await _review(services, each, current)
        for each in await services.async_store.read(read)
        if (current := each.final.in_force)
    ]
    due = (each for each in reviews if each.held or each.needs_revision)
    return ReviewsAnswer(sorted(due, key=lambda each: (each.board, each.generation, each.window)))


@action("admin", writes=True, placement="policy")
async def approve_final(context: Context, request: ApproveFinal) -> ReviewAnswer:
    """Release a held window to the feed in all regions. Repeating this changes nothing."""
    services = context.services
    requested = await find_final(services, request)
    check_converted(services, requested.space)
    current = await certificate_of(services, requested, None)
    review, state = await _review(services, requested, current), services.queue.state
    if request.approval.hash != review.hash:
        raise Changed(
            "final_changed",
            f"hash: {review.window} is now version {review.version}, with the hash {review.hash}",
            hint="review that version, and approve its hash",
        )
    if not review.held:
        return review
    for is_blocked, why, hint in (
        (
            is_undecided(requested.space, requested.final, state),
            "is being revised",
            "review the new version",
        ),
        (
            requested.final.conflict and gets_final(requested.space, state),
            "has conflicting certificates",
            "revise it",
        ),
        (review.needs_revision, "has a disqualified member", "revise it, or reinstate the member"),
    ):
        if is_blocked:
            raise Conflict("final_conflict", f"{review.window} {why}", hint=hint)
    mark = approval_cell(state.shard, requested.space, current.version, services.board_now_ms())
    await services.queue.submit(AddMarks((mark,)))
    fields = {**window_fields(requested.space), "hash": review.hash, "by": context.caller.name}
    structlog.get_logger().info("final_approved", **fields)
    return msgspec.structs.replace(review, held=False, release_at=None)
