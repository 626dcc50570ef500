"""This shard's side of certification: sums and sorts its members for shard 0.

It decides nothing, and keeps its work in memory and temporary files. After a restart, shard 0 just
requests it again.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple

import structlog

from agent.boards.catalog import BoardWindow
from agent.boards.finals.rows import Ranked
from agent.boards.windows.retention_marks import window_fields
from agent.errors import StoreError, TallyringError, Unavailable
from agent.finals.parts import SUM_BYTES, WindowShare, basis_of, part_of
from agent.finals.progress import CertificationProgress, Progresses
from agent.finals.scans import Lanes, Scans, is_large, portable
from agent.finals.shard_calls import (
    PAGE_ROWS,
    PartQuery,
    Release,
    Sorted,
    Sorting,
)
from agent.finals.sorted_pages import SortedPages, sort_members
from agent.finals.standings import Summed
from agent.finals.steps import PendingWindow, follow
from agent.replica.final_marks import MarkUnchanged, changed_since
from agent.replica.state import State
from agent.retention.cutoff import Cutoff
from agent.scheduling.agenda import Rotation
from agent.scheduling.background_loop import BackgroundLoop, is_set_within
from agent.scheduling.job import Job
from agent.store.async_store import AsyncStore
from agent.store.commit_queue import CommitQueue
from agent.store.committer import Commit
from agent.workers.channel import Callback

logger = structlog.get_logger()

SUM_WAIT_S = 0.5  # before a part is returned without its sum
SORT_WAIT_S = 5.0  # below the timeout of calls between shards
MARK_WAIT_S = 1.0
SUM_KEPT_S = 5.0  # after its last query, once shard 0 has finished with the window
SORT_KEPT_S = 900.0  # without a request; a shard's first row can be the last of a long list
CHECKED_AT_ONCE = 500
KEPT_PAGES_MAX = 1_000  # scans of a single page, which stay in memory
RETRY_S, EXPIRY_S = 1.0, 10.0


class _Read(NamedTuple):
    """The result of a scan, and the `basis` of the window that it read."""

    pages: SortedPages
    summed: Summed
    basis: bytes


class _Kept(NamedTuple):
    """The scan that gave a window's sum. Its sort can usually do without another."""

    read: _Read
    window: PendingWindow
    until_s: float


@dataclass(slots=True)
class _Sort:
    sorting: Sorting
    used_s: float
    progress: CertificationProgress
    task: asyncio.Task[None] | None = None
    ended: asyncio.Event = field(default_factory=asyncio.Event)
    read: _Read | None = None
    error: str = "the standings were discarded"


@dataclass(slots=True)
class _Sum:
    version: int
    task: asyncio.Task[None] | None = None
    ended: asyncio.Event = field(default_factory=asyncio.Event)


