"""Rank reads over all shards: pages and members of a window, with the `as_of` of the same moment.

Concurrent reads of one window share a script call, which also returns their rows' details and
profiles if Redis has them. If Redis lacks any shard of the window as it is defined now, the read
fails.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from functools import partial
from typing import NamedTuple, TypeAlias, TypeVar

from msgspec.structs import replace

from agent.boards.catalog import BoardWindow
from agent.config import Config
from agent.errors import Malformed, Unavailable
from agent.ranks.client import RankClient
from agent.ranks.coalesce import Coalescer
from agent.ranks.keys import least_as_of
from agent.ranks.places import IN_BATCH
from agent.ranks.replica_health import ReplicaHealth
from agent.ranks.shard_set import rebuilding
from agent.ranks.sorted_sets import OwnShard, SortedSets, Source, Watermarks
from agent.ranks.staleness import Staleness
from agent.ranks.steps import NoIndex, Reading, Selection, Step
from agent.ranks.ties import LookUp, TieBreaker, with_margin, without_sorting
from agent.ranks.views import View, shared_ranks, view_of
from agent.scheduling.latency import Latency
from agent.shards import NO_SHARD, shard_of

READS_MAX = 64  # per script call
ROWS_MAX = 16_000  # per script call, over all shards, unless one read alone needs more
SMALL_ROWS_MAX = 32  # per shard; larger reads queue separately, so they do not delay small ones
SEARCH_ROWS = 8  # locating a row in a set costs about as much as reading this many
OFFSET_MAX = 10_000  # of a page on a sharded ring: each shard returns all rows up to there
AMONG_MAX = 5_000  # members of one call
# Reads wait this long for the index of a new grouping, which is enough for a small window.
INDEX_TRIES, INDEX_RETRY_S = 20, 0.05

Result = TypeVar("Result")
# Reads share a call if they agree in their source, in being large, and in belonging to a batch.
# A single read that joined the call of a batch would wait behind all other batches.
_Queue: TypeAlias = tuple[Source, bool, bool]


class Cursor(NamedTuple):
    """A row of a window, wherever it is by then, and the direction to read in from there.

    reached_ms: the row's exact time, if that decided its place in a tie.
    """

    composite: int
    member: bytes
    backward: bool
    reached_ms: int | None = None


class Ranks:
    """Reads ranks from Redis. See `SortedSets` for the arguments and errors.

    `group` restricts a read to a group; for a page it must have a name. `profiles` adds the rows'
    profiles to the reading. For a subboard, the arguments are members, but the rows have pairs.

    look_up: reads exact times from the databases, to break ties.
    """

    def __init__(
        self,
        config: Config,
        client: RankClient,
        own: OwnShard | None,
        watermarks: Watermarks,
        replica: RankClient | None,
        look_up: LookUp,
    ) -> None:
        self.sets = SortedSets(config, client, own, watermarks, replica)
        self.staleness = Staleness(self.sets, config.projection)
        self.latency = Latency()
        self._ties = TieBreaker(look_up)
        self.replicas = ReplicaHealth(replica, self.sets.shards) if replica else None
        self._coalescer: Coalescer[_Queue, Step, View]
        self._coalescer = Coalescer(
            lambda queue, steps: self._views(queue[0], steps), READS_MAX, at_once=True
        )

    async def run(self, is_current: Callable[[BoardWindow], bool]) -> None:
        """Do the background work of reads until cancelled; see `UnreadableWindows.run`."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self.sets.unreadable.run(is_current))
            if self.replicas is not None:
                tasks.create_task(self.replicas.run())
            await self.sets.health.run()

    def backlog_s(self) -> float:
        """How long reads wait for their window's turn, or single reads for a connection."""
        return max(self._coalescer.backlog_s(), self.sets.backlog_s(in_batch=False))

    def page(
        self,
        board_window: BoardWindow,
        offset: int,
        limit: int,
        group: Selection | None = None,
        *,
        profiles: bool = False,
    ) -> Awaitable[View]:
        """At most `limit` members after the best `offset`; Malformed if that is too deep."""
        skipped = offset
        if len(self.sets.shards) > 1:
            skipped = 0  # any shard may hold all rows up to the end of the page
            if offset + limit > OFFSET_MAX:
                raise Malformed(
                    f"offset: offset + limit is {offset + limit}; the maximum on a sharded ring is"
                    f" {OFFSET_MAX}",
                    hint="to page further, pass `next` from the previous page as `cursor`",
                )
        step = Step(
            "range",
            NO_SHARD,
            offset,
            skipped,
            offset + limit - skipped,
            group=group,
            label=board_window.label,
        )
        return self.latency.timed(self._run(board_window, step, profiles))

    def page_from(
        self,
        board_window: BoardWindow,
        cursor: Cursor,
        limit: int,
        group: Selection | None = None,
        *,
        profiles: bool = False,
    ) -> Awaitable[View]:
        """At most `limit` members after a row, or before it; best first in both cases."""
        above, below = (limit, 0) if cursor.backward else (0, limit)
        step = Step(
            "around", NO_SHARD, cursor.member, above, below, group=group, label=board_window.label
        )
        step = step.at(cursor.composite, board_window.encoding)
        return self.latency.timed(self._run(board_window, step, profiles, cursor.reached_ms))

    async def member(
        self,
        board_window: BoardWindow,
        member: str,
        neighbors: int,
        group: Selection | None = None,
        *,
        profiles: bool = False,
    ) -> View:
        """A member, with up to `neighbors` others on each side. `member` is not empty.

        If `group` has a name, a member of another group is not ranked.
        """
        step = self._member_step(board_window, member, neighbors, group)
        view = await self.latency.timed(self._run(board_window, step, profiles))
        if view.member_at is None and group is not None and group.name:
            return await self.page(board_window, 0, 0, group)
        return view

    async def estimate(
        self, board_window: BoardWindow, member: str, neighbors: int = 0, *, profiles: bool = False
    ) -> View:
        """As `member`, but over several shards the ranks may be estimates."""
        return await self.member(board_window, member, neighbors, profiles=profiles)

    async def estimates(
        self,
        board_window: BoardWindow,
        members: Sequence[str],
        *,
        neighbors: int = 0,
        profiles: bool = False,
    ) -> list[View]:
        """As `members`, but over several shards the ranks may be estimates."""
        return await self.members(board_window, members, neighbors=neighbors, profiles=profiles)

    async def members(
        self,
        board_window: BoardWindow,
        members: Sequence[str],
        group: Selection | None = None,
        *,
        neighbors: int = 0,
        profiles: bool = False,
    ) -> list[View]:
        """Several members, each with its `neighbors`. With `group`, it may raise NoIndex."""
        steps = [self._member_step(board_window, member, neighbors, group) for member in members]
        source = self.sets.source(board_window, profiles, group is not None)
        if not board_window.encoding.is_coarse:
            return await self._views(source, steps)
        views = await self._views(source, [*map(with_margin, steps)])
        read = partial(self._run_in_redis, board_window, profiles=profiles)
        ordering = {}
        for at, (step, view) in enumerate(zip(steps, views, strict=True)):
            if (result := without_sorting(step, view)) is not None:  # a task would cost more
                views[at] = result
            else:
                ordering[at] = self._ties.ordered(board_window, step, view, read)
        pending = [*ordering.values()]
        ordered = [await pending[0]] if len(pending) == 1 else await asyncio.gather(*pending)
        for at, view in zip(ordering, ordered, strict=True):
            views[at] = view
        return views

    async def among(
        self, board_window: BoardWindow, members: Sequence[bytes], *, profiles: bool = False
    ) -> View:
        """Up to AMONG_MAX distinct members, ranked among themselves."""
        assert 0 < len(members) <= AMONG_MAX
        names = map(board_window.stored, members)
        steps, reading = await self._read_members(board_window, "scores", names, profiles)
        rows = [
            (reading.composite(step.home, stored), member, step.home)
            for step, scores in zip(steps, reading.results, strict=True)
            for member, stored in zip(step.subject, scores, strict=False)  # no scores without a set
            if stored
        ]
        rows.sort(reverse=not board_window.encoding.low)
        is_shared = board_window.encoding.ties == "shared"
        ranks = shared_ranks(rows, 0, {}) if is_shared else range(1, len(rows) + 1)
        view = View(reading, len(rows), 0, rows, ranks)
        return (
            await self._ties.among(board_window, view) if board_window.encoding.is_coarse else view
        )

    async def count_better(self, board_window: BoardWindow, scores: Sequence[int]) -> list[View]:
        """For each score, a view without rows whose `first` counts strictly better scores."""
        encoding = board_window.encoding
        best_tie, bound = 0 if encoding.low else (1 << encoding.b) - 1, encoding.score_limit + 1
        steps = [
            Step(
                "better",
                score=max(-bound, min(each, bound)),
                tie=best_tie,
                label=board_window.label,
            )
            for each in scores
        ]
        reading = await self.sets.read(self.sets.source(board_window), steps)
        counts = (sum(part.ahead for part in reading.parts(at)) for at in range(len(steps)))
        return [View(reading, reading.total_for(steps[0]), count) for count in counts]

    def local_size(self, board_window: BoardWindow) -> Awaitable[Reading]:
        """Read only the size of this shard's set, and what it includes."""
        return self.sets.read(self.sets.source(board_window), (), shards=(self.sets.own,))

    async def when_indexed(
        self, board_window: BoardWindow, read: Callable[[], Awaitable[Result]]
    ) -> Result:
        """Run a read of groups, which may have to wait for the window's group index."""
        retry = partial(_when_indexed, board_window, read)
        try:
            return await retry()
        except Unavailable as error:
            if error.code == "rebuilding":
                self.sets.unreadable.failed(board_window, error, retry)
            raise

    def _member_step(
        self, board_window: BoardWindow, member: str, neighbors: int, group: Selection | None
    ) -> Step:
        name, kind = board_window.stored(member.encode()), "around" if neighbors else "rank"
        home = shard_of(name, len(self.sets.shards))
        return Step(
            kind, home, name, neighbors, neighbors, None, None, group, label=board_window.label
        )

    async def _run(
        self, board_window: BoardWindow, step: Step, profiles: bool, cursor_ms: int | None = None
    ) -> View:
        """Run a step, and order its ties."""
        if not board_window.encoding.is_coarse:
            return await self._run_in_redis(board_window, step, profiles)
        view = await self._run_in_redis(board_window, with_margin(step), profiles)
        read = partial(self._run_in_redis, board_window, profiles=profiles)
        return await self._ties.ordered(board_window, step, view, read, cursor_ms)

    def _run_in_redis(
        self, board_window: BoardWindow, step: Step, profiles: bool
    ) -> Awaitable[View]:
        """Run a step together with the concurrent ones of its window."""
        source = self.sets.source(board_window, profiles, step.group is not None)
        queue = source, _rows_of(step) > SMALL_ROWS_MAX, IN_BATCH.get()
        if step.group is None:
            return self._coalescer.ask(queue, step)
        return self.when_indexed(board_window, partial(self._coalescer.ask, queue, step))

    async def _views(self, source: Source, steps: Sequence[Step]) -> list[View]:
        """Run the distinct steps in batches that do not block Redis for long."""
        views: dict[Step, View] = {}
        for batch, rows in _batches(steps, len(source.shards)):
            reading = await self._read(source, batch, split=rows > ROWS_MAX)
            for at, step in enumerate(batch):
                views[step] = view_of(reading, step, reading.parts(at))
            if reading.is_split and (source.has_details or source.has_profiles):
                sliced = (views[step] for step in batch if step.kind in ("range", "around"))
                await self._look_up(source, reading, sliced)
        return [*map(views.__getitem__, steps)]

    async def _read(self, source: Source, steps: Sequence[Step], *, split: bool) -> Reading:
        """Run steps. A split read finds members in their own shards, then locates them in all."""
        shards: Sequence[int] = ()
        if split or self.sets.must_split:
            homes = {step.home for step in steps}
            shards = () if NO_SHARD in homes else sorted(homes)
        first = await self.sets.read(source, steps, shards=shards, split=split or bool(shards))
        if not first.is_split:
            return first
        anchored = {}
        for index, step in enumerate(steps):
            for part in first.parts(index):
                if part.own_key:
                    group = step.group and step.group._replace(name=part.group)
                    composite = first.composite(step.home, part.own_key)
                    anchored[index] = replace(step, group=group).at(composite, first.declared)
        # Only its own shard has counted the subboard of a member that is not ranked.
        labels = {step.label for step in steps if step.label and step.home != NO_SHARD}
        if not (anchored or labels) and len(first.sets) == len(source.shards):
            return first
        counts = (Step("lookup", label=label) for label in labels)
        second = await self.sets.read(source, [*anchored.values(), *counts], split=True)
        if any(
            each.encoding.b != second.sets[shard].encoding.b for shard, each in first.sets.items()
        ):
            window = source.board_window.window.id
            raise Unavailable("rebuilding", f"window {window!r} was rebuilt during the read")
        for index, parts in zip(anchored, second.results[: len(anchored)], strict=True):
            first.results[index] += parts
        if self.sets.own not in first.sets:
            first.lsn = second.lsn
        first.sets = {**second.sets, **first.sets}
        first.total = sum(max(each.size, second.sets[n].size) for n, each in first.sets.items())
        for key, size in second.subboard_sizes.items():
            first.subboard_sizes[key] = max(size, first.subboard_sizes.get(key, 0))
        first.as_of = least_as_of(first.as_of, second.as_of)
        return first

    async def _look_up(self, source: Source, reading: Reading, views: Iterable[View]) -> None:
        """Last round of a split read: add the details and profiles of the rows that it shows."""
        if members := {row[1] for view in views for row in view.rows}:
            _, other = await self._read_members(
                source.board_window, "lookup", members, source.has_profiles
            )
            reading.details |= other.details
            reading.profiles |= other.profiles

    async def _read_members(
        self, board_window: BoardWindow, kind: str, members: Iterable[bytes], profiles: bool
    ) -> tuple[list[Step], Reading]:
        """Run one step in each shard that has some of the members."""
        by_shard: dict[int, list[bytes]] = {}
        for member in members:
            by_shard.setdefault(shard_of(member, len(self.sets.shards)), []).append(member)
        steps = [
            Step(kind, shard, names, label=board_window.label) for shard, names in by_shard.items()
        ]
        shards = sorted({self.sets.own, *by_shard} - {NO_SHARD})
        return steps, await self.sets.read(
            self.sets.source(board_window, profiles), steps, shards=shards
        )


async def _when_indexed(board_window: BoardWindow, read: Callable[[], Awaitable[Result]]) -> Result:
    """Repeat a read of groups while it raises NoIndex, and finally fail with `rebuilding`."""
    for _ in range(INDEX_TRIES):
        try:
            return await read()
        except NoIndex:
            await asyncio.sleep(INDEX_RETRY_S)
    raise rebuilding(
        f"the groups of window {board_window.window.id!r} of board {board_window.board.name!r}"
        " are being rebuilt"
    )


def _rows_of(step: Step) -> int:
    """The cost of a step in each shard, in rows."""
    return SEARCH_ROWS + step.below + (step.above if step.kind == "around" else 0)


def _batches(steps: Sequence[Step], shards: int) -> Iterator[tuple[list[Step], int]]:
    """Group the distinct steps into calls, each with the number of rows that it reads."""
    batch: list[Step] = []
    batch_rows = 0
    for step in dict.fromkeys(steps):
        rows = shards * _rows_of(step) + (step.tie_rows_max if shards == 1 else 0)
        if batch and batch_rows + rows > ROWS_MAX:
            yield batch, batch_rows
            batch, batch_rows = [], 0
        batch.append(step)
        batch_rows += rows
    yield batch, batch_rows
