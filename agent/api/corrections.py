"""Routes that set and remove a member's score."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Annotated

import msgspec

from agent.api.call import Call
from agent.api.http.route import Query, Route
from agent.api.queries import CLOSED_CODES, PREVIEW
from agent.api.writing import KEY_HEADERS, take_header_key
from agent.boards.catalog import Board
from agent.boards.rules.base import Standing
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
from agent.errors import Forbidden, Malformed
from agent.limits import MEMBER_BYTES_MAX
from agent.region.consistency import AsOf
from agent.replica.corrections import Correct
from agent.replica.operation import Corrected

_PATH = "/v1/boards/{board}/entries/{member}"
_CODES = (
    "unknown_board",
    "unknown_window",
    "window_closed",
    "out_of_range",
    "key_conflict",
    "member_erased",
    "feature_unsupported",
    *CLOSED_CODES,
)


class ScoreCorrection(msgspec.Struct, forbid_unknown_fields=True):
    """A member's new score, and the reason that `explain` shows.

    Corrections are ordered by `at`, then by `key`; send the same values in every retry. Without
    them, the correction follows all others that the agent knows.
    """

    score: Score
    reason: Annotated[
        str, msgspec.Meta(min_length=1, extra_json_schema={"maxLength": MEMBER_BYTES_MAX})
    ]
    at: Time | None = None
    key: KeyText | None = None


class CorrectionAnswer(msgspec.Struct):
    """The member's score per window before (`previous`) and after a correction; null for none.

    `changed` is false if this correction or a later one was already known. `skipped` lists the
    board's sliding windows, which corrections never change.
    """

    board: str
    member: str
    changed: bool
    at: str
    previous: dict[str, Score | None]
    score: dict[str, Score | None]
    skipped: list[str]
    position: str
    as_of: AsOf
    max_lag_ms: int | None


@Route(
    "DELETE",
    _PATH,
    "write",
    query=(
        Query("window", "string", "Window name or ID. Defaults to all open windows."),
        Query("at", "string", "Time of the removal, as RFC 3339 or Unix milliseconds."),
        Query("key", "string", "Idempotency key. Corrections are ordered by `at`, then by `key`."),
        Query("reason", "string", "Reason that `explain` shows, up to 256 bytes."),
        PREVIEW,
    ),
    codes=_CODES,
    headers=KEY_HEADERS,
    shard="member",
)
async def remove_score(call: Call) -> CorrectionAnswer:
    """Remove a member's score from a `sum`, `best` or `latest` board. Later entries count again.

    On a grow-only board this requires the `admin` scope.
    """
    board, at = call.services.queue.state.catalog.board(call.path("board")), call.query["at"]
    if board.scoring.settings.grow_only and "admin" not in call.caller.scopes:
        raise Forbidden(f"board {board.name!r} only grows; removing a score requires scope 'admin'")
    if at is not None and re.fullmatch(r"-?[0-9]{1,18}", at):
        at = int(at)
    entry = Entry(call.path("member"), at=at, key=call.query["key"])
    return await _correct(call, entry, call.query["reason"] or "")


@Route(
    "PUT",
    _PATH,
    "admin",
    (ScoreCorrection,),
    query=(
        Query("window", "string", "Window name or ID. Defaults to all that contain `at`."),
        PREVIEW,
    ),
    codes=(*_CODES, "grow_only"),
    headers=KEY_HEADERS,
    shard="member",
)
async def set_score(call: Call) -> CorrectionAnswer:
    """Set a member's score on a `sum`, `best` or `latest` board."""
    body = await call.decode(ScoreCorrection)
    entry = Entry(call.path("member"), score=body.score, at=body.at, key=body.key)
    return await _correct(call, entry, body.reason)


async def _correct(call: Call, entry: Entry, reason: str) -> CorrectionAnswer:
    services = call.services
    board = services.queue.state.catalog.board(call.path("board"))
    take_header_key(call, entry)
    at_ms, key = _order(entry, services.board_now_ms())
    if reason:
        name_bytes(reason, "reason")
    member, window = name_bytes(entry.member), call.query["window"]
    by = call.caller.name
    correction = Correct(
        board.name, member, entry.score, window, at_ms, key, reason, by, call.query["preview"]
    )
    receipt = await services.queue.submit(correction)
    outcome = receipt.answer
    assert isinstance(outcome, Corrected)
    return CorrectionAnswer(
        board=board.name,
        member=entry.member,
        changed=outcome.changed,
        at=rfc3339(outcome.at_ms),
        previous=_scores(board, outcome.previous),
        score=_scores(board, outcome.current),
        skipped=[sliding.name for sliding in board.slidings],
        position=services.position(receipt.state),
        **services.freshness.of(receipt.state)._asdict(),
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
