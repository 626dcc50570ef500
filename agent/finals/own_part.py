"""This shard's side of certification: sums and sorts its members for shard 0.

It decides nothing, and keeps its work in memory and temporary files. After a restart, shard 0 just
requests it again.
"""

from __future__ import annotations

import asyncio
import sqlite3
import time
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field
from functools import partial

from agent.background_loop import BackgroundLoop, is_set_within
from agent.boards.finals.rows import Ranked
from agent.errors import StoreError, Unavailable
from agent.finals.expiry import report_in
from agent.finals.parts import SUM_BYTES, Part, basis_of, part_of
from agent.finals.shard_calls import (
    PAGE_ROWS,
    LateCount,
    PartQuery,
    Release,
    Report,
    Sorted,
    Sorting,
    Survey,
)
from agent.finals.standings import Ordered, summed
from agent.finals.steps import PendingWindow, follow
from agent.job import Job
from agent.replica.final_marks import MarkUnchanged
from agent.replica.state import State
from agent.retention.cutoff import Cutoff
from agent.store.async_store import AsyncStore
from agent.store.commit_queue import CommitQueue
from agent.store.committer import Commit

SUM_WAIT_S = 0.5  # before a part is returned without its sum
SORT_WAIT_S = 5.0  # below the timeout of calls between shards
SUM_KEPT_S = 5.0  # after its last query, once shard 0 has finished with the window
SORT_KEPT_S = 900.0  # without a request; a shard's first row can be the last of a long list
RETRY_S = 1.0


@dataclass(slots=True)
class _Sort:
    sorting: Sorting
    used_s: float
    ended: asyncio.Event = field(default_factory=asyncio.Event)
    ordered: Ordered | None = None
    basis: bytes = b""
    next_page: int = 0
    error: str = "the standings were discarded"


