"""Ranks over several shards: merges what each of them reads from its own sorted sets.

A read takes one to three rounds over all shards. Rows are ordered as one sorted set would have
them: by composite score, then by name. A row's position is the sum of how many stand before it in
each shard. So ranks are exact, with all ties; each shard's part is of one moment.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_left
from collections.abc import Generator, Iterable, Mapping, Sequence
from functools import reduce
from typing import Any, NamedTuple, TypeAlias

from cachetools import LRUCache, TTLCache

from agent.boards.catalog import BoardWindow
from agent.errors import Malformed, Unavailable
from agent.ranks.coalesce import Coalescer
from agent.ranks.histogram import EXACT_RANKS, POSITIONS, Histogram, estimated_rank
from agent.ranks.keys import least_as_of
from agent.ranks.outliers import MEMBERS_MIN, Outliers, fence_of
from agent.ranks.reads import QUERIES_MAX, Query, Ranked, Ranks, View
from agent.region.shard_client import ShardCall, Shards

OFFSET_MAX = 10_000  # of a page: each shard gives all members up to there
TOP_KEPT_S = 10.0  # for which a shard's top is shown while it does not answer
TOPS_MAX = 1_000
HISTOGRAMS_MAX, HISTOGRAM_S = 100, 4.0  # windows, and how long theirs are used
_LAST_NAME = b"\xff"  # behind every name: no UTF-8 has this byte


class ShardQueries(NamedTuple):
    """Questions about a window, by its id and its board's generation and version."""

    board: str
    generation: int
    version: int
    window: str
    queries: list[Query]


class ShardMembers(NamedTuple):
    """Members of a window, as `ShardQueries`."""

    board: str
    generation: int
    version: int
    window: str
    members: list[bytes]


SHARD_VIEWS: ShardCall[ShardQueries, list[View]]
SHARD_VIEWS = ShardCall("views", ShardQueries, list[View], is_read=True)
SHARD_AMONG: ShardCall[ShardMembers, View]
SHARD_AMONG = ShardCall("among", ShardMembers, View, is_read=True)

_SIZE = Query("page", 0, b"", 0)
_Measured: TypeAlias = tuple[list[Histogram], list[View]]

Asked: TypeAlias = list[tuple[int, Query]]
"""What a read asks next: of a shard, a question."""

Merge: TypeAlias = Generator[Asked, Sequence[View], View]


def about(placed: BoardWindow) -> tuple[str, int, int, str]:
    """A window as other shards are asked about it."""
    board = placed.board
    return board.name, board.generation, board.version, placed.window.id


