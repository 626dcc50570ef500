"""Rank reads over all shards: pages and members of a window, with the `as_of` of the same moment.

Concurrent reads of one window share a script call. Scores are decoded from the numbers that made
the order, so a page never contradicts itself. If Redis lacks any shard of the window as it is
defined now, the read fails.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import repeat
from typing import Any, NamedTuple

from msgspec.structs import replace

from agent.boards.catalog import BoardWindow
from agent.config import Config
from agent.errors import Malformed, Unavailable
from agent.ranks.client import RankClient
from agent.ranks.coalesce import Coalescer
from agent.ranks.details import needs_details
from agent.ranks.keys import least_as_of
from agent.ranks.merge import Merged, Row, Slice
from agent.ranks.sorted_sets import OwnShard, Reading, SortedSets, Step, Watermarks
from agent.shards import NO_SHARD, shard_of

QUERIES_MAX = 256  # in one call, during which Redis serves no other client
# With shards, Redis does much of the work. In short calls it does so while responses are sent.
# Reads that then call their rows' shards are exempt: each batch costs up to one call per shard.
SHARDED_QUERIES_MAX = 32
ROWS_MAX = 16_000  # per script call, over all shards, unless one query alone needs more
SEARCH_ROWS = 8  # locating a row in a set costs about as much as reading this many
OFFSET_MAX = 10_000  # of a page on a sharded ring: each shard returns all rows up to there
AMONG_MAX = 5_000  # members of one call; Lua's `unpack` takes 8,000
_AROUND = ("around", "group_around")


class Ranked(NamedTuple):
    """One member on a board.

    rank: from 1; with ties `shared`, equal scores share the best of their ranks (1, 2, 2, 4).
    reached_ms: the start of the tick in which the score was reached; None with ties `shared` and
        `member`, which keep no time.
    clamped: the score stands at the end of what Redis carries; the true one may lie beyond.
    composite: its sort key in the window's own encoding, whether or not the set is wide.
    """

    rank: int
    member: str
    score: int
    reached_ms: int | None
    clamped: bool
    composite: int


_ranked_of: Callable[[tuple[Any, ...]], Ranked] = partial(tuple.__new__, Ranked)  # no Python call


class View(NamedTuple):
    """A part of a window at one moment.

    total: the members of the window. first: how many of them are before the first entry.
    lsn, as_of: what the ranks include; `as_of` by region, in ms since 1970, None where nothing is
        known of a region. A computed window may lag: then its `as_of` says so, and not its `lsn`.
    member: the one that was asked for, among its neighbours; None where it is not on the board.
    exact: whether the ranks are; else they are estimates.
    group: the group that ranks and `total` refer to, if not the whole window.
    vacant_seats: the members of that division that are not ranked, such as banned ones.
    """

    entries: tuple[Ranked, ...]
    total: int
    lsn: int
    as_of: Mapping[str, int | None]
    first: int = 0
    member: Ranked | None = None
    exact: bool = True
    group: str | None = None
    vacant_seats: int = 0


class Cursor(NamedTuple):
    """A row of a window, wherever it is by then, and the direction to read in from there."""

    composite: int
    member: bytes
    backward: bool


@dataclass(frozen=True, slots=True, eq=False)
class Decoder:
    """Interprets the parts that one family of steps returns.

    anchored: for a split read, the step that locates a member, found in its shard, in the others.
    """

    view: Callable[[Reading, Step, Sequence[Any]], View]
    anchored: Callable[[Reading, Step, Sequence[Any]], Step]


_Subject = tuple[int, object, Decoder]  # the board's ID, the window, and the family of steps


class Ranks:
    """Reads ranks from Redis. See `SortedSets` for the arguments and errors.

    batch_size: of the last batch. After one of a single read, the next does not wait for more.
    """

    def __init__(
        self,
        config: Config,
        client: RankClient,
        own: OwnShard | None,
        watermarks: Watermarks,
        replica: RankClient | None = None,
    ) -> None:
        self.sets = SortedSets(config, client, own, watermarks, replica)
        self._coalescer: Coalescer[_Subject, tuple[BoardWindow, Step], View]
        self._coalescer = Coalescer(self._answer, QUERIES_MAX)
        self._is_sharded, self._has_details = config.ring.shards > 1, config.redis.details
        self.batch_size = 1

    async def page(self, placed: BoardWindow, offset: int, limit: int) -> View:
        """At most `limit` members after the best `offset`, best first."""
        skipped = self.skippable(offset, limit)
        start = offset - skipped
        return await self.run(
            placed, Step("range", NO_SHARD, start, skipped, limit and start + limit)
        )

    def skippable(self, offset: int, limit: int) -> int:
        """How many rows each shard can skip for a page.

        Raises:
            Malformed: the page is too deep for a sharded ring.
        """
        if len(self.sets.shards) == 1:
            return offset
        if offset + limit > OFFSET_MAX:
            raise Malformed(
                f"offset: offset + limit is {offset + limit}; the maximum on a sharded ring is"
                f" {OFFSET_MAX}",
                hint="to page further, pass `next` from the previous page as `cursor`",
            )
        return 0  # any shard may hold all rows up to the end of the page

    async def page_from(self, placed: BoardWindow, cursor: Cursor, limit: int) -> View:
        """At most `limit` members after a row, or before it; best first in both cases."""
        above, below = (limit, 0) if cursor.backward else (0, limit)
        step = Step("around", NO_SHARD, cursor.member, above, below)
        return await self.run(placed, step.at(cursor.composite, placed.encoding))

    def member(
        self, placed: BoardWindow, member: str, neighbors: int, *, details: bool = True
    ) -> Awaitable[View]:
        """A member, with up to `neighbors` others on each side. `member` is not empty."""
        kind = "around" if neighbors else "rank"
        return self.run(placed, self._member_step(kind, member, neighbors), details=details)

    async def about(self, placed: BoardWindow, member: str, *, details: bool = True) -> View:
        """A member without neighbors; over several shards its rank may be an estimate."""
        return await self.member(placed, member, 0, details=details)

    async def members(self, placed: BoardWindow, members: Sequence[str]) -> list[View]:
        """Several members without neighbors."""
        steps = [self._member_step("rank", each) for each in members]
        return await self._views(placed, steps, _WHOLE)

    async def among(self, placed: BoardWindow, members: Sequence[bytes]) -> View:
        """Up to AMONG_MAX distinct members, ranked among themselves."""
        assert 0 < len(members) <= AMONG_MAX
        by_shard: dict[int, list[bytes]] = {}
        for member in members:
            by_shard.setdefault(shard_of(member, len(self.sets.shards)), []).append(member)
        steps = [Step("scores", shard, names) for shard, names in by_shard.items()]
        reading = await self.sets.read(
            placed, steps, sorted({self.sets.own, *by_shard} - {NO_SHARD})
        )
        rows = [
            (reading.composite(shard, stored), member, shard)
            for (shard, names), scores in zip(by_shard.items(), reading.results, strict=True)
            for member, stored in zip(names, scores, strict=False)  # no scores without a set
            if stored
        ]
        rows.sort(reverse=not placed.encoding.low)
        merged = Merged([Slice(0, 0, rows)], low=placed.encoding.low)
        return _page(reading, merged, 0, len(rows))._replace(total=len(rows))

    async def count_better(self, placed: BoardWindow, scores: Sequence[int]) -> list[View]:
        """For each score, a view without entries whose `first` counts strictly better scores."""
        encoding = placed.encoding
        best_tie, bound = 0 if encoding.low else (1 << encoding.b) - 1, encoding.score_limit + 1
        steps = [
            Step("better", score=max(-bound, min(each, bound)), tie=best_tie) for each in scores
        ]
        reading = await self.sets.read(placed, steps, self.sets.shards)
        counts = (sum(part[1] for part in parts) for parts in reading.results)
        return [View((), reading.total, reading.lsn, reading.as_of, count) for count in counts]

    async def local_size(self, placed: BoardWindow) -> View:
        """A view without entries of this shard's set alone."""
        reading = await self.sets.read(placed, (), [self.sets.own])
        return View((), reading.total, reading.lsn, reading.as_of)

    def require_newest(self) -> None:
        """See `SortedSets.require_newest`."""
        self.sets.require_newest()

    def _member_step(self, kind: str, member: str, neighbors: int = 0) -> Step:
        name = member.encode()
        return Step(kind, shard_of(name, len(self.sets.shards)), name, neighbors, neighbors)

    def run(
        self,
        placed: BoardWindow,
        step: Step,
        decoder: Decoder | None = None,
        *,
        details: bool = True,
    ) -> Awaitable[View]:
        """Run a step together with the concurrent ones of its window and decoder.

        Args:
            details: whether the caller will look up the rows' `data` and exact times.
        """
        # The waiting requests keep the board alive, so its ID identifies the definition.
        subject = id(placed.board), placed.window, decoder or _WHOLE
        is_short = self._is_sharded and (
            self._has_details or not (details and needs_details(placed))
        )
        limit = SHARDED_QUERIES_MAX if is_short else None
        return self._coalescer.ask(subject, (placed, step), alone=self.batch_size == 1, limit=limit)

    def _answer(
        self, subject: _Subject, requests: Sequence[tuple[BoardWindow, Step]]
    ) -> Awaitable[list[View]]:
        self.batch_size = len(requests)
        return self._views(requests[0][0], [step for _, step in requests], subject[2])

    async def _views(
        self, placed: BoardWindow, steps: Sequence[Step], decoder: Decoder
    ) -> list[View]:
        """Run the distinct steps in batches that do not block Redis for long."""
        views: dict[Step, View] = {}
        shards = self.sets.shards
        for batch, rows in _batches(steps, len(shards)):
            reading = await self.sets.read(placed, batch, shards, split=rows > ROWS_MAX)
            if reading.is_split:
                reading = await self._read_other_shards(placed, batch, reading, decoder)
            for step, parts in zip(batch, reading.results, strict=True):
                views[step] = decoder.view(reading, step, parts)
        return [views[step] for step in steps]

    async def _read_other_shards(
        self, placed: BoardWindow, steps: Sequence[Step], first: Reading, decoder: Decoder
    ) -> Reading:
        """Second round of a split read: locate in all shards the members found in their own."""
        anchored = {
            index: decoder.anchored(first, step, parts)
            for index, (step, parts) in enumerate(zip(steps, first.results, strict=True))
            if parts and step.home != NO_SHARD and step.kind != "local_rank"
        }
        if not anchored:
            return first
        second = await self.sets.read(placed, [*anchored.values()], self.sets.shards, split=True)
        if any(
            each.encoding.b != second.sets[shard].encoding.b for shard, each in first.sets.items()
        ):
            raise Unavailable(
                "rebuilding", f"window {placed.window.id!r} was rebuilt during the read"
            )
        for index, parts in zip(anchored, second.results, strict=True):
            first.results[index] += parts
        total = sum(max(each.size, second.sets[shard].size) for shard, each in first.sets.items())
        return replace(first, total=total, as_of=least_as_of(first.as_of, second.as_of))


