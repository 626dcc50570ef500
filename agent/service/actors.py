"""Actions that add, remove and list the actors of a member on a `distinct` board.

An entry with `actor` and `present` has the same effect as the two writes here.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import cast

import msgspec
from msgspec import UNSET, UnsetType

from agent.boards.catalog import Board
from agent.boards.rules.distinct import actor_bytes, actor_slot, is_erased, unlike_slot
from agent.crdt import flag
from agent.crdt.profile import Profile
from agent.crdt.slot import Kind
from agent.entry import Entry, name_bytes
from agent.errors import Malformed
from agent.limits import PAGE_DEFAULT
from agent.region.consistency import AsOf
from agent.region.ranked_entry import RankedEntry
from agent.region.region import Region
from agent.region.waiting import deadline, stored_after
from agent.service.answers import WindowAnswer, window_fields
from agent.service.dispatch import Context, RankContext, action, run_in
from agent.service.paging import MemberRead, Page, PageCell, find_cells, read_page
from agent.service.write_ranks import RankedWrite, add_ranks, check_ranking
from agent.service.writes import refresh_if_rejected, submit_one
from agent.store.snapshot import SqliteSnapshot


class ActorChange(msgspec.Struct):
    """The result of adding or removing an actor.

    `score` is the member's new actor count per window, and `rounded` abbreviates it for display
    (12K). `late` lists closed windows that contain the event time. `rank`, `exact`, `neighbors` and
    `profile` are as for an entry.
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
    rank: int | UnsetType = UNSET
    exact: bool | UnsetType = UNSET
    neighbors: list[RankedEntry] | UnsetType = UNSET
    profile: Profile | UnsetType | None = UNSET


class ActorAnswer(WindowAnswer):
    """Whether an actor is present in a window. In a sliding one, its newest bucket decides."""

    member: str
    actor: str
    present: bool


class ActorsAnswer(WindowAnswer):
    """A page of a member's actors, sorted bytewise by name."""

    member: str
    actors: list[str]
    next: str | None


class ChangeActor(RankedWrite):
    """The actor to add or remove. `at` is the event time.

    after: the position of the actor's previous change, which this one must follow.
    """

    board: str
    member: str
    actor: str
    at: int | str | None = None
    after: str | None = None


@action("submit", writes=True, placement="entries")
async def put_actor(context: RankContext, request: ChangeActor) -> ActorChange:
    """Add an actor to a member of a `distinct` board."""
    return await _write(context, request, present=True)


@action("submit", writes=True, placement="entries")
async def delete_actor(context: RankContext, request: ChangeActor) -> ActorChange:
    """Remove an actor from a member of a `distinct` board."""
    return await _write(context, request, present=False)


async def _write(context: RankContext, request: ChangeActor, *, present: bool) -> ActorChange:
    if not request.has_ranking:
        return await _change(context, request, present=present)
    board = request.board
    await check_ranking(context, request, 1, board)
    # This process reads the ranks, because a shard of 0.10.0 would reject their options.
    plain = ChangeActor(
        board, request.member, request.actor, request.at, request.after, ack=request.ack
    )
    change = await _change(context, plain, present=present)
    await add_ranks(context.services, request, change.position, [change], [board])
    return change


async def _change(context: RankContext, request: ChangeActor, *, present: bool) -> ActorChange:
    services, name = context.services, request.board
    if request.after is not None:  # the process that waits must also write
        if (shard := services.shards.of(request.member)) != services.shards.own:
            return await run_in(context, shard, put_actor if present else delete_actor, request)
        await stored_after(cast("Region", services), request.after, deadline(services))

    def check() -> None:
        check_distinct(services.state.catalog.writable(name))

    await refresh_if_rejected(services, check)
    check()
    entry = Entry(request.member, actor=request.actor, present=present, at=request.at)
    submitted = await submit_one(context, request, name, entry)
    (answer,) = submitted.answers
    assert answer is not None, "without `partial`"
    return ActorChange(
        board=name,
        member=entry.member,
        actor=request.actor,
        present=present,
        score=cast("dict[str, int]", answer.score),
        rounded={} if answer.rounded is UNSET else answer.rounded,
        late=[] if answer.late is UNSET else answer.late,
        position=submitted.position,
        **submitted.fresh._asdict(),
    )


class ShowActor(MemberRead):
    """The actor to look up."""

    actor: str


@action("read", placement="member")
async def show_actor(context: Context, request: ShowActor) -> ActorAnswer:
    """Check whether an actor is present."""
    actor = actor_bytes(request.actor)
    board_window, member, spaces, fresh = find_cells(
        context.services, request, check_distinct, actor
    )
    present = member in await context.services.async_store.read(
        lambda snapshot: members_with_actor(snapshot, spaces, [member], actor)
    )
    return ActorAnswer(
        **window_fields(board_window, fresh),
        member=request.member,
        actor=request.actor,
        present=present,
    )


def members_with_actor(
    snapshot: SqliteSnapshot, spaces: Sequence[bytes], members: Iterable[bytes], actor: bytes
) -> set[bytes]:
    """The members in which an actor is present. `spaces`: a window's buckets, newest first."""
    slot, undecided, present = actor_slot(actor), set(members), set[bytes]()
    for space in spaces:
        slots = (slot,) if space == spaces[-1] else (slot, unlike_slot(slot))
        cells = snapshot.values_of((space, member, each) for member in undecided for each in slots)
        present.update(key[1] for key, cell in cells.items() if key[2] == slot and flag.is_on(cell))
        undecided.difference_update(key[1] for key in cells)
    return present


class ListActors(MemberRead):
    """A page of a member's actors."""

    cursor: str | None = None
    limit: int = PAGE_DEFAULT


@action("read", placement="member")
async def list_actors(context: Context, request: ListActors) -> ActorsAnswer:
    """List a member's actors.

    Erased actors are omitted but still count toward the score.
    """
    board_window, member, spaces, fresh = find_cells(context.services, request, check_distinct)
    cursor, limit = request.cursor, request.limit
    start = b"" if cursor is None else name_bytes(cursor, "cursor")

    def read(snapshot: SqliteSnapshot) -> Page:
        kind, newest = bytes([Kind.UNLIKE]), dict[bytes, PageCell]()
        with_unlikes = [it for it in spaces[:-1] if snapshot.slots_from(it, member, kind, b"", 1)]
        age = {space: number for number, space in enumerate(spaces)}

        def shown(cell: PageCell) -> bool:
            is_newest = newest.setdefault(cell.name, cell) is cell
            if not is_newest or not flag.is_on(cell.value) or is_erased(cell.name):
                return False
            return not any(
                snapshot.cell((space, member, unlike_slot(actor_slot(cell.name))))
                for space in with_unlikes
                if age[space] < age[cell.space]
            )

        return read_page(snapshot, spaces, member, Kind.FLAG, start, limit, shown)

    page = await context.services.async_store.read(read)
    return ActorsAnswer(
        **window_fields(board_window, fresh),
        member=request.member,
        actors=[cell.name.decode(errors="replace") for cell in page.cells],
        next=None if page.next is None else page.next.decode(errors="replace"),
    )


def check_distinct(
    board: Board,
    hint: str = "write to this board with POST .../entries, and read it without an actor",
) -> None:
    """Reject a board that stores no actors."""
    assert board.definition is not None
    rule = board.definition.scoring
    if not rule.keeps_actors:
        raise Malformed(
            f"board: {board.name!r} uses rule {rule.name!r}; only 'distinct' boards store actors",
            hint=hint,
        )
