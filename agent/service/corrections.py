"""Actions that set and remove a member's score."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import Annotated, Any

import msgspec
from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from agent.boards.catalog import Board
from agent.boards.rules.base import Standing
from agent.crdt import body
from agent.crdt.space import board_prefix
from agent.entry import (
    Entry,
    KeyText,
    Score,
    Time,
    given_time,
    key_bytes,
    name_bytes,
    rfc3339,
    time_ms,
)
from agent.errors import Forbidden, Indefinite, Malformed, Refused
from agent.limits import DATA_BYTES_MAX, MEMBER_BYTES_MAX
from agent.pairs import is_family, label_in, pair_of
from agent.region.consistency import AsOf
from agent.replica.corrections import Correct, adjustable_board
from agent.replica.operation import Corrected
from agent.service.dispatch import Context, Request, action
from agent.service.finals.held import held_space
from agent.service.paging import check_open

REMOVALS_AT_ONCE = 25  # from the boards of a family; other writes wait behind them


class ScoreCorrection(msgspec.Struct, forbid_unknown_fields=True):
    """A member's new score, and the reason that `explain` shows.

    Corrections are ordered by `at`, then by `key`; send the same values in every retry. Without
    them, the correction follows all others that the agent knows.

    On a `best` or `latest` board, the score keeps its `data` unless that is given. Null removes it.
    """

    score: Score
    reason: Annotated[
        str, msgspec.Meta(min_length=1, extra_json_schema={"maxLength": MEMBER_BYTES_MAX})
    ]
    at: Time | None = None
    key: KeyText | None = None
    data: Any = UNSET

    def __post_init__(self) -> None:
        """Reject invalid `data` before the request is forwarded to the member's shard."""
        self.packed_data()

    def packed_data(self) -> bytes | None:
        """The new `data` as it is stored; None to keep the current one."""
        return None if self.data is UNSET else body.pack(self.data, "data", DATA_BYTES_MAX)


class CorrectionAnswer(msgspec.Struct):
    """The member's score per window before (`previous`) and after a correction; null for none.

    `changed` is false if this correction or a later one was already known.
    `held` is present and true if the window is held for review. Its final standings then get the
    new score only with a revision. A removal from a whole family lists the `boards` on which the
    member had a score, instead of the scores.
    """

    board: str
    member: str
    changed: bool
    at: str
    previous: dict[str, Score | None]
    score: dict[str, Score | None]
    position: str
    as_of: AsOf
    max_lag_ms: int | None
    held: bool | UnsetType = UNSET
    boards: list[str] | UnsetType = UNSET


class CorrectionRequest(Request, kw_only=True):
    """The score to correct. `preview` stores nothing."""

    board: str
    member: str
    window: str | None = None
    preview: bool = False


class RemoveScore(CorrectionRequest):
    """The score to remove. `at` and `key` order the removal, as in `ScoreCorrection`."""

    at: int | str | None = None
    key: str | None = None
    reason: str | None = None


@action("write", writes=True, placement="member")
async def remove_score(context: Context, request: RemoveScore) -> CorrectionAnswer:
    """Remove a member's score from a `sum`, `best` or `latest` board. Later entries count again.

    On a grow-only board, or in a window that is held for review, this requires the `admin` scope.
    With the name of a family, it removes the member's score from each of its boards.
    """
    catalog = context.services.queue.state.catalog
    board = (
        catalog.board(request.board)
        if is_family(request.board)
        else catalog.select(request.board)[0]
    )
    if board.scoring.settings.grow_only and "admin" not in context.caller.scopes:
        raise Forbidden(f"board {board.name!r} only grows; removing a score requires scope 'admin'")
    entry = Entry(request.member, at=request.at, key=request.key)
    if is_family(request.board):
        return await _remove_from_family(context, request, entry)
    return await correct(context, request, entry, request.reason or "")


