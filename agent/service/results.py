"""Actions that list the results that a board keeps, and retract one in every region."""

from __future__ import annotations

import hmac
from typing import Any

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESSIV

from agent.boards.catalog import Board
from agent.boards.rules.base import ScoringRule
from agent.crdt import body, hybrid_clock, result
from agent.crdt.result import result_slot, retraction_slot
from agent.crdt.slot import Kind
from agent.entry import Score, key_bytes, name_bytes, rfc3339
from agent.errors import Malformed, NotFound
from agent.limits import PAGE_DEFAULT
from agent.projection.expected import read_standings
from agent.region.consistency import AsOf
from agent.replica.moderation import Retract
from agent.replica.state import State
from agent.service.answers import WindowAnswer, window_fields
from agent.service.dispatch import Context, Request, action
from agent.service.paging import MemberRead, PageCell, check_open, find_cells, read_page
from agent.service.services import Services
from agent.store.snapshot import SqliteSnapshot


class ResultAnswer(msgspec.Struct):
    """A stored result, with its event time, acceptance time and retraction status.

    `key` is empty without the `admin` scope.
    """

    key: str
    score: Score
    at: str
    accepted_at: str
    data: Any
    retracted: bool


class ResultsAnswer(WindowAnswer):
    """A page of a member's results in a window, sorted bytewise by key."""

    member: str
    results: list[ResultAnswer]
    next: str | None


class RetractionAnswer(msgspec.Struct):
    """The outcome of a retraction or its dry run.

    `changed` is true if the result still counted in any window; `windows` lists those windows.
    `score` is the member's new score (current score in a dry run) in each window that contains the
    result, or null if no results remain.
    """

    board: str
    member: str
    key: str
    dry_run: bool
    changed: bool
    windows: list[str]
    score: dict[str, Score | None]
    position: str
    as_of: AsOf
    max_lag_ms: int | None


class ListResults(MemberRead):
    """A page of a member's results."""

    cursor: str | None = None
    limit: int = PAGE_DEFAULT


@action("read", placement="member")
async def list_results(context: Context, request: ListResults) -> ResultsAnswer:
    """List a member's stored results."""
    board_window, member, spaces, fresh = find_cells(context.services, request, _check_keeps)
    cursor, limit, caller = request.cursor, request.limit, context.caller
    cipher = None if caller.has_scope("admin") else _cursor_cipher(context.services)
    start = b"" if cursor is None else _key_in(cursor, cipher)
    rule = board_window.board.scoring

    def read(snapshot: SqliteSnapshot) -> tuple[list[ResultAnswer], bytes | None]:
        page = read_page(snapshot, spaces, member, Kind.RESULT, start, limit, lambda _: True)
        return [result_answer(snapshot, rule, member, cell) for cell in page.cells], page.next

    results, following = await context.services.async_store.read(read)
    for each in results:
        each.key = caller.private(each.key)
    return ResultsAnswer(
        **window_fields(board_window, fresh),
        member=request.member,
        results=results,
        next=None if following is None else _cursor_of(following, cipher),
    )


def _cursor_cipher(services: Services) -> AESSIV:
    """A cursor is a key, so it is encrypted for a caller that may not see keys."""
    return AESSIV(hmac.digest(services.secrets.current()[0], b"tallyring results cursor", "sha256"))


def _cursor_of(key: bytes, cipher: AESSIV | None) -> str:
    return key.decode(errors="replace") if cipher is None else cipher.encrypt(key, None).hex()


def _key_in(cursor: str, cipher: AESSIV | None) -> bytes:
    if cipher is None:
        return key_bytes(cursor)
    try:
        return cipher.decrypt(bytes.fromhex(cursor), None)
    except (ValueError, InvalidTag):
        hint = "pass `next` from a page unchanged; a key as the cursor needs the `admin` scope"
        raise Malformed(f"cursor: {cursor[:40]!r} is not a valid cursor", hint=hint) from None


def result_answer(
    snapshot: SqliteSnapshot, rule: ScoringRule, member: bytes, cell: PageCell
) -> ResultAnswer:
    """Describe the cell of a kept result."""
    hybrid, score, _ = cell.value
    kept = result.unpack(cell.value)
    return ResultAnswer(
        key=cell.name.decode(errors="replace"),
        score=rule.settings.entry_format.show(rule.amount(score)),
        at=rfc3339(kept.at_ms),
        accepted_at=rfc3339(hybrid_clock.ms_of(-hybrid)),
        data=body.unpack(kept.data),
        retracted=snapshot.cell((cell.space, member, retraction_slot(cell.name))) is not None,
    )


class RetractResult(Request):
    """The result to retract."""

    board: str
    member: str
    key: str
    dry_run: bool = False


@action("admin", writes=True, placement="member")
async def retract_result(context: Context, request: RetractResult) -> RetractionAnswer:
    """Permanently retract a result in every region and window."""
    services, name, dry_run = context.services, request.board, request.dry_run
    state = services.queue.state
    board = state.catalog.board(name)
    _check_keeps(board)
    member, key = name_bytes(request.member), key_bytes(request.key)
    check_open(state, member, scope=board.scope)
    found = await services.async_store.read(
        lambda snapshot: _find(snapshot, board, member, key, state)
    )
    if not found:
        raise NotFound(
            "unknown_result",
            f"key: result {request.key[:80]!r} of member {request.member[:80]!r} was not"
            f" found on board {name!r}",
            hint="the result may not have replicated yet, or its windows may have expired",
        )
    changed = any(stands for _, stands in found.values())
    if not dry_run:
        changed = False
        for at_ms in sorted({at_ms for at_ms, _ in found.values()}):
            spaces = tuple(space for space, (ms, _) in found.items() if ms == at_ms)
            receipt = await services.queue.submit(Retract(name, member, key, at_ms, spaces))
            changed, state = changed or bool(receipt.changed), receipt.state
    fresh = services.freshness.of(services.queue.state)
    windows = [each for each in map(state.catalog.window_of, found) if each and each.counted.shown]
    standings = await services.async_store.read(
        lambda snapshot: [read_standings(snapshot, each, [member])[0] for each in windows]
    )
    return RetractionAnswer(
        board=name,
        member=request.member,
        key=request.key,
        dry_run=dry_run,
        changed=changed,
        windows=sorted(each.window.id for each in windows if found[each.space][1]),
        score={
            each.window.id: standing and each.definition.score_format.show(standing.score)
            for each, standing in zip(windows, standings, strict=True)
        },
        position=services.position(state),
        **fresh._asdict(),
    )


def _find(
    snapshot: SqliteSnapshot, board: Board, member: bytes, key: bytes, state: State
) -> dict[bytes, tuple[int, bool]]:
    """By space that has a result or its retraction: its time, and whether it still counts."""
    found = {}
    for prefix in sorted({counted.prefix for counted in board.counted}):
        for space in snapshot.spaces_of(prefix):
            if state.marks.collects(space):
                continue
            kept = snapshot.cell((space, member, result_slot(key)))
            retracted = snapshot.cell((space, member, retraction_slot(key)))
            if kept is not None:
                found[space] = result.unpack(kept[0].value).at_ms, retracted is None
            elif retracted is not None:
                found[space] = retracted[0].minor, False
    return found


def _check_keeps(board: Board) -> None:
    assert board.definition is not None
    if board.definition.results != "keep":
        raise Malformed(
            f"board: {board.name!r} does not store individual results",
            hint='set "results": "keep" when creating or resetting the board',
        )