class MergedRanks(Ranks):
    """Reads ranks over all shards of the region; `views` reads this one's alone."""

    def __init__(self, shards: Shards, *parts: Any) -> None:
        super().__init__(*parts)
        self._shards = shards
        self._tops: LRUCache[tuple[int, object, int], tuple[float, View]] = LRUCache(TOPS_MAX)
        self._histograms: TTLCache[object, _Measured] = TTLCache(HISTOGRAMS_MAX, HISTOGRAM_S)
        self._measuring: Coalescer[object, BoardWindow, _Measured]
        self._measuring = Coalescer(self._measure, QUERIES_MAX)
        self._at_home: Coalescer[tuple[int, object], tuple[BoardWindow, Query], View]
        self._at_home = Coalescer(self._ask_home, QUERIES_MAX)

    async def page(self, placed: BoardWindow, offset: int, limit: int) -> View:
        """As `Ranks.page`, up to OFFSET_MAX."""
        if offset + limit > OFFSET_MAX:
            raise Malformed(
                f"offset: offset + limit is {offset + limit}; the maximum on a sharded ring is"
                f" {OFFSET_MAX}",
                hint="to page further, pass `next` from the previous page as `cursor`",
            )
        return await super().page(placed, offset, limit)

    async def about(self, placed: BoardWindow, member: str) -> View:
        """A member's rank; an estimate below the first EXACT_RANKS, less than 1 % off."""
        home, encoding = self._shards.of(member), placed.encoding
        query = Query("member", member.encode(), b"", 0)
        own = await self._at_home.ask((home, about(placed)), (placed, query))
        if own.entries:
            histograms, parts = await self._measured(placed)
            row, others = own.entries[0], histograms[:home] + histograms[home + 1 :]
            key, shared = _key(row, low=encoding.low), encoding.ties == "shared"
            rank = estimated_rank(key, row.rank, others, shared=shared)
            if rank is not None and rank > EXACT_RANKS:
                row = row._replace(rank=rank)
                view = _view((row,), rank - 1, [own, *parts])._replace(member=row, exact=False)
                return view._replace(total=max(rank, sum(each.total for each in histograms)))
        return await self.member(placed, member, 0)

    async def _ask_home(
        self, home: tuple[int, object], asked: Sequence[tuple[BoardWindow, Query]]
    ) -> Sequence[View]:
        """Members of one shard, for all who ask at once."""
        return await self._read(asked[0][0], home[0], [query for _, query in asked])

    async def _measured(self, placed: BoardWindow) -> _Measured:
        """The histogram of each shard, and what they include; read once for all who ask."""
        key = about(placed)
        measured = self._histograms.get(key)
        if measured is None:
            measured = self._histograms[key] = await self._measuring.ask(key, placed)
        return measured

    async def _measure(self, _: object, asked: Sequence[BoardWindow]) -> Sequence[_Measured]:
        placed = asked[0]
        questions = [Query("page", position, b"", 1) for position in POSITIONS]
        every = range(self._shards.count)
        sizes = await asyncio.gather(*(self._read(placed, shard, [_SIZE]) for shard in every))
        totals = [view.total for (view,) in sizes]
        parts = await asyncio.gather(
            *(
                self._read(placed, shard, questions[: bisect_left(POSITIONS, total)] or [_SIZE])
                for shard, total in enumerate(totals)
            )
        )
        low = placed.encoding.low
        histograms = [
            Histogram([_key(row, low=low) for row in _rows(part)], total)
            for part, total in zip(parts, totals, strict=True)
        ]
        return [(histograms, [part[0] for part in parts])] * len(asked)

    async def among(self, placed: BoardWindow, members: Sequence[bytes]) -> View:
        """As `Ranks.among`."""
        of_shard: dict[int, list[bytes]] = {shard: [] for shard in range(self._shards.count)}
        for member in members:
            of_shard[self._shards.of(member.decode())].append(member)
        parts = await asyncio.gather(
            *(self._among(placed, shard, names) for shard, names in of_shard.items() if names)
        )
        rows = _ordered(parts, low=placed.encoding.low)
        entries = _ranked(rows, 0, 0, shared=placed.encoding.ties == "shared")
        return _view(entries, 0, parts)._replace(total=len(rows))

    async def _among(self, placed: BoardWindow, shard: int, members: list[bytes]) -> View:
        if shard == self._shards.own:
            return await super().among(placed, members)
        return await SHARD_AMONG.ask(self._shards, shard, ShardMembers(*about(placed), members))

    async def outliers(self, placed: BoardWindow, offset: int, limit: int) -> Outliers:
        """As `read_outliers`: by the quartiles over all shards."""
        encoding, head = placed.encoding, await self.page(placed, 0, 0)
        if head.total < MEMBERS_MIN:
            return Outliers((), head.total, 0, None, head.as_of)
        places = [-(-quarter * head.total // 4) for quarter in (1, 2, 3)]  # from the lowest score
        if not encoding.low:
            places = [head.total + 1 - place for place in places]
        quartiles = [encoding.score_of(each) for each in await self._composites_at(placed, places)]
        fence = fence_of(*quartiles, low=encoding.low)
        beyond = (
            fence.fence << encoding.b if encoding.low else ((fence.fence + 1) << encoding.b) - 1
        )
        flagged = 0
        if abs(beyond) <= _composite_max(placed):
            (flagged,) = await self._better(placed, [beyond])
        shown = max(0, min(limit, flagged - offset))
        page = await self.page(placed, offset, shown)
        return Outliers(page.entries if shown else (), head.total, flagged, fence, head.as_of)

    async def _composites_at(self, placed: BoardWindow, places: Sequence[int]) -> list[int]:
        """The composite scores at some places, counted from 1 for the best, by halving."""
        low = placed.encoding.low
        bound = _composite_max(placed)
        ranges = [(-bound, bound) for _ in places]
        while any(first < last for first, last in ranges):
            # The score is the worst of those that fewer than `place` members are better than.
            middles = [(first + last + low) // 2 for first, last in ranges]
            better = await self._better(placed, middles)
            for at, (first, last) in enumerate(ranges):
                if first == last:
                    continue
                if (better[at] < places[at]) == low:
                    ranges[at] = (middles[at], last) if low else (middles[at] + 1, last)
                else:
                    ranges[at] = (first, middles[at] - 1) if low else (first, middles[at])
        return [first for first, _ in ranges]

    async def _better(self, placed: BoardWindow, composites: Sequence[int]) -> list[int]:
        """How many members are strictly better than each of these scores."""
        every = range(self._shards.count)
        asked = {
            at: [(shard, _ahead_of(composite, low=placed.encoding.low)) for shard in every]
            for at, composite in enumerate(composites)
        }
        answers = await self._ask_shards(placed, asked)
        return [sum(part.first for part in answers[at]) for at in asked]

    async def _answer(self, _: Any, requests: Sequence[tuple[BoardWindow, Query]]) -> list[View]:
        """Take the steps of all merges together: each round asks each shard once."""
        placed = requests[0][0]
        merges = [self._merge(placed, query) for _, query in requests]
        views: dict[int, View] = {}
        asked = {at: next(merge) for at, merge in enumerate(merges)}
        while asked:
            answers = await self._ask_shards(placed, asked)
            asked = {}
            for at, parts in answers.items():
                try:
                    asked[at] = merges[at].send(parts)
                except StopIteration as end:
                    views[at] = end.value
        return [views[at] for at in range(len(requests))]

    async def _ask_shards(
        self, placed: BoardWindow, asked: Mapping[int, Asked]
    ) -> dict[int, list[View]]:
        """The answers to what each merge asks, in its order."""
        of_shard: dict[int, list[Query]] = {}
        places: dict[int, list[tuple[int, int]]] = {}
        for at, questions in asked.items():
            for shard, query in questions:
                queries = of_shard.setdefault(shard, [])
                places.setdefault(at, []).append((shard, len(queries)))
                queries.append(query)
        read = (self._read(placed, shard, queries) for shard, queries in of_shard.items())
        views = dict(zip(of_shard, await asyncio.gather(*read), strict=True))
        return {at: [views[shard][number] for shard, number in places[at]] for at in asked}

    async def _read(self, placed: BoardWindow, shard: int, queries: list[Query]) -> list[View]:
        """A shard's own answers; of one that does not answer, the tops of at most 10 s ago."""
        now_s = asyncio.get_running_loop().time()
        try:
            if shard == self._shards.own:
                views = await self.views(placed, queries)
            else:
                request = ShardQueries(*about(placed), queries)
                views = await SHARD_VIEWS.ask(self._shards, shard, request)
        except Unavailable:
            tops = [self._tops.get(_top(shard, placed, query)) for query in queries]
            kept = [top[1] for top in tops if top is not None and now_s - top[0] <= TOP_KEPT_S]
            if len(kept) < len(queries):
                raise
            return kept
        for query, view in zip(queries, views, strict=True):
            if query.many and _is_top(query):
                self._tops[_top(shard, placed, query)] = now_s, view
        return views

    def _merge(self, placed: BoardWindow, query: Query) -> Merge:
        """Merge the answers to one question over all shards."""
        everywhere, encoding = range(self._shards.count), placed.encoding
        if query.what == "member":
            parts, rows, first = yield from self._around(query, low=encoding.low)
        elif query.what == "page":
            offset, many = int(query.one), query.many
            top = Query("page", 0, b"", offset + many if many else 0)
            parts = yield [(shard, top) for shard in everywhere]
            rows, first = _ordered(parts, low=encoding.low)[offset : offset + many], offset
        else:
            parts = yield [(shard, query) for shard in everywhere]
            rows = _ordered(parts, low=encoding.low)
            if query.what == "after":
                rows, first = rows[: query.many], sum(part.first for part in parts)
            else:
                rows = rows[-query.many :]
                first = sum(part.first + len(part.entries) for part in parts) - len(rows)
        better, shared = 0, encoding.ties == "shared"
        if shared and rows and first:  # how many are strictly better than the first row
            before = _ahead_of(rows[0].composite, low=encoding.low)
            ahead = yield [(shard, before) for shard in everywhere]
            better = sum(part.first for part in ahead)
        ranked = _ranked(rows, first, better, shared=shared)
        return _view(ranked, first, parts)._replace(lsn=parts[self._shards.own].lsn)

    def _around(
        self, query: Query, *, low: bool
    ) -> Generator[Asked, Sequence[View], tuple[Sequence[View], list[Ranked], int]]:
        """A member and its neighbours: (a part of each shard, rows, position of the first one)."""
        name, many = bytes(query.one).decode(errors="replace"), query.many
        home = self._shards.of(name)
        others = [shard for shard in range(self._shards.count) if shard != home]
        (own,) = yield [(home, query)]
        at = next((at for at, row in enumerate(own.entries) if row.member == name), None)
        if at is None:
            rest = yield [(shard, Query("page", 0, b"", 0)) for shard in others]
            return [*rest[:home], own, *rest[home:]], [], 0
        row = own.entries[at]
        place = (row.composite, name.encode(), many)
        asked = [(shard, Query(what, *place)) for what in ("before", "after") for shard in others]
        parts = yield asked
        above, below = parts[: len(others)], parts[len(others) :]
        position = own.first + at + sum(part.first + len(part.entries) for part in above)
        before = _sorted([*own.entries[:at], *_rows(above)], low=low)[-many:] if many else []
        after = _sorted([*own.entries[at + 1 :], *_rows(below)], low=low)[:many]
        return [*above[:home], own, *above[home:]], [*before, row, *after], position - len(before)


def _composite_max(placed: BoardWindow) -> int:
    return ((placed.encoding.score_limit + 1) << placed.encoding.b) - 1


def _ahead_of(composite: int, *, low: bool) -> Query:
    """How many are strictly better than a score: they stand before whichever name has it."""
    return Query("before", composite, b"" if low else _LAST_NAME, 0)


def _is_top(query: Query) -> bool:
    return query.what == "page" and not query.one


def _top(shard: int, placed: BoardWindow, query: Query) -> tuple[int, object, int]:
    return shard, about(placed), query.many if _is_top(query) else -1


def _key(row: Ranked, *, low: bool) -> int:
    """What a row sorts by, best first."""
    return row.composite if low else -row.composite


def _rows(parts: Iterable[View]) -> list[Ranked]:
    return [row for part in parts for row in part.entries]


def _ordered(parts: Iterable[View], *, low: bool) -> list[Ranked]:
    """All rows of some parts, best first."""
    return _sorted(_rows(parts), low=low)


def _sorted(rows: list[Ranked], *, low: bool) -> list[Ranked]:
    return sorted(rows, key=lambda row: (row.composite, row.member.encode()), reverse=not low)


def _ranked(rows: Sequence[Ranked], first: int, better: int, *, shared: bool) -> tuple[Ranked, ...]:
    """The rows with their ranks; the first one has `first` before it, `better` strictly better."""
    ranked, rank, before = [], better + 1, None
    for position, row in enumerate(rows, first + 1):
        if not shared or (before is not None and row.composite != before):
            rank = position
        before = row.composite
        ranked.append(row._replace(rank=rank))
    return tuple(ranked)


def _view(entries: tuple[Ranked, ...], first: int, parts: Sequence[View]) -> View:
    """The view of all parts: it includes what each of them does."""
    as_of = reduce(least_as_of, (part.as_of for part in parts))
    return View(entries, sum(part.total for part in parts), parts[0].lsn, as_of, first)
