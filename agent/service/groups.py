"""Groups in reads: the choice of a group, the bands of rows, and the list of groups."""

from __future__ import annotations

from collections.abc import Iterable

import msgspec
from msgspec import UNSET, UnsetType

from agent.boards.bands import band_of
from agent.boards.catalog import BoardWindow
from agent.boards.groupings import (
    DIVISION_BYTES_MAX,
    find_grouping,
    group_text,
    value_bytes,
)
from agent.limits import PAGE_DEFAULT
from agent.ranks.group_ranks import WithinGroup, group_sizes, selection_of
from agent.ranks.reads import Ranks, View
from agent.region.overload import Reads
from agent.service.answers import RankedEntry, WindowAnswer, about
from agent.service.dispatch import RankContext, RankRead, action
from agent.service.services import RankServices


def ranks_within(
    services: RankServices, placed: BoardWindow, group: str | None, *, is_page: bool = False
) -> Ranks | WithinGroup:
    """The ranks that a request's `group` selects; without one, those of the whole window."""
    if group is None:
        return services.ranks
    return WithinGroup(services.ranks, selection_of(placed.definition.groups, group, is_page))


def add_bands(placed: BoardWindow, view: View, entries: Iterable[RankedEntry]) -> None:
    """Set the `band` of a view's rows, if its grouping, or else its board, has bands."""
    definition = placed.definition
    bands = definition.bands
    if view.group is not None:
        bands = find_grouping(definition.groups, view.group.partition(":")[0], "group").bands
    if bands:
        for entry in entries:
            entry.band = band_of(bands, entry.rank, view.total)


class GroupSize(msgspec.Struct):
    """A group and its number of ranked members.

    Pass `group` to a page read. `tier` is present for divisions.
    """

    group: str
    value: str
    size: int
    tier: str | UnsetType = UNSET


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
    placed = services.window(request.board, request.window)
    grouping = find_grouping(placed.definition.groups, request.grouping, "grouping")
    after = value_bytes(request.cursor, "cursor", DIVISION_BYTES_MAX) if request.cursor else b""
    async with services.room_for(request.limit):
        sizes, last, view = await group_sizes(
            services.ranks, placed, grouping, after, request.limit
        )
    groups = []
    for value, size in sizes:
        text = value.decode(errors="replace")
        tier = UNSET if grouping.size is None else text.rpartition("/")[0]
        groups.append(GroupSize(group_text(grouping.name, value), text, size, tier))
    return GroupsAnswer(
        **about(placed, services.freshness.shown(view.as_of)),
        grouping=grouping.name,
        groups=groups,
        next=None if last is None else last.decode(errors="replace"),
    )