async def _remove_from_family(
    context: Context, request: RemoveScore, entry: Entry
) -> CorrectionAnswer:
    """Remove a member's score from each subboard on which this agent has one."""
    services, member, answers = context.services, name_bytes(entry.member), list[CorrectionAnswer]()
    at_ms, _ = _order(entry, services.board_now_ms())
    check_open(services.state, member, scope=services.state.catalog.scope_of(request.board))
    prefix = board_prefix(request.board)
    located = await services.async_store.read(lambda snapshot: snapshot.locate([member], prefix))
    catalog = services.state.catalog
    labels = sorted({label_in(pair) for space, pair in located if catalog.window_of(space)})
    subboards = [each for label in labels if (each := catalog.subboard_with(request.board, label))]
    for start in range(0, len(subboards), REMOVALS_AT_ONCE):
        removals = [
            correct(context, replace(request, board=each.name), entry, request.reason or "")
            for each in subboards[start : start + REMOVALS_AT_ONCE]
        ]
        outcomes = await asyncio.gather(*removals, return_exceptions=True)
        answers += (each for each in outcomes if isinstance(each, CorrectionAnswer))
        if error := next((each for each in outcomes if isinstance(each, BaseException)), None):
            if isinstance(error, Refused) and answers and not request.preview:
                raise Indefinite(f"only some scores were removed: {error}", hint="repeat it")
            raise error
    state = services.queue.state
    return CorrectionAnswer(
        board=request.board,
        member=entry.member,
        changed=any(each.changed for each in answers),
        at=rfc3339(services.board_now_ms() if at_ms is None else at_ms),
        previous={},
        score={},
        position=services.position(state),
        **services.freshness.of(state)._asdict(),
        boards=[
            each.board for each in answers if any(it is not None for it in each.previous.values())
        ],
    )


class SetScore(CorrectionRequest):
    """A member's new score."""

    correction: ScoreCorrection


@action("admin", writes=True, placement="member")
async def set_score(context: Context, request: SetScore) -> CorrectionAnswer:
    """Set a member's score in one window of a `sum`, `best` or `latest` board.

    `window` is required if the board has several, not counting sliding windows. It must be open,
    or held for review.
    """
    state = context.services.queue.state
    board = adjustable_board(state, state.catalog.select(request.board)[0].name)
    names = [counted.series.name for counted in board.counted if counted.shown]
    if request.window is None and len(names) > 1:
        raise Malformed(
            f"missing; board {board.name!r} has several windows, each with its own score",
            field="window",
            hint=f"name one of: {', '.join(names)}",
        )
    correction = request.correction
    entry = Entry(request.member, score=correction.score, at=correction.at, key=correction.key)
    return await correct(context, request, entry, correction.reason, correction.packed_data())


async def correct(
    context: Context,
    request: CorrectionRequest,
    entry: Entry,
    reason: str,
    data: bytes | None = None,
) -> CorrectionAnswer:
    """Set the score of `entry`, or remove the member's if it has none, in the member's shard."""
    services = context.services
    board, subboard = services.queue.state.catalog.select(request.board)
    now_ms = services.board_now_ms()
    at_ms, key = _order(entry, now_ms)
    if reason:
        name_bytes(reason, "reason")
    member, window = name_bytes(entry.member), request.window
    if subboard is not None:
        member = pair_of(member, subboard.label)
    held = None
    if window is not None:
        held = await held_space(context, board, window, now_ms if at_ms is None else at_ms)
    correction = Correct(
        board.name,
        member,
        entry.score,
        window,
        at_ms,
        key,
        reason,
        by=context.caller.name,
        preview=request.preview,
        data=data,
        held_space=held,
    )
    receipt = await services.queue.submit(correction)
    outcome = receipt.answer
    assert isinstance(outcome, Corrected)
    return CorrectionAnswer(
        board=request.board,
        member=entry.member,
        changed=outcome.changed,
        at=rfc3339(outcome.at_ms),
        previous=_scores(board, outcome.previous),
        score=_scores(board, outcome.current),
        position=services.position(receipt.state),
        **services.freshness.of(receipt.state)._asdict(),
        held=UNSET if held is None else True,
    )


def _order(entry: Entry, now_ms: int) -> tuple[int | None, bytes]:
    """Validate the time and key that order a correction."""
    at, key = given_time(entry), b"" if entry.key is None else key_bytes(entry.key)
    if b"\0" in key:
        raise Malformed("must not contain a NUL character", field="key")
    if key and at is None:
        raise Malformed(
            "missing; a correction with a `key` requires its time",
            field="at",
            hint="send the same `at` in every retry, or use a UUIDv7 or ULID as the key",
        )
    return None if at is None else time_ms(at, now_ms), key


def _scores(board: Board, standings: Mapping[str, Standing | None]) -> dict[str, Score | None]:
    return {
        window: None if standing is None else board.scoring.format.show(standing.score)
        for window, standing in standings.items()
    }
