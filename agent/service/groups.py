"""Groups in reads: the choice of a group, the bands of rows, and the list of groups."""

from __future__ import annotations

from collections.abc import Iterable

import msgspec
from msgspec import UNSET, UnsetType

from agent.boards.bands import band_of
from agent.boards.catalog import BoardWindow
from agent.boards.finals.rewards import group_of, place_in
from agent.boards.groupings import (
    DIVISION_BYTES_MAX,
    find_grouping,
    group_text,
    value_bytes,
)
from agent.crdt.cell import Key
from agent.crdt.group import tier_of_division
from agent.entry import name_bytes
from agent.errors import Malformed, NotRanked
from agent.limits import PAGE_DEFAULT
from agent.ranks.group_ranks import group_sizes, selection_of
from agent.ranks.steps import Selection
from agent.ranks.views import View
from agent.region.overload import Reads
from agent.region.ranked_entry import RankedEntry
from agent.region.shard_client import ShardCall
from agent.service.answers import WindowAnswer, window_fields
from agent.service.dispatch import RankContext, RankRead, action
from agent.service.services import RankServices, Services


def selected(
    board_window: BoardWindow, group: str | None, *, is_page: bool = False
) -> Selection | None:
    """The group that a request's `group` selects; None for the whole window."""
    if group is None:
        return None
    _reject_range(board_window, "group")
    selection = selection_of(board_window.definition.groups, group, is_page)
    grouping = (board_window.definition.groups or ())[selection.position - 1]
    if (
        grouping.tiers
        and (name := board_window.definition.league_window(grouping)) != board_window.window.name
    ):
        detail = (
            f"{grouping.name!r} is played in the window {name!r}, not {board_window.window.name!r}"
        )
        raise Malformed(detail, field="window", hint=f"add window={name}")
    return selection


def _reject_range(board_window: BoardWindow, field: str) -> None:
    if board_window.is_range:
        hint = "rank the group's members among themselves instead"
        raise Malformed("a range has no groups", field=field, hint=hint)


async def note_waiting(
    services: RankServices, board_window: BoardWindow, group: str, member: str, error: NotRanked
) -> None:
    """If `group` is a league, say whether a member without a rank in it is waiting for a seat."""
    if any(each.name == group and each.tiers for each in board_window.definition.groups or ()):
        error.waiting = bool((await services.ranks.among(board_window, [member.encode()])).rows)
        if error.waiting:
            error.hint = "the member has a score, and is seated once earlier windows are certified"


SHARD_GROUP = ShardCall("group_of", Key, bytes, is_read=True)


@SHARD_GROUP
async def _stored_group(services: Services, key: Key) -> bytes:
    values = await services.async_store.read(lambda snapshot: snapshot.values_of([key]))
    return (
        values[key][2]
        if values and not services.state.erased.in_space(key[0]).closed(key[1])
        else b""
    )


async def page_group(
    services: RankServices, board_window: BoardWindow, group: str | None, member: str | None
) -> str | None:
    """Resolve the `group` and `group_of` of a page. Raises NotRanked if the member has no group."""
    if member is None:
        return group
    name = name_bytes(member, "group_of")
    if group is None or ":" in group:
        raise Malformed("requires `group` with the name of a grouping", field="group_of")
    view = await services.ranks.member(board_window, member, 0, selected(board_window, group))
    if view.member_at is not None:
        return view.group
    # Without a score, a member has a group but no row.
    key = (
        board_window.space,
        name,
        find_grouping(board_window.definition.groups, group, "group").slot,
    )
    value = await SHARD_GROUP.run_in(services, services.shards.of(member), key)
    if not value:
        where = f"window {board_window.window.id!r} of board {board_window.board.name!r}"
        error = NotRanked(f"group_of: {member[:80]!r} has no {group!r} group in {where}", 0)
        await note_waiting(services, board_window, group, member, error)
        raise error
    return group_text(group, value)


def add_bands(board_window: BoardWindow, view: View, entries: Iterable[RankedEntry]) -> None:
    """Set the `band` of a view's rows, and in a league their `tier` and `move`."""
    definition = board_window.definition
    if view.group is None:
        for entry in entries if definition.bands else ():
            entry.band = band_of(definition.bands or (), entry.rank, view.total)
        return
    group = group_of(view.group)
    grouping = find_grouping(definition.groups, group[0], "group")
    league = definition.league(grouping)
    for entry in entries if league or grouping.bands else ():
        score = 0 if isinstance(entry.score, dict) else entry.score  # columns have no `min_score`
        place = place_in(
            group, grouping.bands or (), league, entry.rank, view.total, score, view.vacant_seats
        )
        entry.band, entry.tier, entry.move = place.band, place.tier, place.move


class GroupSize(msgspec.Struct):
    """A group and its number of ranked members.

    Pass `group` to a page read. `tier` is present for divisions. In a league, `up` and `down` count
    the ranks that move, before ties and `min_score` are considered.
    """

    group: str
    value: str
    size: int
    tier: str | UnsetType = UNSET
    up: int | UnsetType = UNSET
    down: int | UnsetType = UNSET


class GroupsAnswer(WindowAnswer):
    """A page of a grouping's groups, ordered by the bytes of their values.

    Pass `next` as `cursor` to continue; it is null at the end. Groups without ranked members are
    omitted, so a page can be short before the end.
    """

    grouping: str
    groups: list[GroupSize]
    next: str | None


class ListGroups(RankRead):
    """The grouping to list."""

    grouping: str
    limit: int = PAGE_DEFAULT
    cursor: str | None = None


@action("read", load=Reads.RANKS)
async def list_groups(context: RankContext, request: ListGroups) -> GroupsAnswer:
    """List the groups of a grouping in one window, with their sizes."""
    services = context.services
    board_window = services.window(request.board, request.window)
    _reject_range(board_window, "grouping")
    grouping = find_grouping(board_window.definition.groups, request.grouping, "grouping")
    after = value_bytes(request.cursor, "cursor", DIVISION_BYTES_MAX) if request.cursor else b""
    async with services.room_for(request.limit):
        sizes, last, as_of = await group_sizes(
            services.ranks, board_window, grouping, after, request.limit
        )
    groups, league = [], board_window.definition.league(grouping)
    for value, size, vacant_seats in sizes:
        text = value.decode(errors="replace")
        tier = UNSET if grouping.size is None else tier_of_division(text)
        groups.append(GroupSize(group_text(grouping.name, value), text, size, tier))
        if league is not None:
            up, safe = league.lines(text, size + vacant_seats)
            groups[-1].up, groups[-1].down = min(size, up), max(0, size - safe)
    return GroupsAnswer(
        **window_fields(board_window, services.freshness.shown(as_of)),
        grouping=grouping.name,
        groups=groups,
        next=None if last is None else last.decode(errors="replace"),
    )
