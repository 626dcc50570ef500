"""Bans and erasures: routes that hide members, and that delete a name for good.

A ban wins over any score, in every region, whatever arrives later; how: agent/boards/bans.py.
"""

from __future__ import annotations

import asyncio
from secrets import token_bytes
from typing import Annotated, Any

import msgspec
from msgspec import UNSET, UnsetType

from agent.api.answers import time_text
from agent.api.call import Call
from agent.api.http.route import Query, Route
from agent.api.paging import check_open
from agent.api.queries import AFTER_OR_CURSOR, CLOSED_CODES, DRY_RUN, LIMIT, NAME_CURSOR
from agent.api.services import Services
from agent.api.waiting import wait_stored
from agent.boards.bans import EVERYWHERE, Ban, ban_key, ban_of, bans_in, history_of
from agent.boards.erasures import KEY_BYTES, PURGED, id_of
from agent.crdt.cell import Value
from agent.crdt.fingerprint import is_value
from agent.crdt.slot import Kind, name_of
from agent.crdt.space import BANS_SPACE, ERASED_SPACE, decode_space, is_own
from agent.entry import Time, check_not_seconds, name_bytes, rfc3339, time_ms
from agent.errors import Malformed, NotFound, OutOfRange, Refused, TooLarge
from agent.limits import HISTORY_BANS_MAX, TIME_MS_MAX
from agent.region.shard_client import ShardCall
from agent.replica.moderation import Erase, LiftBan, SetBan
from agent.replica.state import State
from agent.store.commit_queue import Receipt
from agent.store.snapshot import SqliteSnapshot

SHARD_CELLS: ShardCall[bytes, dict[str, int]] = ShardCall("cells", bytes, dict[str, int])
REASON_CHARACTERS_MAX = 500
REASON_BYTES_MAX = 900  # of UTF-8: it shares a cell's 1,024 bytes with who and when
BY_CHARACTERS_MAX = 24  # of a token's name, at most 96 bytes
PAGE_CELLS_MAX = 20_000  # read for one page of the list


_BAN, _BAN_EVERYWHERE = "/v1/boards/{board}/bans/{member}", "/v1/bans/{member}"
REASON = Query("reason", "string", "Reason for lifting the ban, up to 500 characters.")
BOARD = Query(
    "board", "string", "Return only bans that apply to this board, including global bans."
)
MEMBER = Query("member", "string", "Return only this member's bans, on a single page.")
BAN_CODES = ("member_erased", "out_of_range", "too_large", "feature_unsupported", *CLOSED_CODES)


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


class BanAnswer(msgspec.Struct):
    """A member's ban status. `board` is null for a global ban.

    `hidden` is true if this ban or a global ban hides the member. `until`, `reason`, `by` and `at`
    describe the latest change and are null if there is none. `history` lists retained changes,
    newest first. PUT and DELETE responses include `changed` and `position`. PUT responses also
    include `scored`: whether the member has data on this board (on any board for a global ban).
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


class ListedBan(_Set):
    """An active ban. `board` is null for a global ban."""

    member: str
    board: str | None


class BansAnswer(msgspec.Struct):
    """A page of active bans, sorted by member. A member's bans are never split across pages."""

    bans: list[ListedBan]
    next: str | None


class ErasureConfirmation(msgspec.Struct):
    """An agent's confirmation that it deleted the data. `confirmed_at` is null while pending."""

    agent: str
    region: str | None
    confirmed_at: str | None


class ErasureAnswer(msgspec.Struct):
    """An erasure receipt.

    `erased_at` is null if the member has not been erased (dry runs only). `complete` is true once
    every agent has confirmed. `purged` is true once the name is in no file of any agent.

    DELETE responses include `changed`, which is false if the member was already erased.
    A dry run adds `cells`, the member's local cell count per board, capped at 10,001.
    An actual erasure adds `scored`: whether this agent had data for the member.
    """

    member: str
    erased_at: str | None
    complete: bool
    confirmations: list[ErasureConfirmation]
    purged: bool = False
    changed: bool | UnsetType = UNSET
    dry_run: bool | UnsetType = UNSET
    cells: dict[str, int] | UnsetType = UNSET
    scored: bool | UnsetType = UNSET


SHARD_RECEIPTS: ShardCall[bytes, ErasureAnswer] = ShardCall("receipt", bytes, ErasureAnswer)


