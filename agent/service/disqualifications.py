"""Actions that remove a member from one window, undo that, and list such members.

A disqualification is a ban whose scope is that window; see agent/boards/bans.py.
"""

from __future__ import annotations

from typing import Annotated

import msgspec
from msgspec import UNSET, UnsetType

from agent.boards.bans import window_in
from agent.boards.catalog import BoardWindow
from agent.boards.finals.expired_bans import ban_period, expired_ban
from agent.boards.finals.protocol import Final
from agent.crdt.fingerprint import is_value
from agent.crdt.space import BANS_SPACE
from agent.entry import name_bytes, rfc3339
from agent.errors import Malformed
from agent.replica.moderation import ContinueBans, LiftBan, SetBan
from agent.service.bans import (
    BY_CHARACTERS_MAX,
    REASON_CHARACTERS_MAX,
    ListBans,
    active_bans,
    checked_reason,
)
from agent.service.dispatch import Context, Request, action
from agent.service.erasures import cell_counts
from agent.service.merge_status import MergeStatus, merge_status
from agent.service.services import Services
from agent.store.commit_queue import Receipt
from agent.store.lists.marks import final_in


class DisqualificationAnswer(msgspec.Struct):
    """A member's status in one window after the request.

    hidden: it is disqualified, or banned on the board or globally.
    certified: the window has final standings, which change only through a revision.
    scored: only in PUT responses; whether the member has data on this board.
    merged: only in PUT responses, as for a ban. The other ID may need a disqualification too.
    """

    board: str
    generation: int
    window: str
    member: str
    disqualified: bool
    hidden: bool
    certified: bool
    changed: bool
    position: str
    scored: bool | UnsetType = UNSET
    merged: MergeStatus | UnsetType | None = UNSET


class DisqualificationRequest(msgspec.Struct, forbid_unknown_fields=True):
    """Why the member is disqualified."""

    reason: Annotated[str, msgspec.Meta(extra_json_schema={"maxLength": REASON_CHARACTERS_MAX})] = (
        ""
    )


class _InWindow(Request):
    board: str
    window: str
    member: str


class Disqualify(_InWindow):
    """A member to remove from one window."""

    terms: DisqualificationRequest = msgspec.field(default_factory=DisqualificationRequest)


class Reinstate(_InWindow):
    """The disqualification to undo."""

    reason: str | None = None


@action("admin", writes=True, placement="policy")
async def disqualify(context: Context, request: Disqualify) -> DisqualificationAnswer:
    """Remove a member from one window, open or closed."""
    services, member = context.services, name_bytes(request.member)
    board_window, final = await _find(services, request)
    reason, by = checked_reason(request.terms.reason), context.caller.name[:BY_CHARACTERS_MAX]
    scored = board_window.board.scope in await cell_counts(services, member)
    receipt = await services.queue.submit(SetBan(member, board_window.scope, None, reason, by))
    answer = _answer(services, request, board_window, final, receipt, scored)
    if not board_window.board.has_items:
        answer.merged = await merge_status(services, request.member)
    return answer


@action("admin", writes=True, placement="policy")
async def reinstate(context: Context, request: Reinstate) -> DisqualificationAnswer:
    """Undo a disqualification, or admit a member whose ban has expired to the next revision."""
    services, member = context.services, name_bytes(request.member)
    board_window, final = await _find(services, request)
    reason, by = checked_reason(request.reason or ""), context.caller.name[:BY_CHARACTERS_MAX]
    slots = await services.async_store.read(lambda snapshot: snapshot.slots_of(BANS_SPACE, member))
    intact = [cell for cell in slots if is_value(cell[1])]
    period = ban_period(board_window.space, services.queue.state.catalog, final)
    if (ban := expired_ban(intact, period)) is not None:  # a lift needs something to lift
        await services.queue.submit(ContinueBans(board_window.scope, ((member, ban),), None))
    receipt = await services.queue.submit(LiftBan(member, board_window.scope, reason, by))
    return _answer(services, request, board_window, final, receipt)


async def _find(services: Services, request: _InWindow) -> tuple[BoardWindow, Final]:
    board = services.queue.state.catalog.board(request.board)
    board_window = board.place(board.resolve(request.window, services.board_now_ms()))
    return board_window, await services.async_store.read(
        lambda snapshot: final_in(snapshot, board_window.space)
    )


def _answer(
    services: Services,
    request: _InWindow,
    board_window: BoardWindow,
    final: Final,
    receipt: Receipt,
    scored: bool | UnsetType = UNSET,
) -> DisqualificationAnswer:
    return DisqualificationAnswer(
        board=board_window.board.name,
        generation=board_window.board.generation,
        window=board_window.window.id,
        member=request.member,
        disqualified=isinstance(request, Disqualify),
        hidden=receipt.state.bans.hides(name_bytes(request.member), board_window.scope),
        certified=final.in_force is not None,
        changed=bool(receipt.changed),
        position=services.position(receipt.state),
        scored=scored,
    )


class ListedDisqualification(msgspec.Struct):
    """A member that is removed from a window. `by` is `until` if an expired ban keeps it out."""

    member: str
    board: str
    window: str
    since: str
    reason: str
    by: str


class DisqualificationPage(msgspec.Struct):
    """A page sorted by member, possibly short or empty. Pass `next` as `cursor` until it is null.

    window: the ID of the requested window, if any.
    """

    disqualifications: list[ListedDisqualification]
    window: str | None
    next: str | None


class ListDisqualifications(ListBans):
    """A page of disqualifications, optionally of one member, one board or one of its windows."""

    window: str | None = None


@action("admin", boards="any", placement="policy")
async def list_disqualifications(
    context: Context, request: ListDisqualifications
) -> DisqualificationPage:
    """List disqualifications, except those from before a board's reset."""
    services, catalog = context.services, context.services.queue.state.catalog
    board = None if request.board is None else catalog.board(request.board)
    window = None
    if request.window is not None:
        if board is None:
            raise Malformed("requires `board`", field="window")
        window = board.resolve(request.window, services.board_now_ms()).id

    def is_shown(scope: str) -> bool:
        if (place := window_in(scope)) is None or (its := catalog.find(place[0])) is None:
            return False
        is_current = its.definition is not None and its.generation == place[1]
        is_requested = request.board in (None, its.name) and window in (None, place[2])
        return is_current and is_requested and context.caller.allows(its.name)

    bans, following = await active_bans(services, request, is_shown)
    rows = [
        ListedDisqualification(
            member.decode(errors="replace"),
            place[0],
            place[2],
            rfc3339(ban.at_ms),
            ban.reason,
            ban.by,
        )
        for member, ban in bans
        if (place := window_in(ban.scope))
    ]
    return DisqualificationPage(rows, window, following)
