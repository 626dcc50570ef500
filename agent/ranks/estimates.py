"""Estimated ranks: a read of the member's shard, and a lookup in samples of the others.

No request waits for samples: without recent ones, its rank is exact. Exact reads also supply the
other shards' sizes and show that none is lost, so estimates stop CHECK_MAX_S after the last one.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Callable, Mapping, Sequence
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
from agent.ranks.histogram import EXACT_RANKS
from agent.ranks.keys import least_as_of
from agent.ranks.reads import READS_MAX, Ranks
from agent.ranks.samples import AGE_MAX_MS, REFRESH_MS, Sampled, fetch_samples
from agent.ranks.sorted_sets import Source
from agent.ranks.steps import Step
from agent.ranks.views import View, view_of
from agent.shards import shard_of

WINDOWS_MAX = 100
READS_MIN = 10  # of a window before it is sampled again, which costs more than they do
RETRY_S = 0.2  # after sampling failed, or was left to another process
CHECK_S, CHECK_MAX_S = 0.5, 1.0  # after an exact read: until one more is exact, and until all are

logger = structlog.get_logger()


@dataclass(slots=True)
class _Window:
    """A large window that was read recently. `sizes` are those of its shards at `checked_s`."""

    board_window: BoardWindow
    sampled: Sampled | None = None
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
        self._windows: TTLCache[object, _Window] = TTLCache(WINDOWS_MAX, AGE_MAX_MS / 1000, clock)
        self._due: asyncio.Queue[_Window] = asyncio.Queue(WINDOWS_MAX)
        self._local = Coalescer(self._read_homes, READS_MAX, at_once=True)

    async def run(self) -> None:
        """Also refresh the samples of the windows that are being read."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(super().run())
            while True:
                await self._refresh(await self._due.get())

    def backlog_s(self) -> float:
        """Include the queues of estimates."""
        return max(super().backlog_s(), self._local.backlog_s())

    async def estimate(
        self, board_window: BoardWindow, member: str, *, profiles: bool = False
    ) -> View:
        """A member's rank: an estimate where that is within 1%, otherwise exact."""
        # The window keeps the board alive, so its ID identifies the definition.
        key, now_s = (id(board_window.board), board_window.window, board_window.day), self._clock()
        if window := self._windows.get(key):
            window.reads += 1
            if window.reads >= READS_MIN and now_s >= window.sample_due_s and not self._due.full():
                window.sample_due_s = math.inf
                self._due.put_nowait(window)
            if view := await self._estimate(window, member.encode(), profiles, now_s):
                return view
            window.check_due_s = now_s + CHECK_S
        view = await self.member(board_window, member, 0, profiles=profiles)
        if view.total > EXACT_RANKS:
            window = self._windows[key] = self._windows.get(key) or _Window(board_window)
            window.sizes = {shard: each.size for shard, each in view.reading.sets.items()}
            window.checked_s = now_s
        elif window:
            self._windows.pop(key, None)
        return view

    async def _estimate(
        self, window: _Window, member: bytes, profiles: bool, now_s: float
    ) -> View | None:
        board_window, sampled = window.board_window, window.sampled
        if sampled is None or now_s >= min(
            sampled.taken_s + AGE_MAX_MS / 1000, window.checked_s + CHECK_MAX_S, window.check_due_s
        ):
            return None
        home = shard_of(member, len(self.sets.shards))
        step = Step("local_rank", home, member)
        view = await self._local.ask(self.sets.source(board_window, profiles), step)
        total = sum(window.sizes.values()) - window.sizes[home] + view.reading.sets[home].size
        reading = replace(view.reading, as_of=least_as_of(sampled.as_of, view.as_of))
        if view.member_at is None:
            return View(reading, total)
        ((composite, _, _),) = view.rows
        key = composite if board_window.encoding.low else -composite
        rank = sampled.histogram.estimate(key, home, view.ranks[0], total)
        return View(reading, total, rank - 1, view.rows, (rank,), 0, exact=False) if rank else None

    async def _read_homes(self, source: Source, steps: Sequence[Step]) -> list[View]:
        reading = await self.sets.read(source, steps, shards=[*{step.home for step in steps}])
        return [view_of(reading, step, reading.parts(at)) for at, step in enumerate(steps)]

    async def _refresh(self, window: _Window) -> None:
        sampled = None
        try:
            sampled = await fetch_samples(self.sets, self._client, window.board_window, self._clock)
        except (RedisError, OSError, Refused):
            window.reads = 0  # reads become exact, and report the cause if it affects them
        except Exception:  # such as a corrupt score; it must not stop the process
            logger.exception("rank_sampling_failed")
            window.reads = 0
        if sampled is None:
            window.sample_due_s = self._clock() + RETRY_S
        else:
            window.sampled, window.reads = sampled, 0
            window.sample_due_s = sampled.taken_s + REFRESH_MS / 1000
