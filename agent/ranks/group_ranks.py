"""Rank reads within groups, over all shards, from the index that group_index.py describes.

The steps run through `Ranks` and ranks.lua, so they are coalesced and checked like other reads.
Concurrent reads of one window share a script call, whatever their groups.

A step's subject is (layout, position, name, member, key). By its kind, each shard returns:

    group_range    a slice of the group `name`, which skips `above` rows and has up to `below`
    group_around   a slice with `above` rows before the anchor and `below` after it
    group_rank     how many rows outrank the anchor
    group_list     up to `below` groups that start with `name` and follow the value `member`

The anchor is the row with `key` and `member`, or without a key the member's own row in the grouping
at `position`, which counts from 1. A shard's part is (shard, name, key, size of the group, first,
better, elements, vacant seats); first, better and elements are as in a `Slice`. For group_range,
the subject ends with the index of the page's first row in the merged slices.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from functools import lru_cache, partial
from typing import Any, NamedTuple, TypeVar

from agent.boards.catalog import BoardWindow
from agent.boards.groupings import Grouping, parse_group
from agent.errors import Unavailable
from agent.ranks.group_index import (
    ID_BYTES,
    SORT_KEY_BYTES,
    composite_in,
    group_name,
    layout_of,
    sort_key,
)
from agent.ranks.merge import Merged, Slice
from agent.ranks.reads import ROWS_MAX, Cursor, Decoder, Ranked, Ranks, View
from agent.ranks.sorted_sets import Reading, Step
from agent.shards import NO_SHARD, shard_of

# Reads wait this long for the index of a new grouping, which is enough for a small window.
INDEX_TRIES, INDEX_RETRY_S = 20, 0.05
_MEMBER_AT = ID_BYTES + SORT_KEY_BYTES
Result = TypeVar("Result")


class _NoIndex(Exception):
    """A shard's group index is missing or has another layout."""


class Selection(NamedTuple):
    """A grouping's place in the index, and the name of one of its groups.

    Without a name, it selects the group of the requested member.
    """

    layout: str
    position: int
    name: bytes


@lru_cache(4_096)
def selection_of(
    groupings: tuple[Grouping, ...] | None, group: str, needs_value: bool
) -> Selection:
    """Resolve the `group` of a request; raises as `parse_group`."""
    grouping, value = parse_group(groupings, group, needs_value=needs_value)
    position = (groupings or ()).index(grouping) + 1
    return Selection(layout_of(groupings), position, group_name(grouping.name, value or b""))


class WithinGroup:
    """The reads of `Ranks`, within one group. Pages need a selection with a name."""

    __slots__ = ("_ranks", "_selection")

    def __init__(self, ranks: Ranks, selection: Selection) -> None:
        self._ranks = ranks
        self._selection = selection

    async def page(self, placed: BoardWindow, offset: int, limit: int) -> View:
        """At most `limit` members after the best `offset`, best first."""
        skipped = self._ranks.skippable(offset, limit)
        subject = (*self._selection, b"", b"", offset - skipped)
        step = Step("group_range", NO_SHARD, subject, skipped, offset + limit - skipped)
        return await self._run(placed, step)

    async def page_from(self, placed: BoardWindow, cursor: Cursor, limit: int) -> View:
        """At most `limit` members after a row, or before it; best first in both cases."""
        subject = (*self._selection, cursor.member, sort_key(cursor.composite))
        above, below = (limit, 0) if cursor.backward else (0, limit)
        return await self._run(placed, Step("group_around", NO_SHARD, subject, above, below))

    async def member(
        self, placed: BoardWindow, member: str, neighbors: int, *, details: bool = True
    ) -> View:
        """A member in its own group, with up to `neighbors` others on each side.

        If the selection has a name, a member of another group is not ranked.
        """
        name, selection = member.encode(), self._selection
        home = shard_of(name, len(self._ranks.sets.shards))
        kind = "group_around" if neighbors else "group_rank"
        step = Step(kind, home, (*selection, name, b""), neighbors, neighbors)
        view = await self._run(placed, step, details=details)
        return await self.page(placed, 0, 0) if selection.name and not view.member else view

    async def about(self, placed: BoardWindow, member: str, *, details: bool = True) -> View:
        """A member without neighbors. Ranks within groups are never estimated."""
        return await self.member(placed, member, 0, details=details)

    def _run(self, placed: BoardWindow, step: Step, *, details: bool = True) -> Awaitable[View]:
        read = partial(self._ranks.run, placed, step, _GROUPS, details=details)
        return _when_indexed(placed, read)


class GroupSizes(NamedTuple):
    """Groups with their sizes and vacant seats, by value. `last` is None on the last page."""

    sizes: list[tuple[bytes, int, int]]
    last: bytes | None
    view: View


