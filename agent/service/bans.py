"""Actions that ban members from one board or all, lift bans and list them.

A ban wins over any score, in every region, whatever arrives later; how: agent/boards/bans.py.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Annotated, Any

import msgspec
from msgspec import UNSET, UnsetType

from agent.boards.bans import (
    EVERYWHERE,
    ITEM_SCOPE,
    Ban,
    ban_key,
    ban_of,
    bans_in,
    board_in,
    board_scope,
    history_of,
    window_in,
)
from agent.boards.erasures import ban_scope
from agent.crdt.slot import Kind
from agent.crdt.space import BANS_SPACE, DEFINED_NAME
from agent.entry import Time, check_not_seconds, name_bytes, rfc3339, time_ms
from agent.errors import Malformed, OutOfRange, TooLarge
from agent.limits import HISTORY_BANS_MAX, PAGE_DEFAULT, TIME_MS_MAX
from agent.replica.moderation import LiftBan, SetBan
from agent.replica.state import State
from agent.service.answers import time_text
from agent.service.dispatch import Context, ReadAfter, Request, action
from agent.service.erasures import BANS, cell_counts, like_boards, of_player
from agent.service.merge_status import MergeStatus, merge_status
from agent.service.paging import check_open
from agent.service.services import Services
from agent.store.commit_queue import Receipt
from agent.store.snapshot import SqliteSnapshot

REASON_CHARACTERS_MAX = 500
REASON_BYTES_MAX = 900  # of UTF-8: it shares a cell's 1,024 bytes with who and when
BY_CHARACTERS_MAX = 24  # of a token's name, at most 96 bytes
PAGE_CELLS_MAX = 20_000  # read for one page of the list


class _Set(msgspec.Struct, kw_only=True):
    at: str
    by: str
    until: str | None
    reason: str


def _set_as(ban: Ban) -> dict[str, Any]:
    """The last change of a ban: its time, who made it and why, and when the ban ends."""
    until = time_text(ban.until_ms)
    return {"at": rfc3339(ban.at_ms), "by": ban.by, "until": until, "reason": ban.reason}


class BanChange(_Set):
    """An event in a ban's history.

    `banned` is true if the ban was set and false if it was lifted. `by` is the token's name.
    """

    banned: bool


def ban_change(ban: Ban) -> BanChange:
    """Describe one event of a ban's history."""
    return BanChange(ban.on, **_set_as(ban))


class BanAnswer(msgspec.Struct):
    """A member's ban status. `board` is null for a global ban.

    `hidden` is true if this ban or a global ban hides the member. `until`, `reason`, `by` and `at`
    describe the latest change and are null if there is none. `history` lists retained changes,
    newest first. PUT and DELETE responses include `changed` and `position`. PUT responses also
    include `scored`: whether the member has data on this board or in its family (on any board for a
    global ban).
    Their `like_boards` lists the `distinct` boards, if any, where the member's likes still count.
    Their `merged` is `out` if the member was merged into another, `in` if another was merged into
    it, `both`, `unknown` or null. Ban the other ID too. It is absent for an item.
    """

    board: str | None
    member: str
    banned: bool
    hidden: bool
    until: str | None
    reason: str | None
    by: str | None
    at: str | None
    history: list[BanChange]
    changed: bool | UnsetType = UNSET
    position: str | UnsetType = UNSET
    scored: bool | UnsetType = UNSET
    like_boards: list[str] | UnsetType = UNSET
    merged: MergeStatus | UnsetType | None = UNSET


class ListedBan(_Set):
    """An active ban. `board` is null for a global ban."""

    member: str
    board: str | None


class BansAnswer(msgspec.Struct):
    """A page of active bans, sorted by member. A member's bans are never split across pages."""

    bans: list[ListedBan]
    next: str | None


class BanRequest(msgspec.Struct, forbid_unknown_fields=True):
    """Ban parameters.

    `until` is the expiry time as RFC 3339 or Unix milliseconds. Omit it for an indefinite ban.
    """

    until: Time | None = None
    reason: Annotated[str, msgspec.Meta(extra_json_schema={"maxLength": REASON_CHARACTERS_MAX})] = (
        ""
    )


class PutGlobalBan(Request):
    """A ban from all boards."""

    member: str
    terms: BanRequest = msgspec.field(default_factory=BanRequest)


class PutBan(PutGlobalBan, kw_only=True):
    """A ban from one board."""

    board: str


@action("admin", writes=True, placement="policy")
async def put_ban(context: Context, request: PutBan) -> BanAnswer:
    """Ban a member from a board, or update the ban."""
    return await _set(context, request, context.services.state.catalog.scope_of(request.board))