def _batches(steps: Sequence[Step], shards: int) -> Iterator[tuple[list[Step], int]]:
    """Group the distinct steps into calls, each with the number of rows that it reads."""
    batch: list[Step] = []
    batch_rows = 0
    for step in dict.fromkeys(steps):
        rows = shards * (SEARCH_ROWS + step.below + (step.above if step.kind in _AROUND else 0))
        if batch and batch_rows + rows > ROWS_MAX:
            yield batch, batch_rows
            batch, batch_rows = [], 0
        batch.append(step)
        batch_rows += rows
    yield batch, batch_rows


def _view(reading: Reading, step: Step, parts: Sequence[Any]) -> View:
    if not parts:
        return View((), reading.total, reading.lsn, reading.as_of)
    if step.kind == "range":
        return _page(reading, _merge(reading, parts), step.subject, step.below)
    if step.score is not None and step.tie is not None:  # a cursor, whose row is not shown
        merged = _merge(reading, [each for part in parts for each in part[2]])
        anchor, following = merged.locate(
            (step.score << reading.declared.b) + step.tie, step.subject
        )
        if step.above:
            return _page(reading, merged, max(0, anchor - step.above), anchor)
        return _page(reading, merged, following, following + step.below)
    composite = reading.composite(step.home, parts[0][0])
    if step.kind != "around":
        ahead = parts[0][1] if len(parts) == 1 else sum(part[1] for part in parts)
        (row,) = _ranked(reading, [ahead + 1], [(composite, step.subject, step.home)])
        return View((row,), reading.total, reading.lsn, reading.as_of, ahead, row)
    merged = _merge(reading, [each for part in parts for each in part[2]])
    anchor, following = merged.locate(composite, step.subject)
    return _page(reading, merged, max(0, anchor - step.above), following + step.below, anchor)


