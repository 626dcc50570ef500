"""Rank reads within groups, over all shards, from the index that group_index.py describes.

The steps run in ranks.lua, so they get the same checks of watermarks and metas as other reads.
Concurrent reads of one window share a script call, whatever their groups.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Sequence
from typing import Any, NamedTuple

from agent.boards.catalog import BoardWindow
from agent.boards.groupings import GroupChoice, Grouping
from agent.errors import Malformed, Unavailable
from agent.ranks.coalesce import Coalescer
from agent.ranks.group_index import (
    ID_BYTES,
    SORT_KEY_BYTES,
    composite_in,
    group_name,
    layout_of,
    sort_key,
)
from agent.ranks.keys import least_as_of
from agent.ranks.merge import Merged, Slice
from agent.ranks.reads import QUERIES_MAX, ROWS_MAX, SEARCH_ROWS, Cursor, Ranked, View
from agent.ranks.sorted_sets import NO_SHARD, Reading, SortedSets, Step
from agent.shards import shard_of

# Reads wait this long for the index of a new grouping, which is enough for a small window.
INDEX_TRIES, INDEX_RETRY_S = 20, 0.05
_MEMBER_AT = ID_BYTES + SORT_KEY_BYTES


class _Subject(NamedTuple):
    """The subject of a step for group_ranks.lua. By the step's kind, each shard returns:

    group_range: a slice of the group `name`, which skips `above` rows and has up to `below`.
    group_around: a slice with `above` rows before the anchor and `below` after it.
    group_rank: how many rows outrank the anchor.
    group_list: up to `below` groups that start with `name` and follow the value `member`.

    The anchor is the row with `key` and `member`, or without a key the member's own row in the
    grouping at `position`, which counts from 1.
    """

    layout: str
    position: int
    name: bytes = b""
    member: bytes = b""
    key: bytes = b""


class _Part(NamedTuple):
    """One shard's share of a group; `first`, `better` and `elements` are as in a `Slice`."""

    shard: int
    name: bytes
    key: bytes
    size: int
    first: int
    better: int
    elements: list[bytes]


class _Result(NamedTuple):
    reading: Reading
    parts: list[Any]


class GroupSizes(NamedTuple):
    """Groups with their sizes, by value. `last` is the value to continue after; None at the end."""

    sizes: list[tuple[bytes, int]]
    last: bytes | None
    view: View


class GroupRanks:
    """Runs the steps of group reads. See `SortedSets` for the errors.

    offset_max: with several shards, the last position that a page by offset can include.
    """

    def __init__(self, sets: SortedSets, offset_max: int) -> None:
        self.offset_max = offset_max
        self.sets = sets
        self._coalescer: Coalescer[object, tuple[BoardWindow, Step], _Result]
        self._coalescer = Coalescer(self._answer, QUERIES_MAX)

    async def sizes(
        self, placed: BoardWindow, grouping: Grouping, after: bytes, limit: int
    ) -> GroupSizes:
        """The next `limit` groups by value, without those that have no ranked member."""
        prefix = f"{grouping.name}:".encode()
        subject = _subject(placed, grouping)._replace(name=prefix, member=after)
        reading, parts = await self.run(placed, Step("group_list", NO_SHARD, subject, 0, limit + 1))
        totals = Counter[bytes]()
        for name, size in parts:
            totals[name.removeprefix(prefix)] += size
        page = sorted(totals.items())[:limit]
        last = page[-1][0] if len(totals) > limit else None
        view = View((), reading.total, reading.lsn, reading.as_of)
        return GroupSizes([each for each in page if each[1]], last, view)

    async def run(self, placed: BoardWindow, step: Step) -> _Result:
        """Run a step together with the concurrent ones of its window."""
        for _ in range(INDEX_TRIES):
            result = await self._coalescer.ask((id(placed.board), placed.window), (placed, step))
            if all(result.parts):
                return result
            await asyncio.sleep(INDEX_RETRY_S)
        raise Unavailable(
            "rebuilding",
            f"the groups of window {placed.window.id!r} of board {placed.board.name!r} are being"
            " rebuilt",
            hint="writes are still accepted; retry shortly, or see GET /v1/ring for progress",
        )

    async def _answer(
        self, _: object, requests: Sequence[tuple[BoardWindow, Step]]
    ) -> list[_Result]:
        """Run the distinct steps in batches that do not block Redis for long."""
        placed, results = requests[0][0], dict[Step, _Result]()
        batch, batch_rows = list[Step](), 0
        for step in dict.fromkeys(step for _, step in requests):
            rows = len(self.sets.shards) * (SEARCH_ROWS + 2 * step.below)
            rows += len(self.sets.shards) * step.above * (step.kind == "group_around")
            if batch and batch_rows + rows > ROWS_MAX:
                results |= await self._read(placed, batch, batch_rows)
                batch, batch_rows = [], 0
            batch.append(step)
            batch_rows += rows
        results |= await self._read(placed, batch, batch_rows)
        return [results[step] for _, step in requests]

    async def _read(
        self, placed: BoardWindow, steps: Sequence[Step], rows: int
    ) -> dict[Step, _Result]:
        reading = await self.sets.read(placed, steps, self.sets.shards, split=rows > ROWS_MAX)
        if reading.is_split:
            reading = await self._read_other_shards(placed, steps, reading)
        return {
            step: _Result(reading, parts)
            for step, parts in zip(steps, reading.results, strict=True)
        }

    async def _read_other_shards(
        self, placed: BoardWindow, steps: Sequence[Step], first: Reading
    ) -> Reading:
        """Second round of a split read: locate in all shards the members found in their own."""
        anchored = {}
        for index, (step, parts) in enumerate(zip(steps, first.results, strict=True)):
            if step.home != NO_SHARD and parts and parts[0]:
                own = _Part(*parts[0])
                subject = step.subject._replace(name=own.name, key=own.key)
                anchored[index] = step._replace(subject=subject, score=0)  # sent to every shard
        if not anchored:
            return first
        second = await self.sets.read(placed, [*anchored.values()], self.sets.shards, split=True)
        for index, parts in zip(anchored, second.results, strict=True):
            first.results[index] += parts
        return first._replace(as_of=least_as_of(first.as_of, second.as_of))


