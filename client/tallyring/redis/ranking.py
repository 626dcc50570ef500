"""Merges the shards of a window into one ranking."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Iterable, Sequence
from typing import TypeAlias

from tallyring.answers import GroupSize
from tallyring.redis.layout import Encoding, Row, error
from tallyring.redis.shards import Part, Query, Shards, Target

SKIP_ROWS_MAX = 200  # per shard; a deeper page is found by bisection
DRIFT_ROWS = 50  # how far concurrent writes may move a row between two round trips
SEEK_ATTEMPTS = 4

Ranking: TypeAlias = list[tuple[int, Row]]


class MergedRead:
    """One read, in one or more round trips. Each is atomic per shard, but not across shards.

    parts: each shard's first result, which has the oldest `as_of`.
    total: the number of members when the ranks were counted.
    holders: also counts the group's members that are not ranked.
    is_ungrouped: the requested member has a score, but no group.
    is_ordered: false if a row may be misplaced, because Redis lacks the times that break its tie.
    encoding: None while no shard is known to have the window.
    """

    def __init__(self, shards: Shards, target: Target) -> None:
        self._shards, self._all = shards, range(target.topology.shards)
        self.target = target
        self.parts: dict[int, Part] = {}
        self.total = self.holders = 0
        self.is_ungrouped, self.is_ordered = False, True
        self.encoding: Encoding | None = None

    async def member(self, member: str, around: int) -> Ranking:
        """Rank a member and its neighbors; empty if it has no score.

        If the target names only a grouping, it becomes the member's group.
        """
        home, grouping = self.target.topology.shard_of(member), self.target.group
        if grouping is None or ":" in grouping:
            return await self._member(home, member, around)
        for _ in range(SEEK_ATTEMPTS):
            (part,) = await self._query([home], ("find", member), 1)
            if part.group is None:
                self.total, self.is_ungrouped = 0, bool(part.ahead)
                return []
            self.target = self.target._replace(group=part.group)
            if ranking := await self._member(home, member, around):
                return ranking
        raise error("busy", 503, f"{member!r} changes its group too fast to be read")

    async def _member(self, home: int, member: str, around: int) -> Ranking:
        others = [shard for shard in self._all if shard != home]
        reach = around + 1  # the next rows show whether the outer ones are tied
        parts = await self._query([home], ("member", member, reach), 2 * reach + 1)
        own = next((row for row in parts[0].rows if row.member == member), None)
        if own is None:
            return self._ranked(self._merge(parts + await self._page(others, 0, 0)), 0, 0)
        if others:
            parts += await self._locate(others, own, reach, reach)
        rows = self._merge(parts)
        index = rows.index(own)
        before = min(index, around)
        rows = self._shown(rows, index - before, index + around + 1)
        offset = sum(part.ahead for part in parts) - before
        if rows[0].score == own.score:
            return self._ranked(rows, offset, sum(part.better for part in parts))
        return self._ranked(rows, offset, await self._better(rows, offset))

    async def page(self, offset: int, limit: int) -> Ranking:
        """Rank `limit` members after the best `offset`."""
        above = min(offset, 1)  # the adjacent rows show whether the outer ones are tied
        first, count = offset - above, above + limit + 1
        if len(self._all) == 1:
            rows = self._merge(await self._page(self._all, first, count))
        elif first <= SKIP_ROWS_MAX:
            rows = self._merge(await self._page(self._all, 0, first + count))[first:][:count]
        else:
            rows = await self._deep_page(first, count)
        rows = self._shown(rows, above, above + limit)
        return self._ranked(rows, offset, await self._better(rows, offset))

    async def among(self, members: Iterable[str]) -> Ranking:
        """Rank distinct members relative to each other."""
        groups: list[list[str]] = [[] for _ in self._all]
        for member in members:
            groups[self.target.topology.shard_of(member)].append(member)
        results = await asyncio.gather(
            *(self._query([i], ("among", group), len(group)) for i, group in enumerate(groups))
        )
        rows = self._merge([part for (part,) in results])
        self.total = len(rows)
        return self._ranked(self._shown(rows, 0, len(rows)), 0, 0)

    async def groups(self, after: str, limit: int) -> list[GroupSize]:
        """The next `limit` groups of the target's grouping by value, including empty ones."""
        totals = Counter[tuple[str, str | None]]()
        for part in await self._query(self._all, ("list", after, limit), limit):
            for value, size, tier in part.sizes:
                totals[value, tier] += size
        return [
            GroupSize(group=f"{self.target.group}:{value}", value=value, size=size, tier=tier)
            for (value, tier), size in sorted(totals.items())[:limit]
        ]

    async def _deep_page(self, offset: int, limit: int) -> list[Row]:
        for attempt in range(SEEK_ATTEMPTS):
            heads = await self._page(self._all, 0, 1)
            leaders = self._merge(heads)
            if offset >= self.total:
                return []
            anchor = await self._seek(offset, leaders[0], [part.total for part in heads])
            drift = DRIFT_ROWS * 4**attempt
            parts = await self._locate(self._all, anchor, drift, SKIP_ROWS_MAX + drift + limit)
            distance = offset - sum(part.ahead for part in parts)
            if -drift <= distance <= SKIP_ROWS_MAX + drift:
                first = sum(min(part.ahead, drift) for part in parts) + distance
                return self._merge(parts)[first : first + limit]
        raise error("busy", 503, f"{self.target} changes too fast to read at offset {offset}")

    async def _seek(self, offset: int, anchor: Row, upper: list[int]) -> Row:
        """Find a row shortly before `offset`, by halving the widest range of candidates."""
        lower = [0] * len(upper)
        while offset - sum(lower) >= SKIP_ROWS_MAX:
            width, shard = max((upper[i] - lower[i], i) for i in self._all)
            if width <= 0:
                break
            middle = lower[shard] + width // 2
            (probe,) = await self._page([shard], middle, 1)
            if not probe.rows:  # members were removed meanwhile
                break
            ahead = [part.ahead for part in await self._locate(self._all, probe.rows[0], 0, 0)]
            if sum(ahead) <= offset:
                anchor, lower = probe.rows[0], list(map(max, lower, ahead))
                lower[shard] = middle + 1
            else:
                upper = list(map(min, upper, ahead))
                upper[shard] = middle
        return anchor

    async def _better(self, rows: Sequence[Row], offset: int) -> int:
        """Count the members that outrank the first row, whose tie may begin before `offset`."""
        if not (rows and offset and self.encoding and self.encoding.shared):
            return offset
        parts = await self._locate(self._all, rows[0], 0, 0)
        return min(offset, sum(part.better for part in parts))

    def _shown(self, rows: list[Row], start: int, stop: int) -> list[Row]:
        """Cut the rows of the result, and note whether one of them is in a tie."""
        shown = rows[start:stop]
        if shown and self.encoding and self.encoding.is_coarse:
            nearby = rows[max(0, start - 1) : stop + 1]
            self.is_ordered = len({row[:2] for row in nearby}) == len(nearby)
        return shown

    def _ranked(self, rows: Sequence[Row], offset: int, better: int) -> Ranking:
        ranking = list(enumerate(rows, offset + 1))
        if not (rows and self.encoding and self.encoding.shared):
            return ranking
        ranks = {rows[0].score: better + 1}
        return [(ranks.setdefault(row.score, position), row) for position, row in ranking]

    def _merge(self, parts: Sequence[Part]) -> list[Row]:
        self.total = sum(part.total for part in parts)
        self.holders = sum(part.holders for part in parts)
        rows = [row for part in parts for row in part.rows]
        return sorted(rows, reverse=not (self.encoding and self.encoding.low))

    async def _page(self, shards: Sequence[int], offset: int, limit: int) -> list[Part]:
        return await self._query(shards, ("page", offset, limit), limit)

    async def _locate(self, shards: Sequence[int], row: Row, before: int, after: int) -> list[Part]:
        fraction = row.tie if row.reached_ms is None else 0
        score: Query = (row.score + fraction, row.reached_ms or 0)
        if self.target.group is not None and self.encoding is not None:
            score = (self.encoding.sort_key(row),)
        return await self._query(
            shards, ("locate", *score, row.member, before, after), before + after
        )

    async def _query(self, shards: Sequence[int], query: Query, rows: int) -> list[Part]:
        futures = [self._shards.query(self.target, shard, query, rows) for shard in shards]
        parts = [await futures[0]] if len(futures) == 1 else await asyncio.gather(*futures)
        for shard, part in zip(shards, parts, strict=True):
            self.parts.setdefault(shard, part)
            if self.encoding is None:
                self.encoding = part.encoding
            elif part.encoding and part.encoding.meaning != self.encoding.meaning:
                raise error("rebuilding", 503, f"{self.target} is being redefined")
        return parts
