"""Actions that list the certified windows that need attention, and release held ones."""

from __future__ import annotations

from typing import Annotated

import msgspec
import structlog

from agent.boards.finals.protocol import Certificate
from agent.boards.windows.retention_marks import window_fields
from agent.crdt.space import decode_space
from agent.errors import IN_PROGRESS, Changed, Conflict, Unavailable
from agent.finals.reviews import Blocker, Review
from agent.finals.steps import gets_final
from agent.replica.final_marks import AddMarks, approval_cell, settlement_cell
from agent.service.answers import time_text
from agent.service.dispatch import Context, Request, action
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

_AS_IS = "set `as_is` (--as-is) to pay it as it is"
_REJECTIONS: dict[Blocker, tuple[str, str]] = {
    "unrevisable": ("may be outdated and cannot be revised", f"review its winners, and {_AS_IS}"),
    "revising": ("is being revised", "review the new version"),
    "conflict": ("has conflicting certificates", "revise it"),
    "needs_revision": (
        "needs a revision",
        f"revise it ('tallyring certify --revise'), or {_AS_IS}",
    ),
}


class ReviewAnswer(msgspec.Struct):
    """The review of a certified window.

    version, hash: of its current final standings.
    held: the feed omits it until it is released.
    release_at: when it is revised if necessary, and released without an approval; or null.
    needs_revision: it can still be revised, and has a disqualified member; or it is held, and a
        revision would change a corrected score, or change a band or a promotion because of a
        moderator's act other than an erasure.
    blocked_by: why a held window cannot be released now, or null. `unrevisable`: it may need a
        revision that is no longer possible, as after a reset. `unchecked`: its dry run is
        outdated, or a shard did not respond.
    waits_for: the agents not heard from since `release_at`. An approval does not wait for them.
    overdue: it is held beyond its `keep`, which also delays the deletion of later windows.
    """

    board: str
    generation: int
    window: str
    version: int
    hash: str
    held: bool
    release_at: str | None
    needs_revision: bool
    blocked_by: Blocker | None = None
    waits_for: list[str] = []
    overdue: bool = False


class ReviewsAnswer(msgspec.Struct):
    """The windows that are held or need a revision, sorted by board and window."""

    windows: list[ReviewAnswer]


class ListReviews(Request):
    """Of all boards, or of one."""

    board: str | None = None


class Approval(msgspec.Struct, forbid_unknown_fields=True):
    """The `hash` of the final standings that were reviewed.

    as_is: release them even if they need a revision, or cannot be checked. If they have a conflict
        that can no longer be revised, this also clears its `final_conflict` alarm.
    """

    hash: Annotated[str, msgspec.Meta(pattern="^[0-9a-f]{64}$")]
    as_is: bool = False


class ApproveFinal(FinalRequest, kw_only=True):
    """A window to release."""

    approval: Approval


def _answer(
    services: Services, requested: RequestedFinal, current: Certificate, review: Review
) -> ReviewAnswer:
    board_window = services.queue.state.catalog.window_of(requested.space)
    expires_ms = board_window.expires_ms if board_window and requested.final.is_held else None
    return ReviewAnswer(
        board=requested.board.name,
        generation=requested.generation,
        window=requested.window,
        version=current.version,
        hash=current.hash.hex(),
        held=requested.final.is_held,
        release_at=time_text(requested.final.release_ms),
        needs_revision=review.needs_revision,
        blocked_by=review.blocked_by,
        waits_for=[*review.waits_for],
        overdue=expires_ms is not None and expires_ms <= services.board_now_ms(),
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

    windows = await services.async_store.read(read)
    by_space = await services.reviews.current({each.space: each.final for each in windows})
    reviews = [
        _answer(services, each, current, by_space[each.space])
        for each in windows
        if (current := each.final.in_force)
    ]
    due = (each for each in reviews if each.held or each.needs_revision)
    return ReviewsAnswer(sorted(due, key=lambda each: (each.board, each.generation, each.window)))


@action("admin", writes=True, placement="policy")
async def approve_final(context: Context, request: ApproveFinal) -> ReviewAnswer:
    """Release a held window to the feed in all regions. Repeating this changes nothing.

    Retry on `busy`: the window is checked by a dry run, which takes longer for a large one.
    """
    services = context.services
    requested = await find_final(services, request)
    check_converted(services, requested.space)
    current = await certificate_of(services, requested, None)
    check = services.reviews.last_known if request.approval.as_is else services.reviews.for_approval
    review = _answer(services, requested, current, await check(requested.space, requested.final))
    if request.approval.hash != review.hash:
        raise Changed(
            "final_changed",
            f"hash: {review.window} is now version {review.version}, with the hash {review.hash}",
            hint="review that version, and approve its hash",
        )
    if request.approval.as_is:
        await _settle_conflict(context, requested, current.version)
    if not review.held:
        return review
    blocker, as_is = review.blocked_by, request.approval.as_is
    if blocker == "unchecked" and not as_is:
        cause = services.reviews.errors.get(requested.space) or services.reviews.loop.error
        detail = f"cannot be checked: {cause}" if cause else "is being checked by a dry run"
        code = "busy" if cause else IN_PROGRESS
        raise Unavailable(code, f"{review.window} {detail}", hint=f"retry, or {_AS_IS}")
    if blocker is not None and (blocker in ("revising", "conflict") or not as_is):
        why, hint = _REJECTIONS[blocker]
        raise Conflict("final_conflict", f"{review.window} {why}", hint=hint)
    shard = services.queue.state.shard
    mark = approval_cell(shard, requested.space, current.version, services.board_now_ms())
    await services.queue.submit(AddMarks((mark,)))
    fields = {**window_fields(requested.space), "hash": review.hash, "by": context.caller.name}
    structlog.get_logger().info("final_approved", **fields, as_is=as_is)
    return msgspec.structs.replace(
        review, held=False, release_at=None, blocked_by=None, waits_for=[], overdue=False
    )


async def _settle_conflict(context: Context, requested: RequestedFinal, version: int) -> None:
    """Record that an operator has dealt with a conflict, if a revision is no longer possible."""
    services, space, final = context.services, requested.space, requested.final
    state = services.queue.state
    if final.has_unsettled_conflict and not gets_final(space, state):
        mark = settlement_cell(
            state.shard, space, version, final.settlement, services.board_now_ms()
        )
        await services.queue.submit(AddMarks((mark,)))
        fields = {**window_fields(space), "by": context.caller.name}
        structlog.get_logger().info("finals_conflict_settled", **fields)
