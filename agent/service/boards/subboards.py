"""Lists a family's boards, and states what a change of one of them would hide."""

from __future__ import annotations

import asyncio

import msgspec

from agent.boards.catalog import Board, BoardWindow
from agent.boards.families import Subboard
from agent.crdt.space import board_prefix
from agent.errors import Conflict, Malformed, Unavailable
from agent.limits import PAGE_DEFAULT
from agent.pairs import subboard_name
from agent.ranks.subboard_lists import first_label, label_sizes
from agent.region.overload import Reads
from agent.region.waiting import shown_on_all_boards
from agent.service.answers import WindowAnswer, window_fields
from agent.service.boards.losses.statement import Loss, Losses, plural
from agent.service.dispatch import RankContext, ReadAfter, action
from agent.service.services import Services

COUNTED_WINDOWS_MAX = 100  # the newest; each is one read of Redis


class FamilyBoard(msgspec.Struct):
    """A board of a family, and its number of ranked members."""

    board: str
    total: int


class FamilyBoards(WindowAnswer):
    """A page of a family's boards in name order. Boards without ranks in the window are omitted.

    Pass `next` as `cursor` until it is null. A page may be short or empty before the last one.
    """

    boards: list[FamilyBoard]
    next: str | None


class ListFamilyBoards(ReadAfter):
    """A page of the boards of the family `board`."""

    board: str
    window: str | None = None
    prefix: str | None = None
    cursor: str | None = None
    limit: int = PAGE_DEFAULT


@action("read", load=Reads.RANKS)
async def list_family_boards(context: RankContext, request: ListFamilyBoards) -> FamilyBoards:
    """List the boards of a family that have ranks in a window."""
    services, prefix = context.services, request.prefix or ""
    if request.after is not None:
        await shown_on_all_boards(services, request.after, context.until_s)
    family = services.state.catalog.board(request.board)
    if not family.is_family:
        hint = "GET /v1/boards?prefix= lists ordinary boards"
        raise Malformed(f"board: {family.name!r} is not a family", hint=hint)
    window = services.whole_window(family, request.window)
    first = first_label(family.name, prefix, request.cursor or "")
    if first is None:
        hint = "use a prefix of its boards' names, and the `next` of a page with that prefix"
        raise Malformed(f"no board of {family.name!r} fits `prefix` and `cursor`", hint=hint)
    page = await label_sizes(services.ranks.sets, window, first, request.limit)
    boards = [
        FamilyBoard(subboard.name, total)
        for label, total in page.sizes
        if (subboard := services.state.catalog.subboard_with(family.name, label))
        and subboard.name.startswith(prefix)
    ]
    last = subboard_name(family.name, page.sizes[-1][0]) if page.has_more else None
    return FamilyBoards(
        boards=boards,
        next=last if last and last.startswith(prefix) else None,
        **window_fields(window, services.freshness.shown(page.as_of)),
    )


async def subboard_losses(services: Services, subboard: Subboard) -> Losses:
    """The ranks that a subboard would lose in a reset or a retirement."""
    try:
        totals = await _totals(services, subboard)
    except Unavailable:
        message = "its ranks cannot be read now, so its members were not counted"
        return Losses([Loss("unlisted", "unknown", message)], [], [])
    export = f"tallyring board export {subboard.name} --generation {subboard.generation}"
    items = [
        Loss(
            "scores",
            "hidden",
            f"{window.window.id} ({plural(total, 'member')}): no longer ranked; '{export}"
            f" --window {window.window.id} --output FILE' can still export the scores",
            generation=subboard.generation,
            name=window.window.name,
            first=window.window.id,
            last=window.window.id,
            windows=1,
            members_min=total,
        )
        for window, total in totals
    ]
    return Losses(items, [], [])


async def check_unused(services: Services, subboard: Subboard) -> None:
    """Reject a definition of its own for a subboard with ranks, because it would hide them."""
    if await _totals(services, subboard):
        raise Conflict(
            "board_conflict",
            f"board: {subboard.name!r} has scores in the family {subboard.family!r}, which its own"
            " definition would hide",
            hint="the boards of a family need no creation. To define this one separately, export"
            " its scores, reset it, define it and import them",
        )


async def _totals(services: Services, subboard: Subboard) -> list[tuple[BoardWindow, int]]:
    """The windows in which a subboard has ranks, with their numbers of members."""
    family = services.state.catalog.find(subboard.family)
    if family is None or family.definition is None:
        return []
    windows = [each._replace(subboard=subboard) for each in await _ranked_windows(services, family)]
    views = await asyncio.gather(*(services.ranks.page(each, 0, 0) for each in windows))
    return [(each, view.total) for each, view in zip(windows, views, strict=True) if view.total]


async def _ranked_windows(services: Services, family: Board) -> list[BoardWindow]:
    """The current windows, and the others in which this shard has scores; the newest first."""
    prefix, now_ms = board_prefix(family.name), services.board_now_ms()
    spaces = await services.async_store.read(lambda snapshot: snapshot.spaces_of(prefix))
    current = (family.place(family.resolve(name, now_ms)) for name in family.window_names())
    stored = filter(None, map(services.state.catalog.window_of, spaces))
    windows = {it.window: it for it in (*current, *stored) if not services.ranks_expired(it)}
    return sorted(windows.values(), key=lambda each: -each.window.end_ms)[:COUNTED_WINDOWS_MAX]