@action("admin", writes=True, placement="policy")
async def put_ban_everywhere(context: Context, request: PutGlobalBan) -> BanAnswer:
    """Ban a member from all boards, or update the global ban."""
    return await _set(context, request, EVERYWHERE)


class DeleteGlobalBan(Request):
    """The global ban to lift."""

    member: str
    reason: str | None = None


class DeleteBan(DeleteGlobalBan, kw_only=True):
    """The ban to lift on one board."""

    board: str


@action("admin", writes=True, placement="policy")
async def delete_ban(context: Context, request: DeleteBan) -> BanAnswer:
    """Lift a member's ban on a board."""
    scope = await _scope_of(context.services, request.board, request.member)
    return await _lift(context, request, scope)


@action("admin", writes=True, placement="policy")
async def delete_ban_everywhere(context: Context, request: DeleteGlobalBan) -> BanAnswer:
    """Lift a member's global ban."""
    return await _lift(context, request, EVERYWHERE)


class ShowBan(Request):
    """A member and a board."""

    board: str
    member: str


@action("admin")
async def show_ban(context: Context, request: ShowBan) -> BanAnswer:
    """Get a member's ban status and history on a board."""
    scope = await _scope_of(context.services, request.board, request.member)
    return await _show(context.services, request.member, scope)


class ShowGlobalBan(Request):
    """The member whose global ban to show."""

    member: str


@action("admin", boards="any")
async def show_ban_everywhere(context: Context, request: ShowGlobalBan) -> BanAnswer:
    """Get a member's global ban status and history."""
    return await _show(context.services, request.member, EVERYWHERE)


async def _scope_of(services: Services, name: str, member: str) -> str:
    """The scope of a board. One that is not in use is rejected, unless it has banned the member."""
    catalog = services.queue.state.catalog
    if DEFINED_NAME.fullmatch(name) and not (
        (board := catalog.defining(name)) and board.definition
    ):
        scopes = (name, board_scope(name, items=True))
        by_key = {ban_key(name_bytes(member), scope): scope for scope in scopes}
        if bans := await services.async_store.read(lambda at: at.values_of(by_key)):
            return by_key[max(bans, key=lambda key: ban_of("", bans[key]).on)]
    return catalog.scope_of(name)


async def _set(context: Context, request: PutGlobalBan, scope: str) -> BanAnswer:
    member = name_bytes(request.member)
    until_ms = _until_ms(request.terms.until, context.services.board_now_ms())
    reason = checked_reason(request.terms.reason)
    cells = await cell_counts(context.services, member)
    board = context.services.state.catalog.defining(board_in(scope))
    scored = board.scope in cells if board else bool(of_player(cells).keys() - {BANS})
    operation = SetBan(member, scope, until_ms, reason, context.caller.name[:BY_CHARACTERS_MAX])
    receipt = await context.services.queue.submit(operation)
    answer = await _changed(context.services, request.member, scope, receipt, scored)
    if not (scored and scope.startswith(ITEM_SCOPE)):  # an item is not an actor
        boards = [name for name in like_boards(context) if answer.board in (None, name)]
        answer.like_boards = boards or UNSET
    if not scope.startswith(ITEM_SCOPE):
        answer.merged = await merge_status(context.services, request.member)
    return answer


async def _lift(context: Context, request: DeleteGlobalBan, scope: str) -> BanAnswer:
    member = name_bytes(request.member)
    check_open(context.services.queue.state, member, scope=ban_scope(scope))
    reason = checked_reason(request.reason or "")
    operation = LiftBan(member, scope, reason, context.caller.name[:BY_CHARACTERS_MAX])
    receipt = await context.services.queue.submit(operation)
    return await _changed(context.services, request.member, scope, receipt)


async def _changed(
    services: Services, name: str, scope: str, receipt: Receipt, scored: bool | UnsetType = UNSET
) -> BanAnswer:
    answer = await _status(services, name, scope, receipt.state)
    answer.changed = bool(receipt.changed)
    answer.position, answer.scored = services.position(receipt.state), scored
    return answer


async def _show(services: Services, name: str, scope: str) -> BanAnswer:
    state = services.queue.state
    check_open(state, name_bytes(name), scope=ban_scope(scope))
    return await _status(services, name, scope, state)