class BanRequest(msgspec.Struct, forbid_unknown_fields=True):
    """Ban parameters.

    `until` is the expiry time as RFC 3339 or Unix milliseconds. Omit it for an indefinite ban.
    """

    until: Time | None = None
    reason: Annotated[str, msgspec.Meta(extra_json_schema={"maxLength": REASON_CHARACTERS_MAX})] = (
        ""
    )


@Route(
    "PUT",
    _BAN,
    "admin",
    (BanRequest,),
    body_required=False,
    codes=("unknown_board", *BAN_CODES),
    shard="policy",
)
async def put_ban(call: Call) -> BanAnswer:
    """Ban a member from a board, or update the ban."""
    board = call.path("board")
    call.services.queue.state.catalog.board(board)
    return await _set(call, board)


@Route(
    "PUT",
    _BAN_EVERYWHERE,
    "admin",
    (BanRequest,),
    body_required=False,
    codes=BAN_CODES,
    shard="policy",
)
async def put_ban_everywhere(call: Call) -> BanAnswer:
    """Ban a member from all boards, or update the global ban."""
    return await _set(call, EVERYWHERE)


@Route(
    "DELETE",
    _BAN,
    "admin",
    query=(REASON,),
    codes=("unknown_board", "member_erased", "too_large", *CLOSED_CODES),
    shard="policy",
)
async def delete_ban(call: Call) -> BanAnswer:
    """Lift a member's ban on a board."""
    return await _lift(call, await _board_or_its_ban(call))


@Route(
    "DELETE",
    _BAN_EVERYWHERE,
    "admin",
    query=(REASON,),
    codes=("member_erased", "too_large", *CLOSED_CODES),
    shard="policy",
)
async def delete_ban_everywhere(call: Call) -> BanAnswer:
    """Lift a member's global ban."""
    return await _lift(call, EVERYWHERE)


@Route("GET", _BAN, "admin", codes=("unknown_board", "member_erased"))
async def show_ban(call: Call) -> BanAnswer:
    """Get a member's ban status and history on a board."""
    return await _show(call, await _board_or_its_ban(call))


@Route("GET", _BAN_EVERYWHERE, "admin", codes=("member_erased",), boards="any")
async def show_ban_everywhere(call: Call) -> BanAnswer:
    """Get a member's global ban status and history."""
    return await _show(call, EVERYWHERE)


async def _board_or_its_ban(call: Call) -> str:
    """The board of the path; it may be unknown if the member has a ban there."""
    name, catalog = call.path("board"), call.services.queue.state.catalog
    key = ban_key(name_bytes(call.path("member")), name)
    if "\0" in name or not await call.services.readers.read(lambda at: at.values_of([key])):
        catalog.board(name)
    return name


async def _set(call: Call, board: str) -> BanAnswer:
    request = await call.decode(BanRequest, optional=True)
    member = name_bytes(call.path("member"))
    until_ms = _until_ms(request.until, call.services.board_now_ms())
    reason = checked_reason(request.reason)
    cells = await _cells_of(call.services, member)
    scored = board in cells or (board == EVERYWHERE and bool(cells.keys() - {BANS}))
    operation = SetBan(member, board, until_ms, reason, call.caller.name[:BY_CHARACTERS_MAX])
    receipt = await call.services.queue.submit(operation)
    return await _changed(call, board, receipt, scored)


async def _lift(call: Call, board: str) -> BanAnswer:
    member = name_bytes(call.path("member"))
    check_open(call.services.queue.state, member)
    reason = checked_reason(call.query["reason"] or "")
    operation = LiftBan(member, board, reason, call.caller.name[:BY_CHARACTERS_MAX])
    return await _changed(call, board, await call.services.queue.submit(operation))


async def _changed(
    call: Call, board: str, receipt: Receipt, scored: bool | UnsetType = UNSET
) -> BanAnswer:
    answer = await _answer(call, board, receipt.state)
    answer.changed = bool(receipt.changed)
    answer.position, answer.scored = call.services.position(receipt.state), scored
    return answer


async def _show(call: Call, board: str) -> BanAnswer:
    state = call.services.queue.state
    check_open(state, name_bytes(call.path("member")))
    return await _answer(call, board, state)


