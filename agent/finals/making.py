"""Makes a window's list in shard 0, by merging the sorted members of every shard."""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Collection
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TypeVar

from agent.boards.catalog import BoardWindow
from agent.boards.erasures import Erasures
from agent.boards.finals.rows import Ranked
from agent.errors import TallyringError, Unavailable
from agent.finals.drafting import draft_of
from agent.finals.merging import DryRun, Pages, dry_run_merged, write_merged
from agent.finals.own_part import OwnPart
from agent.finals.parts import basis_of
from agent.finals.progress import CertificationProgress
from agent.finals.scans import Lanes, Scans, is_large, portable
from agent.finals.shard_calls import (
    SHARD_PAGE,
    SHARD_RELEASE,
    SHARD_SORT,
    Release,
    Sorted,
    Sorting,
)
from agent.finals.steps import Copied, CopyStandings
from agent.finals.supply import Supply
from agent.finals.worker import run_work
from agent.region.shard_client import Shards
from agent.replica.state import State
from agent.scheduling.job import Job, run_job
from agent.store.commit_queue import CommitQueue
from agent.store.lists.folder import ListFolder
from agent.store.lists.list_file import StoredList
from agent.workers.channel import Callback

Result = TypeVar("Result")


class ListMaker:
    """Makes one list of each order of magnitude at a time, with a page per shard in memory."""

    def __init__(
        self,
        queue: CommitQueue,
        lists: ListFolder,
        shards: Shards,
        scans: Scans,
        own: OwnPart,
        supply: Supply,
    ) -> None:
        self._queue, self._lists, self._shards, self._own = queue, lists, shards, own
        self._scans, self._supply, self._lanes = scans, supply, Lanes()

    async def make(self, copy: CopyStandings) -> Copied | None:
        """Store the list; None if the standings no longer have the digest.

        Raises:
            Unavailable: a shard did not respond, or the list to revise is being repaired.
            StoreError: the list cannot be written.
        """
        with self._own.progress.of(copy.window.space) as progress:
            async with self._lanes.of(await self._scans.size_of(copy.window)):
                return await self._make(copy, progress)

    async def _make(self, copy: CopyStandings, progress: CertificationProgress) -> Copied | None:
        board_window, made = copy.window, None
        sorting = self._sorting(board_window.space.hex(), board_window.space, copy.final.version)
        try:
            sorts = await self._sort_all(sorting, progress)
            is_same = all(each.basis == basis_of(board_window) for each in sorts)
            if is_same and copy.fits(sum(int.from_bytes(each.total) for each in sorts)):
                members = sum(each.members for each in sorts)
                made = await self._write(copy, sorting, members, progress)
        except TallyringError:
            await self._release_all(Release(sorting, None, ""))
            raise
        hidden_sum = hex(copy.state.bans.hidden_sum(board_window.scope))
        await self._release_all(Release(sorting, made, hidden_sum))
        return None if made is None else Copied(made.hash, sorts[0].lsn)

    async def dry_run(
        self,
        board_window: BoardWindow,
        base: StoredList,
        expired: Collection[bytes],
        use: DryRun[Result],
        purpose: str,
        *,
        current_rules: bool,
    ) -> Result:
        """Run a picklable function over a revision's inputs, one at a time for each purpose.

        Raises:
            Unavailable: a shard did not respond, or has another definition of the board.
            ValueError, OSError, sqlite3.Error: the list or a temporary file cannot be used.
        """
        sorting = self._sorting(purpose, board_window.space, 0)
        try:
            sorts = await self._sort_all(sorting, CertificationProgress())
            if any(each.basis != basis_of(board_window) for each in sorts):
                raise Unavailable("busy", "the board's definition is being changed")
            draft = partial(draft_of, board_window, current_rules=current_rules)
            inputs = use, draft, {*expired}, self._lists.path(base)
            in_child = is_large(max(base.members, sum(each.members for each in sorts)))
            with Job() as job:
                state = Callback(job, self._portable_state)
                run = partial(dry_run_merged, *inputs, self._pages(job, sorting), state)
                return await job.run(partial(run_work, run, in_child=in_child))
        finally:
            await self._release_all(Release(sorting, None, ""))

    def _sorting(self, purpose: str, space: bytes, version: int) -> Sorting:
        return Sorting(f"{self._queue.state.agent} {purpose}", secrets.randbits(63), space, version)

    async def _portable_state(self) -> State:
        return portable(self._queue.state)

    async def _sort_all(self, sorting: Sorting, progress: CertificationProgress) -> list[Sorted]:
        while True:
            others = (
                SHARD_SORT.ask(self._shards, each, sorting, waits=True)
                for each in self._shards.others
            )
            results = await asyncio.gather(self._own.sort(sorting, progress), *others)
            if None not in results:
                return [each for each in results if each is not None]

    async def _write(
        self, copy: CopyStandings, sorting: Sorting, members: int, progress: CertificationProgress
    ) -> StoredList:
        base = copy.base and StoredList(sorting.space, copy.base.hash, copy.base.members)
        inputs = copy._replace(state=portable(copy.state)), base and self._lists.path(base)
        report = progress.begin("writing", 2 * members)

        def write(job: Job, part: Path, erased: Erasures) -> StoredList:
            callbacks = self._pages(job, sorting), Callback(job, report)
            run = partial(write_merged, *inputs, *callbacks, part, erased)
            return run_work(run, job, in_child=is_large(members))

        def add(job: Job) -> StoredList:
            return self._lists.add_written(
                partial(write, job), lambda: self._queue.state.erased, job.rest, members=members
            )

        try:
            return await run_job(add)
        except ValueError:
            if base is None:
                raise
            raise self._supply.unavailable(base) from None

    def _pages(self, job: Job, sorting: Sorting) -> list[Pages]:
        return [Callback(job, partial(self._page, sorting, n)) for n in range(self._shards.count)]

    async def _page(self, sorting: Sorting, shard: int, number: int) -> list[Ranked]:
        if shard:
            return await SHARD_PAGE.ask(self._shards, shard, (sorting, number))
        return await self._own.page(sorting, number)

    async def _release_all(self, release: Release) -> None:
        async def release_in(shard: int) -> None:
            with suppress(TallyringError):  # the shard then compares its members with the list
                if shard:
                    await SHARD_RELEASE.ask(self._shards, shard, release)
                else:
                    await self._own.release(release)

        await asyncio.gather(*map(release_in, range(self._shards.count)))