async def _status(services: Services, name: str, scope: str, state: State) -> BanAnswer:
    """The ban and its history, as stored."""
    member = name_bytes(name)
    start = bytes([Kind.FLAG]) + scope.encode() + b"\0"
    most = HISTORY_BANS_MAX * max(1, len(state.ring.agents))
    scopes = {ban_key(member, each): each for each in state.catalog.scopes_over(scope)}
    values, slots = await services.async_store.read(
        lambda at: (at.values_of(scopes), at.slots_from(BANS_SPACE, member, start, b"", most))
    )
    standing = {scopes[key]: ban_of(scopes[key], value) for key, value in values.items()}
    ban = standing.get(scope)
    return BanAnswer(
        board=board_in(scope) or None,
        member=name,
        banned=ban is not None and ban.on,
        hidden=any(each.on for each in standing.values()),
        **(dict.fromkeys(_Set.__struct_fields__) if ban is None else _set_as(ban)),
        history=[ban_change(each) for each in history_of(slots, scope)],
    )


class ListBans(ReadAfter):
    """A page of bans, optionally only those that apply to `board` or to `member`."""

    board: str | None = None
    member: str | None = None
    cursor: str | None = None
    limit: int = PAGE_DEFAULT

    def check_before_waiting(self) -> None:
        """Reject an invalid cursor."""
        if self.cursor is not None:
            name_bytes(self.cursor, "cursor")


@action("admin", boards="any", placement="policy_copy")
async def list_bans(context: Context, request: ListBans) -> BansAnswer:
    """List active bans."""
    catalog = context.services.state.catalog
    board = catalog.defining(request.board or "")

    def is_shown(scope: str) -> bool:
        if board is not None and board.definition is not None:
            return scope in catalog.scopes_over(catalog.scope_of(request.board or ""))
        if scope == EVERYWHERE or window_in(scope):
            return scope == EVERYWHERE
        name = board_in(scope)
        return context.caller.allows(name) if request.board is None else name == request.board

    bans, following = await active_bans(context.services, request, is_shown)
    return BansAnswer([_listed(member, ban) for member, ban in bans], following)


async def active_bans(
    services: Services, request: ListBans, is_shown: Callable[[str], bool]
) -> tuple[list[tuple[bytes, Ban]], str | None]:
    """A page of (member, ban) in the scopes that are shown, and the next cursor."""
    start = b"" if request.cursor is None else name_bytes(request.cursor, "cursor")
    only = None if request.member is None else name_bytes(request.member)
    erased = services.queue.state.erased

    def shown(member: bytes, bans: list[Ban]) -> list[tuple[bytes, Ban]]:
        return [
            (member, ban)
            for ban in bans
            if is_shown(ban.scope) and not erased.in_scope(ban_scope(ban.scope)).closed(member)
        ]

    def read(snapshot: SqliteSnapshot) -> tuple[list[tuple[bytes, Ban]], str | None]:
        if only is not None:
            return shown(only, snapshot.bans_of(only)), None
        page, member, cells_read = list[tuple[bytes, Ban]](), start, 0
        while members := snapshot.members_after(BANS_SPACE, member, 1_000):
            for member, slots in members:
                cells_read += len(slots)
                page += shown(member, bans_in(slots))
                if len(page) >= request.limit or cells_read >= PAGE_CELLS_MAX:
                    return page, member.decode(errors="replace")
        return page, None

    return await services.async_store.read(read)


def _listed(member: bytes, ban: Ban) -> ListedBan:
    return ListedBan(member.decode(errors="replace"), board_in(ban.scope) or None, **_set_as(ban))


def _until_ms(until: int | float | str | None, now_ms: int) -> int | None:
    """The end of a ban, in ms since 1970; refuses what is no time, or not in the future."""
    if until is None:
        return None
    check_not_seconds(until, now_ms, "until")
    ms = time_ms(until, TIME_MS_MAX, "until")
    if ms <= now_ms:
        raise OutOfRange(
            "out_of_range",
            f"until: {rfc3339(ms)} is not in the future (agent time is {rfc3339(now_ms)})",
            hint="omit `until` for an indefinite ban",
        )
    return ms


def checked_reason(reason: str) -> str:
    """The reason, if it is short enough (else TooLarge) and can be encoded (else Malformed)."""
    try:
        size = len(reason.encode())
    except UnicodeEncodeError:
        raise Malformed("reason: not valid Unicode (an unpaired surrogate)") from None
    if len(reason) > REASON_CHARACTERS_MAX:
        raise TooLarge(
            f"reason: {len(reason)} characters exceed the limit of {REASON_CHARACTERS_MAX}"
        )
    if size > REASON_BYTES_MAX:
        raise TooLarge(f"reason: {size} bytes of UTF-8 exceed the limit of {REASON_BYTES_MAX}")
    return reason