async def _answer(call: Call, board: str, state: State) -> BanAnswer:
    """The ban and its history, as stored."""
    member = name_bytes(call.path("member"))
    start = bytes([Kind.FLAG]) + board.encode() + b"\0"
    most = HISTORY_BANS_MAX * max(1, len(state.ring.agents))
    boards = {ban_key(member, each): each for each in (board, EVERYWHERE)}
    values, slots = await call.services.readers.read(
        lambda at: (at.values_of(boards), at.slots_from(BANS_SPACE, member, start, b"", most))
    )
    standing = {boards[key]: ban_of(boards[key], value) for key, value in values.items()}
    ban = standing.get(board)
    hiding = [each for each in (ban, standing.get(EVERYWHERE)) if each is not None and each.on]
    return BanAnswer(
        board=board or None,
        member=call.path("member"),
        banned=ban is not None and ban.on,
        hidden=bool(hiding),
        **(dict.fromkeys(_Set.__struct_fields__) if ban is None else _set_as(ban)),
        history=[BanChange(each.on, **_set_as(each)) for each in history_of(slots, board)],
    )


@Route(
    "GET",
    "/v1/bans",
    "admin",
    query=(BOARD, MEMBER, NAME_CURSOR, LIMIT, AFTER_OR_CURSOR),
    codes=("too_stale",),
    boards="any",
    shard="policy_copy",
)
async def list_bans(call: Call) -> BansAnswer:
    """List active bans."""
    board, cursor = call.query["board"], call.query["cursor"]
    if board is not None:
        call.caller.check_board(board)
    start = b"" if cursor is None else name_bytes(cursor, "cursor")
    limit = call.query["limit"]
    await wait_stored(call)
    state = call.services.queue.state

    def shown(member: bytes, ban: Ban) -> bool:
        if state.erased.closed(member):
            return False
        return ban.board == EVERYWHERE or (
            call.caller.allows(ban.board) if board is None else ban.board == board
        )

    if call.query["member"] is not None:
        name = name_bytes(call.query["member"])
        bans = await call.services.readers.read(lambda snapshot: snapshot.bans_of(name))
        return BansAnswer([_listed(name, ban) for ban in bans if shown(name, ban)], None)

    def read(snapshot: SqliteSnapshot) -> BansAnswer:
        answer, member, cells_read = BansAnswer([], None), start, 0
        while members := snapshot.members_after(BANS_SPACE, member, 1_000):
            for member, slots in members:
                cells_read += len(slots)
                answer.bans += [_listed(member, b) for b in bans_in(slots) if shown(member, b)]
                if len(answer.bans) >= limit or cells_read >= PAGE_CELLS_MAX:
                    answer.next = member.decode(errors="replace")
                    return answer
        return answer

    return await call.services.readers.read(read)


def _listed(member: bytes, ban: Ban) -> ListedBan:
    return ListedBan(member.decode(errors="replace"), ban.board or None, **_set_as(ban))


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


CELLS_COUNTED_MAX = 10_001  # of a board: a count beyond this says "many", and stays cheap
BANS = "~bans"


@Route(
    "DELETE",
    "/v1/members/{member}",
    "admin",
    query=(DRY_RUN,),
    codes=("too_large", "feature_unsupported", *CLOSED_CODES),
    shard="policy",
)
async def erase_member(call: Call) -> ErasureAnswer:
    """Erase a member in every region and permanently block its name."""
    services, name = call.services, call.path("member")
    member = name_bytes(name)
    cells = await _cells_of(services, member)
    if call.query["dry_run"]:
        answer = await _of_all_shards(services, await receipt_of(services, name))
        answer.changed, answer.dry_run, answer.cells = answer.erased_at is None, True, cells
        return answer
    receipt = await services.queue.submit(Erase(member, token_bytes(KEY_BYTES)))
    answer = await _of_all_shards(services, await receipt_of(services, name))
    answer.changed, answer.dry_run, answer.scored = (
        bool(receipt.changed),
        False,
        bool(cells.keys() - {BANS}),
    )
    return answer


@Route("GET", "/v1/members/{member}", "admin", codes=("not_erased",), shard="policy")
async def show_erasure(call: Call) -> ErasureAnswer:
    """Get the status of an erasure."""
    name, state = call.path("member"), call.services.queue.state
    if not state.erased.closed(name_bytes(name)):
        raise NotFound(
            "not_erased",
            f"member: this agent has no record that {name[:80]!r} was erased",
            hint="DELETE /v1/members/{member} erases a member permanently",
        )
    return await _of_all_shards(call.services, await receipt_of(call.services, name))


@SHARD_RECEIPTS
async def _receipt(services: Services, member: bytes) -> ErasureAnswer:
    """The receipt of the agents that serve this shard; without a tombstone none has confirmed."""
    return await receipt_of(services, member.decode())


