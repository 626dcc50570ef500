"""Actors of `distinct` boards: routes that add, remove and list who likes a member.

`POST .../entries` with `actor` and `present` does the same as the two writes here.
"""

from __future__ import annotations

import re
from typing import cast

import msgspec
from msgspec import UNSET

from agent.api.answers import WindowAnswer, about
from agent.api.call import Call
from agent.api.http.route import Query, Route
from agent.api.paging import PageCell, find_cells, read_page
from agent.api.queries import (
    ACK,
    AFTER,
    AFTER_OR_CURSOR,
    CELL_CODES,
    CLOSED_CODES,
    LIMIT,
    MAX_LAG,
    NAME_CURSOR,
    WINDOW,
)
from agent.api.writing import submit_one
from agent.boards.catalog import Board
from agent.boards.rules.distinct import actor_bytes, actor_slot, is_erased
from agent.crdt import flag
from agent.crdt.slot import Kind
from agent.entry import Entry, name_bytes
from agent.errors import Malformed
from agent.region.consistency import AsOf
from agent.store.snapshot import SqliteSnapshot

_ACTOR = "/v1/boards/{board}/actors/{member}/{actor}"
AT = Query(
    "at", "string", "Event time as RFC 3339 or Unix milliseconds. Defaults to the current time."
)
_MS = re.compile("-?[0-9]{1,16}")  # a time in ms
ACTOR_CODES = (
    "unknown_board",
    "member_erased",
    "out_of_range",
    "window_closed",
    "rate_limited",
    "not_replicated",
    *CLOSED_CODES,
)


class ActorChange(msgspec.Struct):
    """The result of adding or removing an actor.

    `score` is the member's new actor count per window, and `rounded` abbreviates it for display
    (12K). `late` lists closed windows that contain the event time.
    """

    board: str
    member: str
    actor: str
    present: bool
    score: dict[str, int]
    rounded: dict[str, str]
    late: list[str]
    position: str
    as_of: AsOf
    max_lag_ms: int | None


class ActorAnswer(WindowAnswer):
    """Whether an actor is present in a window, or in any bucket of a sliding window."""

    member: str
    actor: str
    present: bool


class ActorsAnswer(WindowAnswer):
    """A page of a member's actors, sorted bytewise by name."""

    member: str
    actors: list[str]
    next: str | None


@Route("PUT", _ACTOR, "submit", query=(AT, ACK), codes=ACTOR_CODES, shard="member")
async def put_actor(call: Call) -> ActorChange:
    """Add an actor to a member of a `distinct` board."""
    return await _write(call, present=True)


@Route("DELETE", _ACTOR, "submit", query=(AT, ACK), codes=ACTOR_CODES, shard="member")
async def delete_actor(call: Call) -> ActorChange:
    """Remove an actor from a member of a `distinct` board."""
    return await _write(call, present=False)


async def _write(call: Call, *, present: bool) -> ActorChange:
    name, at = call.path("board"), call.query["at"]
    _check_distinct(call.services.queue.state.catalog.board(name))
    entry = Entry(
        call.path("member"),
        actor=call.path("actor"),
        present=present,
        at=int(at) if at is not None and _MS.fullmatch(at) else at,
    )
    submitted = await submit_one(call, name, entry)
    (answer,) = submitted.answers
    assert answer is not None, "without `partial`"
    return ActorChange(
        board=name,
        member=entry.member,
        actor=call.path("actor"),
        present=present,
        score=cast("dict[str, int]", answer.score),
        rounded={} if answer.rounded is UNSET else answer.rounded,
        late=[] if answer.late is UNSET else answer.late,
        position=submitted.position,
        **submitted.fresh._asdict(),
    )


@Route(
    "GET",
    _ACTOR,
    "read",
    query=(WINDOW, AFTER, MAX_LAG),
    codes=(*CELL_CODES, "too_stale"),
    shard="member",
)
async def show_actor(call: Call) -> ActorAnswer:
    """Check whether an actor is present."""
    actor = actor_bytes(call.path("actor"))
    placed, member, spaces, fresh = await find_cells(call, _check_distinct, actor)
    slot = actor_slot(actor)

    def read(snapshot: SqliteSnapshot) -> bool:
        cells = (snapshot.cell((space, member, slot)) for space in spaces)
        return any(cell is not None and flag.is_on(cell[0].value) for cell in cells)

    present = await call.services.readers.read(read)
    return ActorAnswer(
        **about(placed, fresh),
        member=call.path("member"),
        actor=call.path("actor"),
        present=present,
    )


@Route(
    "GET",
    "/v1/boards/{board}/actors/{member}",
    "read",
    query=(WINDOW, NAME_CURSOR, LIMIT, AFTER_OR_CURSOR),
    codes=(*CELL_CODES, "too_stale"),
    shard="member",
)
async def list_actors(call: Call) -> ActorsAnswer:
    """List a member's actors.

    Erased actors are omitted but still count toward the score.
    """
    placed, member, spaces, fresh = await find_cells(call, _check_distinct)
    cursor, limit = call.query["cursor"], call.query["limit"]
    start = b"" if cursor is None else name_bytes(cursor, "cursor")

    def shown(cell: PageCell) -> bool:
        return flag.is_on(cell.value) and not is_erased(cell.name)

    page = await call.services.readers.read(
        lambda snapshot: read_page(snapshot, spaces, member, Kind.FLAG, start, limit, shown)
    )
    return ActorsAnswer(
        **about(placed, fresh),
        member=call.path("member"),
        actors=[cell.name.decode(errors="replace") for cell in page.cells],
        next=None if page.next is None else page.next.decode(errors="replace"),
    )


def _check_distinct(board: Board) -> None:
    assert board.definition is not None
    rule = board.definition.scoring
    if not rule.keeps_actors:
        raise Malformed(
            f"board: {board.name!r} uses rule {rule.name!r}; only 'distinct' boards store actors",
            hint="write to this board with POST .../entries",
        )
