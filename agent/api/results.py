"""Results: routes that list the results a board keeps, and retract one in every region."""

from __future__ import annotations

from typing import Any

import msgspec

from agent.api.answers import WindowAnswer, about
from agent.api.call import Call
from agent.api.http.route import Route
from agent.api.paging import PageCell, check_open, find_cells, read_page
from agent.api.queries import (
    AFTER_OR_CURSOR,
    CELL_CODES,
    CLOSED_CODES,
    DRY_RUN,
    LIMIT,
    NAME_CURSOR,
    WINDOW,
)
from agent.boards.catalog import Board
from agent.boards.rules.base import ScoringRule
from agent.crdt import body, hybrid_clock, result
from agent.crdt.result import result_slot, retraction_slot
from agent.crdt.slot import Kind
from agent.entry import Score, key_bytes, name_bytes, rfc3339
from agent.errors import Malformed, NotFound
from agent.projection.expected import read_standings
from agent.region.consistency import AsOf
from agent.replica.moderation import Retract
from agent.replica.state import State
from agent.store.snapshot import SqliteSnapshot


class ResultAnswer(msgspec.Struct):
    """A stored result, with its event time, acceptance time and retraction status."""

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


@Route(
    "GET",
    "/v1/boards/{board}/results/{member}",
    "read",
    query=(WINDOW, NAME_CURSOR, LIMIT, AFTER_OR_CURSOR),
    codes=(*CELL_CODES, "too_stale"),
    shard="member",
)
async def list_results(call: Call) -> ResultsAnswer:
    """List a member's stored results."""
    placed, member, spaces, fresh = await find_cells(call, _check_keeps)
    cursor, limit = call.query["cursor"], call.query["limit"]
    start = b"" if cursor is None else key_bytes(cursor)
    rule = placed.board.scoring

    def read(snapshot: SqliteSnapshot) -> tuple[list[ResultAnswer], bytes | None]:
        page = read_page(snapshot, spaces, member, Kind.RESULT, start, limit, lambda _: True)
        return [_result(snapshot, rule, member, cell) for cell in page.cells], page.next

    results, following = await call.services.readers.read(read)
    return ResultsAnswer(
        **about(placed, fresh),
        member=call.path("member"),
        results=results,
        next=None if following is None else following.decode(errors="replace"),
    )


def _result(
    snapshot: SqliteSnapshot, rule: ScoringRule, member: bytes, cell: PageCell
) -> ResultAnswer:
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


@Route(
    "DELETE",
    "/v1/boards/{board}/results/{member}/{key}",
    "admin",
    query=(DRY_RUN,),
    codes=("unknown_board", "unknown_result", "member_erased", *CLOSED_CODES),
    shard="member",
)
async def retract_result(call: Call) -> RetractionAnswer:
    """Permanently retract a result in every region and window."""
    services, name, dry_run = call.services, call.path("board"), bool(call.query["dry_run"])
    state = services.queue.state
    board = state.catalog.board(name)
    _check_keeps(board)
    member, key = name_bytes(call.path("member")), key_bytes(call.path("key"))
    check_open(state, member)
    found = await services.readers.read(lambda snapshot: _find(snapshot, board, member, key, state))
    if not found:
        raise NotFound(
            "unknown_result",
            f"key: result {call.path('key')[:80]!r} of member {call.path('member')[:80]!r} was not"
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
    placed = [each for each in map(state.catalog.placed, found) if each and each.counted.shown]
    standings = await services.readers.read(
        lambda snapshot: [read_standings(snapshot, each, [member])[0] for each in placed]
    )
    return RetractionAnswer(
        board=name,
        member=call.path("member"),
        key=call.path("key"),
        dry_run=dry_run,
        changed=changed,
        windows=sorted(each.window.id for each in placed if found[each.space][1]),
        score={
            each.window.id: standing and each.definition.score_format.show(standing.score)
            for each, standing in zip(placed, standings, strict=True)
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