async def _of_all_shards(services: Services, receipt: ErasureAnswer) -> ErasureAnswer:
    """A receipt with the agents of all shards: each has confirmed once all its shards have.

    Of a shard that can't be reached nothing is known: then it is not complete.
    """
    shards, member = services.shards, name_bytes(receipt.member)
    asked = (SHARD_RECEIPTS.ask(shards, shard, member) for shard in shards.others)
    merged = {each.agent: each for each in receipt.confirmations}
    for part in await asyncio.gather(*asked, return_exceptions=True):
        if isinstance(part, Refused):
            receipt.complete = receipt.purged = False
            continue
        if isinstance(part, BaseException):
            raise part
        receipt.complete = receipt.complete and part.complete
        receipt.purged = receipt.purged and part.purged
        for each in part.confirmations:
            known = merged.setdefault(each.agent, each)
            times = known.confirmed_at, each.confirmed_at
            known.confirmed_at = max(filter(None, times)) if all(times) else None
    receipt.confirmations = [merged[agent] for agent in sorted(merged)]
    return receipt


async def receipt_of(services: Services, name: str) -> ErasureAnswer:
    """The receipt of an erasure in this shard; before it, which agents would have to confirm.

    Once all had confirmed, the name was dropped from the tombstone: agents that came later never
    had anything of it and are not listed. A shard that was down may get the tombstone from shard 0
    without the name, so there each agent has to confirm.
    """
    member_name = name_bytes(name)

    def read(snapshot: SqliteSnapshot) -> tuple[State, list[list[tuple[bytes, Value]]]]:
        ids = sorted(id_of(member_name, key) for key in snapshot.state.erased.keys)
        ids = [*filter(snapshot.state.erased.has, ids)]
        return snapshot.state, [snapshot.slots_of(ERASED_SPACE, id_) for id_ in ids]

    state, tombstones = await services.readers.read(read)  # several if regions made a key each
    cells = [cell for cell in (tombstones or [[]])[0] if is_value(cell[1])]
    tombstone = next((value for slot, value in cells if slot[0] == Kind.ERASURE), None)
    confirmed = {name_of(slot): value[1] for slot, value in cells if slot[0] == Kind.ACK}
    dropped = tombstone is not None and tombstone[0] > 1
    over = dropped and services.shards.count == 1
    waiting = [] if over else state.ring.names()
    confirmations = []
    for agent in sorted({*confirmed, *waiting}):
        member, at_ms = state.ring.agents.get(agent), confirmed.get(agent)
        confirmations.append(
            ErasureConfirmation(
                agent=agent,
                region=None if member is None else member.region,
                confirmed_at=time_text(at_ms),
            )
        )
    complete = over or (tombstone is not None and all(agent in confirmed for agent in waiting))
    erased_at = None if tombstone is None else rfc3339(tombstone[1])
    purged = dropped and all(
        {name_of(slot) for slot, value in slots if slot[0] == Kind.ACK and value[0] == PURGED}
        >= set(state.ring.names())
        for slots in tombstones
    )
    return ErasureAnswer(name, erased_at, complete, confirmations, purged)


async def _cells_of(services: Services, member: bytes) -> dict[str, int]:
    """How many cells a member has, by board, in its shard."""
    shard = services.shards.of(member.decode())
    if shard != services.shards.own:
        return await SHARD_CELLS.ask(services.shards, shard, member)
    return await count_cells(services, member)


@SHARD_CELLS
async def count_cells(services: Services, member: bytes) -> dict[str, int]:
    """How many cells a member has in this shard."""
    return await services.readers.read(lambda snapshot: cells_in(snapshot, member))


def cells_in(snapshot: SqliteSnapshot, member: bytes) -> dict[str, int]:
    """Count the cells of a member by board, each up to a limit.

    `~bans`, which no board is called, counts what is kept of its bans. What it did to others as
    their actor is not cells_read for: that can't be found by name.
    """
    counts: dict[str, int] = {}
    for space in snapshot.spaces():
        if is_own(space) and space != BANS_SPACE:
            continue
        decoded = decode_space(space)
        if decoded is None:
            continue
        board = BANS if space == BANS_SPACE else decoded.board
        left = CELLS_COUNTED_MAX - counts.get(board, 0)
        if left > 0:
            cells = len(snapshot.slots_from(space, member, b"", b"", left))
            if cells:
                counts[board] = counts.get(board, 0) + cells
    return counts