def _anchored(reading: Reading, step: Step, parts: Sequence[Any]) -> Step:
    return step.at(reading.composite(step.home, parts[0][0]), reading.declared)


_WHOLE = Decoder(_view, _anchored)


def _merge(reading: Reading, parts: Sequence[Any]) -> Merged:
    slices = []
    for shard, first, better, flat in parts:
        rows = zip(reading.composites(shard, flat[1::2]), flat[::2], repeat(shard))
        slices.append(Slice(first, better, [*rows]))
    return Merged(slices, low=reading.declared.low)


def _page(
    reading: Reading, merged: Merged, start: int, end: int, member_at: int | None = None
) -> View:
    ranks = merged.ranks(start, end, shared=reading.declared.ties == "shared")
    entries = _ranked(reading, ranks, merged.rows[start:end])
    member = None if member_at is None else entries[member_at - start]
    return View(entries, reading.total, reading.lsn, reading.as_of, merged.first + start, member)


def _ranked(reading: Reading, ranks: Sequence[int], rows: Sequence[Row]) -> tuple[Ranked, ...]:
    declared, entries = reading.declared, []
    for rank, (composite, member, shard) in zip(ranks, rows, strict=True):
        stored, score = reading.sets[shard].encoding, composite >> declared.b
        in_set = composite if stored.b == declared.b else stored.recode(composite, declared)
        name, clamped = member.decode(errors="replace"), abs(score) >= stored.score_limit
        reached_ms = stored.reached_ms_of(in_set)
        entries.append(_ranked_of((rank, name, score, reached_ms, clamped, composite)))
    return tuple(entries)
