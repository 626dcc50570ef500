"""Selects a group in the index that group_index.py describes, and lists a window's groups."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from functools import lru_cache
from typing import NamedTuple

from agent.boards.catalog import BoardWindow
from agent.boards.groupings import Grouping, parse_group
from agent.ranks.group_index import group_name, layout_of
from agent.ranks.reads import ROWS_MAX, Ranks
from agent.ranks.steps import NoIndex, Reading, Selection, Step
from agent.shards import NO_SHARD


@lru_cache(4_096)
def selection_of(
    groupings: tuple[Grouping, ...] | None, group: str, needs_value: bool
) -> Selection:
    """Resolve the `group` of a request; raises as `parse_group`."""
    grouping, value = parse_group(groupings, group, needs_value=needs_value)
    position = (groupings or ()).index(grouping) + 1
    return Selection(layout_of(groupings), position, group_name(grouping.name, value or b""))


class GroupSizes(NamedTuple):
    """Groups with their sizes and vacant seats, by value. `last` is None on the last page."""

    sizes: list[tuple[bytes, int, int]]
    last: bytes | None
    as_of: Mapping[str, int | None]


async def group_sizes(
    ranks: Ranks, board_window: BoardWindow, grouping: Grouping, after: bytes, limit: int
) -> GroupSizes:
    """The next `limit` groups by value, without those that have no ranked member."""
    prefix, source = f"{grouping.name}:".encode(), ranks.sets.source(board_window, is_grouped=True)
    selection = Selection(layout_of(board_window.definition.groups), 0, prefix)
    step = Step("groups", NO_SHARD, after, 0, limit + 1, group=selection)

    async def read() -> Reading:
        split = 2 * len(source.shards) * limit > ROWS_MAX
        reading = await ranks.sets.read(source, [step], split=split)
        if not all(reading.results[0]):
            raise NoIndex
        return reading

    reading, totals, vacant = (
        await ranks.when_indexed(board_window, read),
        Counter[bytes](),
        Counter[bytes](),
    )
    for name, size, vacant_seats in reading.results[0]:
        totals[name.removeprefix(prefix)] += size
        vacant[name.removeprefix(prefix)] += vacant_seats
    page = [(value, size, vacant[value]) for value, size in sorted(totals.items())[:limit]]
    last = page[-1][0] if len(totals) > limit else None
    return GroupSizes([each for each in page if each[1]], last, reading.as_of)
