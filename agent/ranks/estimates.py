"""Estimated ranks: a read of the member's shard, and a lookup in samples of the others.

No request waits for samples: without recent ones, its rank is exact. A periodic read of all shards'
sizes shows that none is lost, and estimates stop CHECK_MAX_S after the last one that succeeded.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Callable, Hashable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import structlog
from cachetools import TTLCache
from msgspec.structs import replace
from redis.exceptions import RedisError

from agent.boards.catalog import BoardWindow
from agent.config import Config
from agent.errors import Refused
from agent.ranks.client import RankClient
from agent.ranks.coalesce import Coalescer
from agent.ranks.histogram import EXACT_RANKS, Histogram
from agent.ranks.keys import least_as_of
from agent.ranks.places import IN_BATCH
from agent.ranks.reads import READS_MAX, Ranks
from agent.ranks.samples import AGE_MAX_MS, Sampled, fetch_samples
from agent.ranks.sorted_sets import Source
from agent.ranks.steps import Reading, Step
from agent.ranks.views import View, view_of
from agent.shards import shard_of

WINDOWS_MAX = 100
READS_MIN = 10  # of a window before it is sampled again, which costs more than they do
RETRY_S = 0.2  # after sampling failed, or was left to another process
# After a read of all shards: the time until the next one, and until ranks are exact without it.
CHECK_S, CHECK_MAX_S = 0.5, 1.0

logger = structlog.get_logger()


@dataclass(slots=True)
class _Window:
    """A large window that was read recently. `sizes` are those of its shards at `checked_s`."""

    board_window: BoardWindow
    sampled: Sampled | None = None
    histogram: Histogram | None = None
    reads: int = 0
    sample_due_s: float = -math.inf
    sizes: Mapping[int, int] = field(default_factory=dict)
    checked_s: float = -math.inf
    check_due_s: float = -math.inf


class EstimatingRanks(Ranks):
    """Rank reads of a region with several shards. Estimates need `run`."""

    def __init__(
        self,
        config: Config,
        client: RankClient,
        *parts: Any,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        super().__init__(config, client, *parts)
        self._client, self._clock = client, clock
        self._windows: TTLCache[Hashable, _Window] = TTLCache(WINDOWS_MAX, AGE_MAX_MS / 1000, clock)
        self._due: asyncio.Queue[_Window] = asyncio.Queue(WINDOWS_MAX)
        self._local: Coalescer[tuple[Source, bool], Step, View]  # by source and IN_BATCH
        self._local = Coalescer(
            lambda queue, steps: self._read_homes(queue[0], steps), READS_MAX, at_once=True
        )

    async def run(self, is_current: Callable[[BoardWindow], bool]) -> None:
        """Also refresh the samples of the windows that are being read."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(super().run(is_current))
            while True:
                await self._refresh(await self._due.get())

    def backlog_s(self) -> float:
        """Include the queues of estimates."""
        return max(super().backlog_s(), self._local.backlog_s())

    async def estimate(
        self, board_window: BoardWindow, member: str, neighbors: int = 0, *, profiles: bool = False
    ) -> View:
        """A member and nearby ones of its shard, if estimates are within 1%; otherwise exact."""
        now_s = self._clock()
        if window := await self._usable(board_window, 1, now_s):
            queue = self.sets.source(board_window, profiles), IN_BATCH.get()
            local = await self._local.ask(queue, self._local_step(member, neighbors))
            if view := self._estimated(window, local, member):
                return view
        view = await self.member(board_window, member, neighbors, profiles=profiles)
        self._note_sizes(board_window, view.reading, now_s)
        return view

    async def estimates(
        self,
        board_window: BoardWindow,
        members: Sequence[str],
        *,
        neighbors: int = 0,
        profiles: bool = False,
    ) -> list[View]:
        """Several members, each as in `estimate`."""
        now_s, views = self._clock(), dict[str, View]()
        if members and (window := await self._usable(board_window, len(members), now_s)):
            steps = [self._local_step(member, neighbors) for member in members]
            local_views = await self._read_homes(self.sets.source(board_window, profiles), steps)
            for member, local in zip(members, local_views, strict=True):
                if view := self._estimated(window, local, member):
                    views[member] = view
        if rest := [member for member in members if member not in views]:
            exact = await self.members(board_window, rest, neighbors=neighbors, profiles=profiles)
            self._note_sizes(board_window, exact[0].reading, now_s)
            views.update(zip(rest, exact, strict=True))
        return [views[member] for member in members]

    async def _usable(self, board_window: BoardWindow, reads: int, now_s: float) -> _Window | None:
        """Count reads of a window, and return it if its samples and sizes are recent."""
        if (window := self._windows.get(_key_of(board_window))) is None:
            return None
        window.reads += reads
        if window.reads >= READS_MIN and now_s >= window.sample_due_s and not self._due.full():
            window.sample_due_s = math.inf
            self._due.put_nowait(window)
        sampled = window.sampled if window.histogram else None
        if sampled is None or now_s >= sampled.taken_s + AGE_MAX_MS / 1000:
            return None
        if now_s >= window.check_due_s:
            window.check_due_s = now_s + CHECK_S
            reading = await self.sets.read(self.sets.source(board_window), ())
            self._note_sizes(board_window, reading, now_s)
        return window if now_s < window.checked_s + CHECK_MAX_S else None

    def _note_sizes(self, board_window: BoardWindow, reading: Reading, read_s: float) -> None:
        """Record a read of all shards that began at `read_s`."""
        key = _key_of(board_window)
        if reading.total <= EXACT_RANKS or board_window.subboard is not None:  # always exact
            self._windows.pop(key, None)
            return
        window = self._windows[key] = self._windows.get(key) or _Window(board_window)
        window.sizes = {shard: each.size for shard, each in reading.sets.items()}
        window.checked_s, window.check_due_s = read_s, read_s + CHECK_S

    def _local_step(self, member: str, neighbors: int) -> Step:
        name, kind = member.encode(), "local_around" if neighbors else "local_rank"
        return Step(kind, shard_of(name, len(self.sets.shards)), name, neighbors, neighbors)

    def _estimated(self, window: _Window, local: View, member: str) -> View | None:
        """Convert a view of the member's shard to one of the window; None if it is too inexact."""
        sampled, histogram = window.sampled, window.histogram
        if sampled is None or histogram is None:
            return None
        home = local.rows[0][2] if local.rows else self._local_step(member, 0).home
        total = sum(window.sizes.values()) - window.sizes[home] + local.reading.sets[home].size
        reading = replace(local.reading, as_of=least_as_of(sampled.as_of, local.as_of))
        if local.member_at is None:
            return View(reading, total)
        sign = 1 if window.board_window.encoding.low else -1
        rows = zip([sign * row[0] for row in local.rows], local.ranks, strict=True)
        ranks = histogram.estimate(home, rows, window.sizes, self._clock() - sampled.taken_s)
        if ranks is None:
            return None
        total = max(total, ranks[-1])
        return View(reading, total, ranks[0] - 1, local.rows, ranks, local.member_at, exact=False)

    async def _read_homes(self, source: Source, steps: Sequence[Step]) -> list[View]:
        reading = await self.sets.read(source, steps, shards=[*{step.home for step in steps}])
        return [view_of(reading, step, reading.parts(at)) for at, step in enumerate(steps)]

    async def _refresh(self, window: _Window) -> None:
        board_window, sampled = window.board_window, window.sampled
        try:
            sampled = await fetch_samples(
                self.sets, self._client, board_window, sampled, self._clock
            )
        except (RedisError, OSError, Refused):
            window.reads = 0  # reads become exact, and report the cause if it affects them
        except Exception:  # such as a corrupt score; it must not stop the process
            logger.exception("rank_sampling_failed")
            window.reads = 0
        window.sample_due_s = self._clock() + RETRY_S
        if sampled is None or sampled is window.sampled:
            return
        window.sampled, window.histogram = sampled, None
        if sampled.samples.rates:
            shared = board_window.encoding.ties == "shared"
            window.histogram = Histogram(sampled.samples, shared=shared)
        if (due_s := sampled.due_s) > self._clock():
            window.sample_due_s, window.reads = due_s, 0


def _key_of(board_window: BoardWindow) -> Hashable:
    # `_Window` keeps the board alive, so its ID identifies the definition.
    return id(board_window.board), board_window.window, board_window.day