class OwnPart:
    """Serves this shard's standings. Shard 0 also uses its own, without a call.

    Args:
        async_store: for brief reads. scans: for whole windows.
        unreachable, awaited_seeds: return those of this shard's ring.
    """

    def __init__(
        self,
        queue: CommitQueue,
        async_store: AsyncStore,
        scans: AsyncStore,
        cutoff: Cutoff,
        unreachable: Callable[[], Collection[str]],
        awaited_seeds: Callable[[], Sequence[str]],
    ) -> None:
        self._queue, self._async_store, self._scans, self._cutoff = (
            queue,
            async_store,
            scans,
            cutoff,
        )
        self._unreachable, self._awaited_seeds = unreachable, awaited_seeds
        self._windows: dict[bytes, PendingWindow] = {}
        self._queried_s: dict[bytes, float] = {}
        self._unsummed: dict[bytes, int] = {}  # the version of each window
        self._all_summed = asyncio.Event()
        self._sorts: dict[str, _Sort] = {}  # by the agent that requested it
        self.loop = BackgroundLoop("certifying_shard", self._turn, retry_s=RETRY_S)
        self.scans = 0

    def committed(self, commit: Commit) -> None:
        """Update the sums. Call after each commit."""
        follow(self._windows, commit)

    def close(self) -> None:
        """Delete the sorted members."""
        for agent in [*self._sorts]:
            self._discard(agent)

    async def report(self, survey: Survey, late: dict[bytes, LateCount]) -> Report:
        """List this shard's windows, and forget those that are no longer being certified."""
        for space in self._windows.keys() - {*survey.pending}:
            if time.monotonic() - self._queried_s[space] > SUM_KEPT_S:
                del self._windows[space], self._queried_s[space]
                self._cutoff.finished(space)
        state = self._queue.state  # first, so that the snapshot has all that it acknowledges
        return await self._async_store.read(partial(report_in, state=state, late=late))

    async def parts(self, queries: Sequence[PartQuery]) -> list[Part]:
        """Describe some windows, and start reading the sums that are needed."""
        for query in queries:
            self._windows.setdefault(query.space, PendingWindow())
            self._queried_s[query.space] = time.monotonic()
            if query.cutoff_s is not None:
                self._cutoff.adopt(query.space, query.version, query.cutoff_s)
            if query.needs_total and self._total(query, self._queue.state) is None:
                self._unsummed[query.space] = query.version
                self._all_summed.clear()
                self.loop.wake()
        if any(query.space in self._unsummed for query in queries):
            await is_set_within(self._all_summed, SUM_WAIT_S)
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
        self.scans += 1
        digest_sum = window.begin_sum(state, board_window)
        with Job() as job:
            read = await self._scans.read(
                partial(summed, board_window=board_window, state=state, pace=job.rest)
            )
        digest_sum.read(read.total, read.lsn)

    async def sort(self, sorting: Sorting) -> Sorted | None:
        """Start a sort, or wait briefly for it; None if it is not finished yet."""
        sort = self._sorts.get(sorting.agent)
        if sort is None or sort.sorting != sorting:
            self._discard(sorting.agent)
            sort = self._sorts[sorting.agent] = _Sort(sorting, time.monotonic())
            self.loop.wake()
        sort.used_s = time.monotonic()
        if not await is_set_within(sort.ended, SORT_WAIT_S):
            return None
        if sort.ordered is None:
            raise Unavailable("busy", sort.error)
        total, members, lsn = sort.ordered.summed
        return Sorted(total.to_bytes(SUM_BYTES), members, sort.basis, lsn)

    async def page(self, sorting: Sorting, number: int) -> list[Ranked]:
        """The next page of a sort. Raises `busy` unless it follows the previous one."""
        sort = self._sorts.get(sorting.agent)
        if (
            sort is None
            or sort.ordered is None
            or (sort.sorting, sort.next_page) != (sorting, number)
        ):
            raise Unavailable("busy", "a shard has restarted while its standings were being copied")
        sort.next_page, sort.used_s = number + 1, time.monotonic()
        try:
            return await asyncio.to_thread(sort.ordered.page, PAGE_ROWS)
        except sqlite3.Error as error:
            raise Unavailable("busy", f"cannot read the sorted standings: {error}") from error

    async def release(self, release: Release) -> None:
        """End a sort, and record that the list equals this shard's standings if it still does."""
        sort, state = self._sorts.get(release.sorting.agent), self._queue.state
        if sort is None or sort.sorting != release.sorting:
            return
        ordered, board_window = sort.ordered, state.catalog.window_of(release.sorting.space)
        self._discard(release.sorting.agent)
        if release.made is None or ordered is None or board_window is None:
            return
        if release.hidden_sum == hex(state.bans.hidden_sum(board_window.scope)):
            await self._queue.submit(MarkUnchanged(*release.made, ordered.summed.lsn, state.bans))

    def _discard(self, agent: str) -> None:
        if (sort := self._sorts.pop(agent, None)) is not None:
            if sort.ordered is not None:
                sort.ordered.close()
            sort.ordered = None
            sort.ended.set()

    async def _turn(self) -> float | None:
        for agent, sort in [*self._sorts.items()]:
            if time.monotonic() - sort.used_s > SORT_KEPT_S:
                self._discard(agent)
            elif not sort.ended.is_set():
                await self._sort(sort)
        while self._unsummed and all(sort.ended.is_set() for sort in self._sorts.values()):
            space, version = next(iter(self._unsummed.items()))
            if (window := self._windows.get(space)) is not None:
                state = self._cutoff.state_for(space, version, self._queue.state)
                await self.sum(space, window, state)
            del self._unsummed[space]
        if self._unsummed:
            return 0.0
        self._all_summed.set()
        return SORT_KEPT_S if self._sorts else None

    async def _sort(self, sort: _Sort) -> None:
        agent, _, space, version = sort.sorting
        state = self._cutoff.state_for(space, version, self._queue.state)
        board_window, ordered = state.catalog.window_of(space), None
        try:
            if board_window is not None:
                self.scans += 1
                with Job() as job:
                    read = partial(Ordered, board_window=board_window, state=state, pace=job.rest)
                    ordered = await self._scans.read(read)
        except StoreError as error:
            sort.error = f"cannot sort the standings: {error}"
        if self._sorts.get(agent) is sort:
            sort.ordered, sort.basis = ordered, basis_of(board_window)
        elif ordered is not None:
            ordered.close()
        sort.ended.set()