class WithinGroup:
    """The reads of `Ranks`, within one group. Pages need a choice with a value."""

    def __init__(self, ranks: GroupRanks, choice: GroupChoice) -> None:
        self._ranks = ranks
        self._grouping = choice.grouping
        self._name = group_name(choice.grouping.name, choice.value or b"")

    async def page(self, placed: BoardWindow, offset: int, limit: int) -> View:
        """At most `limit` members after the best `offset`, best first."""
        # With several shards, any one of them may hold all rows up to the end of the page.
        skipped = offset if len(self._ranks.sets.shards) == 1 else 0
        if offset + limit - skipped > self._ranks.offset_max:
            raise Malformed(
                f"offset: offset + limit is {offset + limit}; the maximum on a sharded ring is"
                f" {self._ranks.offset_max}",
                hint="to page further, pass `next` from the previous page as `cursor`",
            )
        subject = _subject(placed, self._grouping)._replace(name=self._name)
        step = Step("group_range", NO_SHARD, subject, skipped, offset + limit - skipped)
        reading, parts = await self._run(placed, step)
        merged, start = _merge(reading, parts), offset - skipped
        return _view(reading, parts, self._name, merged, start, start + limit)

    async def page_from(self, placed: BoardWindow, cursor: Cursor, limit: int) -> View:
        """At most `limit` members after a row, or before it; best first in both cases."""
        subject = _subject(placed, self._grouping)._replace(
            name=self._name, member=cursor.member, key=sort_key(cursor.composite)
        )
        above, below = (limit, 0) if cursor.backward else (0, limit)
        step = Step("group_around", NO_SHARD, subject, above, below)
        reading, parts = await self._run(placed, step)
        merged = _merge(reading, parts)
        anchor, following = merged.locate(cursor.composite, cursor.member)
        start = max(0, anchor - limit) if cursor.backward else following
        end = anchor if cursor.backward else following + limit
        return _view(reading, parts, self._name, merged, start, end)

    async def member(self, placed: BoardWindow, member: str, neighbors: int) -> View:
        """A member in its own group, with up to `neighbors` others on each side.

        If the choice has a value, a member of another group is not ranked.
        """
        name = member.encode()
        home = shard_of(name, len(self._ranks.sets.shards))
        subject = _subject(placed, self._grouping)._replace(member=name)
        kind = "group_around" if neighbors else "group_rank"
        reading, parts = await self._run(placed, Step(kind, home, subject, neighbors, neighbors))
        if not parts or self._name not in (b"", parts[0].name):
            if self._name:
                return await self.page(placed, 0, 0)
            return View((), 0, reading.lsn, reading.as_of)
        group, composite = parts[0].name, composite_in(parts[0].key)
        if not neighbors:
            ahead, total = sum([each.first for each in parts]), sum([each.size for each in parts])
            row, text = _ranked(reading, ahead + 1, composite, name), group.decode(errors="replace")
            return View((row,), total, reading.lsn, reading.as_of, ahead, row, group=text)
        merged = _merge(reading, parts)
        anchor, following = merged.locate(composite, name)
        if anchor == following:
            raise Unavailable("rebuilding", "the group index in Redis is corrupt")
        start = max(0, anchor - neighbors)
        view = _view(reading, parts, group, merged, start, following + neighbors)
        return view._replace(member=view.entries[anchor - start])

    async def about(self, placed: BoardWindow, member: str) -> View:
        """A member without neighbors. Ranks within groups are never estimated."""
        return await self.member(placed, member, 0)

    async def _run(self, placed: BoardWindow, step: Step) -> tuple[Reading, list[_Part]]:
        reading, parts = await self._ranks.run(placed, step)
        return reading, [*map(_Part._make, parts)]


def _subject(placed: BoardWindow, grouping: Grouping) -> _Subject:
    definition = placed.definition
    return _Subject(layout_of(definition), (definition.groups or ()).index(grouping) + 1)


def _merge(reading: Reading, parts: Sequence[_Part]) -> Merged:
    slices = []
    for part in parts:
        rows = [
            (composite_in(element[ID_BYTES:_MEMBER_AT]), element[_MEMBER_AT:], part.shard)
            for element in part.elements
        ]
        slices.append(Slice(part.first, part.better, rows))
    return Merged(slices, low=reading.declared.low)


def _view(
    reading: Reading, parts: Sequence[_Part], group: bytes, merged: Merged, start: int, end: int
) -> View:
    ranks = merged.ranks(start, end, shared=reading.declared.ties == "shared")
    rows = zip(ranks, merged.rows[start:end], strict=True)
    entries = tuple(_ranked(reading, rank, row[0], row[1]) for rank, row in rows)
    total, text = sum(part.size for part in parts), group.decode(errors="replace")
    return View(entries, total, reading.lsn, reading.as_of, merged.first + start, group=text)


def _ranked(reading: Reading, rank: int, composite: int, member: bytes) -> Ranked:
    encoding = reading.declared
    score, reached_ms = encoding.score_of(composite), encoding.reached_ms_of(composite)
    clamped = abs(score) >= encoding.score_limit
    return Ranked(rank, member.decode(errors="replace"), score, reached_ms, clamped, composite)