async def group_sizes(
    ranks: Ranks, placed: BoardWindow, grouping: Grouping, after: bytes, limit: int
) -> GroupSizes:
    """The next `limit` groups by value, without those that have no ranked member."""
    prefix, shards = f"{grouping.name}:".encode(), ranks.sets.shards
    subject = layout_of(placed.definition.groups), 0, prefix, after, b""
    step = Step("group_list", NO_SHARD, subject, 0, limit + 1)

    async def read() -> Reading:
        split = 2 * len(shards) * limit > ROWS_MAX
        reading = await ranks.sets.read(placed, [step], shards, split=split)
        if not all(reading.results[0]):
            raise _NoIndex
        return reading

    reading, totals, vacant = await _when_indexed(placed, read), Counter[bytes](), Counter[bytes]()
    for name, size, vacant_seats in reading.results[0]:
        totals[name.removeprefix(prefix)] += size
        vacant[name.removeprefix(prefix)] += vacant_seats
    page = [(value, size, vacant[value]) for value, size in sorted(totals.items())[:limit]]
    last = page[-1][0] if len(totals) > limit else None
    view = View((), reading.total, reading.lsn, reading.as_of)
    return GroupSizes([each for each in page if each[1]], last, view)


async def _when_indexed(placed: BoardWindow, read: Callable[[], Awaitable[Result]]) -> Result:
    for _ in range(INDEX_TRIES):
        try:
            return await read()
        except _NoIndex:
            await asyncio.sleep(INDEX_RETRY_S)
    raise Unavailable(
        "rebuilding",
        f"the groups of window {placed.window.id!r} of board {placed.board.name!r} are being"
        " rebuilt",
        hint="writes are still accepted; retry shortly, or see GET /v1/ring for progress",
    )


def _view(reading: Reading, step: Step, parts: Sequence[Any]) -> View:
    if not all(parts):
        raise _NoIndex
    name, member, key = step.subject[2:5]
    if step.kind == "group_range":
        return _page(reading, parts, name, _merge(reading, parts), step.subject[5], step.below)
    if key:  # a cursor, whose row is not shown
        merged = _merge(reading, parts)
        anchor, following = merged.locate(composite_in(key), member)
        if step.above:
            return _page(reading, parts, name, merged, max(0, anchor - step.above), anchor)
        return _page(reading, parts, name, merged, following, following + step.below)
    if not parts or (name and name != parts[0][1]):
        return View((), 0, reading.lsn, reading.as_of)
    _, name, key, total, ahead, _, _, vacant = parts[0]
    if step.kind == "group_rank":
        for part in parts[1:]:
            total, ahead, vacant = total + part[3], ahead + part[4], vacant + part[7]
        row = _ranked(reading, ahead + 1, composite_in(key), member)
        group = name.decode(errors="replace")
        return View((row,), total, reading.lsn, reading.as_of, ahead, row, True, group, vacant)
    merged = _merge(reading, parts)
    anchor, following = merged.locate(composite_in(key), member)
    if anchor == following:
        raise Unavailable("rebuilding", "the group index in Redis is corrupt")
    start = max(0, anchor - step.above)
    view = _page(reading, parts, name, merged, start, following + step.below)
    return view._replace(member=view.entries[anchor - start])


def _anchored(_reading: Reading, step: Step, parts: Sequence[Any]) -> Step:
    if not parts[0]:
        raise _NoIndex
    layout, position, _, member, _ = step.subject
    name, key = parts[0][1:3]
    return step._replace(subject=(layout, position, name, member, key), score=0)  # to every shard


_GROUPS = Decoder(_view, _anchored)


def _merge(reading: Reading, parts: Sequence[Any]) -> Merged:
    slices = []
    for shard, _, _, _, first, better, elements, _ in parts:
        rows = [
            (composite_in(element[ID_BYTES:_MEMBER_AT]), element[_MEMBER_AT:], shard)
            for element in elements
        ]
        slices.append(Slice(first, better, rows))
    return Merged(slices, low=reading.declared.low)


def _page(
    reading: Reading, parts: Sequence[Any], group: bytes, merged: Merged, start: int, end: int
) -> View:
    ranks = merged.ranks(start, end, shared=reading.declared.ties == "shared")
    rows = zip(ranks, merged.rows[start:end], strict=True)
    entries = tuple(_ranked(reading, rank, row[0], row[1]) for rank, row in rows)
    total, text = sum(part[3] for part in parts), group.decode(errors="replace")
    first, vacant = merged.first + start, sum(part[7] for part in parts)
    return View(entries, total, reading.lsn, reading.as_of, first, group=text, vacant_seats=vacant)


def _ranked(reading: Reading, rank: int, composite: int, member: bytes) -> Ranked:
    encoding = reading.declared
    score, reached_ms = encoding.score_of(composite), encoding.reached_ms_of(composite)
    clamped = abs(score) >= encoding.score_limit
    return Ranked(rank, member.decode(errors="replace"), score, reached_ms, clamped, composite)