class OwnPart:
    """Serves this shard's standings. Shard 0 also uses its own, without a call.

    Args:
        async_store: for brief reads.
        unreachable, awaited_seeds: return those of this shard's ring.

    Attributes:
        error: why the last sum for shard 0 failed; empty if it did not.
    """

    def __init__(
        self,
        queue: CommitQueue,
        async_store: AsyncStore,
        scans: Scans,
        cutoff: Cutoff,
        unreachable: Callable[[], Collection[str]],
        awaited_seeds: Callable[[], Sequence[str]],
    ) -> None:
        self._queue, self._async_store, self._cutoff = queue, async_store, cutoff
        self._scans, self._lanes = scans, Lanes()
        self._unreachable, self._awaited_seeds = unreachable, awaited_seeds
        self._windows: dict[bytes, PendingWindow] = {}
        self._rotation = Rotation[bytes](self._windows.keys)
        self._queried_s: dict[bytes, float] = {}
        self._sums: dict[bytes, _Sum] = {}  # unfinished ones, by window
        self._sorts: dict[str, _Sort] = {}  # by `Sorting.agent`
        self._kept: dict[bytes, _Kept] = {}
        self._loop = BackgroundLoop("certifying_shard", self._turn, retry_s=RETRY_S)
        self._tasks: asyncio.TaskGroup  # of `run`
        self.progress, self.error, self.scans = Progresses(), "", 0

    async def run(self) -> None:
        """Sum and sort until cancelled, and then delete the sorted members."""
        try:
            async with asyncio.TaskGroup() as self._tasks:
                await self._loop.run()
        finally:
            for agent in [*self._sorts]:
                self._discard(agent)
            for space in [*self._kept]:
                self._drop_kept(space)

    def committed(self, commit: Commit) -> None:
        """Update the sums. Call after each commit."""
        follow(self._windows, commit)

    def keep_only(self, is_pending: Callable[[bytes], bool]) -> None:
        """Forget the next windows that shard 0 is no longer certifying."""
        for space in self._rotation.next(CHECKED_AT_ONCE):
            if not is_pending(space) and time.monotonic() - self._queried_s[space] > SUM_KEPT_S:
                del self._windows[space], self._queried_s[space]
                self._cutoff.finished(space)

    async def parts(self, queries: Sequence[PartQuery]) -> list[WindowShare]:
        """Describe some windows, and start reading the sums that are needed."""
        for query in queries:
            self._windows.setdefault(query.space, PendingWindow())
            self._queried_s[query.space] = time.monotonic()
            if query.cutoff_s is not None:
                self._cutoff.adopt(query.space, query.version, query.cutoff_s)
            if query.needs_total and self._total(query, self._queue.state) is None:
                self._sums.setdefault(query.space, _Sum(query.version))
                self._loop.wake()
        with suppress(TimeoutError):
            async with asyncio.timeout(SUM_WAIT_S):
                for each in filter(None, [self._sums.get(query.space) for query in queries]):
                    await each.ended.wait()
        state, seeds, unreachable = self._queue.state, self._awaited_seeds(), self._unreachable()
        totals = [self._total(query, state) for query in queries]
        has_entries = await self._async_store.read(
            lambda snapshot: [each.space in snapshot.spaces_of(each.space) for each in queries]
        )
        return [
            part_of(
                query.space, state, total, has_entries=has, unreachable=unreachable, seeds=seeds
            )
            for query, total, has in zip(queries, totals, has_entries, strict=True)
        ]

    def _total(self, query: PartQuery, state: State) -> int | None:
        window, board_window = self._windows.get(query.space), state.catalog.window_of(query.space)
        state = self._cutoff.state_for(query.space, query.version, state)
        if window is None or window.sum is None or board_window is None:
            return None
        # Commits update a sum only once some agent has closed the window.
        is_followed = state.marks.closed_by_any(board_window.counted.marks, board_window.window.id)
        return window.sum.total if is_followed and window.has_sum(state, board_window) else None

    async def sum(self, space: bytes, window: PendingWindow, state: State) -> None:
        """Read the sum of a closed window; the caller's `window` then follows the commits."""
        board_window = state.catalog.window_of(space)
        if board_window is None or not state.marks.closed_by_any(
            board_window.counted.marks, board_window.window.id
        ):
            return
        digest_sum = window.begin_sum(state, board_window)
        self._drop_kept(space)
        with self.progress.of(space) as progress:
            read = await self._scan(board_window, state, progress)
        digest_sum.read(read.summed.total, read.summed.lsn)
        members = read.summed.members
        if is_large(members) or (members <= PAGE_ROWS and len(self._kept) < KEPT_PAGES_MAX):
            self._kept[space] = _Kept(read, window, time.monotonic() + SORT_KEPT_S)
        else:
            read.pages.close()

    async def _scan(
        self, board_window: BoardWindow, state: State, progress: CertificationProgress
    ) -> _Read:
        rows, pages = await self._scans.size_of(board_window), SortedPages()
        scan = partial(sort_members, board_window, portable(state), PAGE_ROWS)
        try:
            async with self._lanes.of(rows):
                self.scans += 1
                with Job() as job:
                    report = Callback(job, progress.begin("sorting", rows))
                    scan = partial(scan, report, Callback(job, pages.add))
                    summed = await self._scans.run(board_window.space, rows, scan, job)
        except BaseException:
            pages.close()
            raise
        return _Read(pages, summed, basis_of(board_window))

    def _take_kept(self, sort: _Sort) -> bool:
        """Finish a sort with the scan of its window's sum, if that is still current."""
        _, _, space, version = sort.sorting
        state = self._cutoff.state_for(space, version, self._queue.state)
        board_window, kept = state.catalog.window_of(space), self._kept.get(space)
        if (
            board_window
            and kept
            and kept.window.has_sum(state, board_window)
            and kept.read.basis == basis_of(board_window)
            and not changed_since(state, space, kept.read.summed.lsn)
        ):
            sort.read = self._kept.pop(space).read
            sort.ended.set()
        return sort.ended.is_set()

    def _drop_kept(self, space: bytes) -> None:
        if (kept := self._kept.pop(space, None)) is not None:
            kept.read.pages.close()

    async def sort(
        self, sorting: Sorting, progress: CertificationProgress | None = None
    ) -> Sorted | None:
        """Start a sort, or wait briefly for it; None if it is not finished yet."""
        sort = self._sorts.get(sorting.agent)
        if sort is None or sort.sorting != sorting:
            self._discard(sorting.agent)
            sort = _Sort(sorting, time.monotonic(), progress or CertificationProgress())
            self._sorts[sorting.agent] = sort
            if not self._take_kept(sort):
                self._loop.wake()
        sort.used_s = time.monotonic()
        if not await is_set_within(sort.ended, SORT_WAIT_S):
            return None
        if sort.read is None:
            raise Unavailable("busy", sort.error)
        total, members, lsn = sort.read.summed
        return Sorted(total.to_bytes(SUM_BYTES), members, sort.read.basis, lsn)

    async def page(self, sorting: Sorting, number: int) -> list[Ranked]:
        """The next page of a sort. Raises `busy` unless it follows the previous one."""
        sort = self._sorts.get(sorting.agent)
        if (
            sort is None
            or sort.read is None
            or (sort.sorting, sort.read.pages.next_page) != (sorting, number)
        ):
            raise Unavailable("busy", "a shard has restarted while its standings were being copied")
        sort.used_s = time.monotonic()
        try:
            return await sort.read.pages.next()
        except (OSError, ValueError) as error:
            raise Unavailable("busy", f"cannot read the sorted standings: {error}") from error

    async def release(self, release: Release) -> None:
        """End a sort, and record that the list equals this shard's standings if it still does."""
        sort, state = self._sorts.get(release.sorting.agent), self._queue.state
        if sort is None or sort.sorting != release.sorting:
            return
        read, board_window = sort.read, state.catalog.window_of(release.sorting.space)
        self._discard(release.sorting.agent)
        if release.made is None or read is None or board_window is None:
            return
        if release.hidden_sum == hex(state.bans.hidden_sum(board_window.scope)):
            # The mark waits for a flush or a rewrite. Only a large comparison would cost more.
            mark = MarkUnchanged(*release.made, read.summed.lsn, state.bans)
            timeout_s = None if is_large(release.made.members) else MARK_WAIT_S
            await asyncio.wait([self._tasks.create_task(self._submit(mark))], timeout=timeout_s)

    async def _submit(self, mark: MarkUnchanged) -> None:
        with suppress(TallyringError):  # the members are then compared with the list
            await self._queue.submit(mark)

    def _discard(self, agent: str) -> None:
        if (sort := self._sorts.pop(agent, None)) is not None:
            if sort.task is not None:
                sort.task.cancel()
            if sort.read is not None:
                sort.read.pages.close()
            sort.read = None
            sort.ended.set()

    async def _turn(self) -> float:
        for agent, sort in [*self._sorts.items()]:
            if time.monotonic() - sort.used_s > SORT_KEPT_S:
                self._discard(agent)
            elif sort.task is None and sort.read is None:
                sort.task = self._tasks.create_task(self._sort(sort))
        for space, each in self._sums.items():
            each.task = each.task or self._tasks.create_task(self._sum_for_first(space, each))
        for space in [
            space for space, kept in self._kept.items() if kept.until_s < time.monotonic()
        ]:
            self._drop_kept(space)
        return EXPIRY_S

    async def _sum_for_first(self, space: bytes, request: _Sum) -> None:
        """Read a sum that shard 0 has requested. After a failure, it requests it again."""
        try:
            if (window := self._windows.get(space)) is not None:
                state = self._cutoff.state_for(space, request.version, self._queue.state)
                await self.sum(space, window, state)
            self.error = ""
        except StoreError as error:
            if str(error) != self.error:
                logger.warning("final_not_summed", **window_fields(space), error=str(error))
            self.error = str(error)
            await asyncio.sleep(RETRY_S)
        self._sums.pop(space).ended.set()

    async def _sort(self, sort: _Sort) -> None:
        _, _, space, version = sort.sorting
        state = self._cutoff.state_for(space, version, self._queue.state)
        try:
            if board_window := state.catalog.window_of(space):
                sort.read = await self._scan(board_window, state, sort.progress)
        except StoreError as error:
            sort.error = f"cannot sort the standings: {error}"
        sort.ended.set()
