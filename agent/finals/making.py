"""Makes a window's list in shard 0, by merging the sorted members of every shard."""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Callable, Iterator
from contextlib import nullcontext, suppress
from functools import partial
from itertools import count
from typing import TypeVar

from agent.boards.catalog import BoardWindow
from agent.boards.finals.rows import Ranked
from agent.errors import TallyringError, Unavailable
from agent.finals.drafting import merged_list
from agent.finals.own_part import OwnPart
from agent.finals.parts import basis_of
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
from agent.job import Job, run_job
from agent.region.shard_client import Shards
from agent.store.commit_queue import CommitQueue
from agent.store.lists.folder import ListFolder
from agent.store.lists.list_file import StoredList

Result = TypeVar("Result")


class ListMaker:
    """Makes one list at a time. It holds a page per shard in memory, whatever their size."""

    def __init__(
        self, queue: CommitQueue, lists: ListFolder, shards: Shards, own: OwnPart, supply: Supply
    ) -> None:
        self._queue, self._lists, self._shards, self._own = queue, lists, shards, own
        self._supply = supply

    async def make(self, copy: CopyStandings) -> Copied | None:
        """Store the list; None if the standings no longer have the digest.

        Raises:
            Unavailable: a shard did not respond, or the list to revise is being repaired.
            StoreError: the list cannot be written.
        """
        board_window, made = copy.window, None
        sorting = Sorting(
            copy.state.agent, secrets.randbits(63), board_window.space, copy.final.version
        )
        try:
            sorts = await self._sort_all(sorting)
            is_same = all(each.basis == basis_of(board_window) for each in sorts)
            if is_same and copy.fits(sum(int.from_bytes(each.total) for each in sorts)):
                members = sum(each.members for each in sorts)
                made = await self._write(copy, sorting, members)
        except TallyringError:
            await self._release_all(Release(sorting, None, ""))
            raise
        hidden_sum = hex(copy.state.bans.hidden_sum(board_window.scope))
        await self._release_all(Release(sorting, made, hidden_sum))
        return None if made is None else Copied(made.hash, sorts[0].lsn)

    async def read(
        self,
        board_window: BoardWindow,
        use: Callable[[list[Iterator[Ranked]], Job], Result],
        purpose: str,
    ) -> Result:
        """Run a job over the sorted members of every shard, one at a time for each purpose.

        Raises:
            Unavailable: a shard did not respond, or has another definition of the board.
        """
        sorting = Sorting(
            f"{self._queue.state.agent} {purpose}", secrets.randbits(63), board_window.space, 0
        )
        try:
            if any(each.basis != basis_of(board_window) for each in await self._sort_all(sorting)):
                raise Unavailable("busy", "the board's definition is being changed")
            return await run_job(lambda job: use(self._shard_members(sorting, job), job))
        finally:
            await self._release_all(Release(sorting, None, ""))

    async def _sort_all(self, sorting: Sorting) -> list[Sorted]:
        while True:
            others = (
                SHARD_SORT.ask(self._shards, each, sorting, waits=True)
                for each in self._shards.others
            )
            results = await asyncio.gather(self._own.sort(sorting), *others)
            if None not in results:
                return [each for each in results if each is not None]

    async def _write(self, copy: CopyStandings, sorting: Sorting, members: int) -> StoredList:
        space = sorting.space
        base = copy.base and StoredList(space, copy.base.hash, copy.base.members)

        def write(job: Job) -> StoredList:
            with self._lists.open(base) if base else nullcontext() as reader:
                header, rows = merged_list(
                    copy, self._shard_members(sorting, job), reader, job.rest
                )
                return self._lists.add(
                    space, header, rows, lambda: self._queue.state.erased, job.rest, members=members
                )

        try:
            return await run_job(write)
        except ValueError:
            if base is None:
                raise
            raise self._supply.unavailable(base) from None

    def _shard_members(self, sorting: Sorting, job: Job) -> list[Iterator[Ranked]]:
        return [self._members(shard, sorting, job) for shard in range(self._shards.count)]

    def _members(self, shard: int, sorting: Sorting, job: Job) -> Iterator[Ranked]:
        for number in count():
            if shard:
                page = job.wait(partial(SHARD_PAGE.ask, self._shards, shard, (sorting, number)))
            else:
                page = job.wait(partial(self._own.page, sorting, number))
            if not page:  # not a short one: another version may have another page size
                return
            yield from page

    async def _release_all(self, release: Release) -> None:
        async def release_in(shard: int) -> None:
            with suppress(TallyringError):  # the shard then compares its members with the list
                if shard:
                    await SHARD_RELEASE.ask(self._shards, shard, release)
                else:
                    await self._own.release(release)

        await asyncio.gather(*map(release_in, range(self._shards.count)))
