"""Obtains the lists that this agent lacks, or whose files are corrupt.

A list is written again from its chunks and checked against its hash, wherever they come from: the
intact parts of its own file, the tables of an older version, or a peer.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from enum import IntEnum
from functools import partial

import structlog

from agent.boards.finals.rows import FinalRow, ListHeader
from agent.boards.windows.retention_marks import window_fields
from agent.errors import Unavailable
from agent.finals.peer_calls import ChunkMissing, FinalCalls
from agent.finals.scans import is_large
from agent.scheduling.background_loop import BackgroundLoop, is_set_within
from agent.scheduling.job import Job, run_job
from agent.store.commit_queue import CommitQueue
from agent.store.lists.folder import ListFolder
from agent.store.lists.list_file import StoredList, chunk_count, rows_in

logger = structlog.get_logger()

MISSING_S = 300.0  # a current list that no agent has provided for so long is a problem
EARLIER_RETRY_S = 60.0
BACKOFF_MAX_S = 10.0
CHUNK_RETRIES = 10
REST_TIMES = 4  # the pause after a failed attempt, as a multiple of its duration

Content = tuple[ListHeader, Iterable[FinalRow]]


class Need(IntEnum):
    """Why a list is wanted, in ascending priority."""

    EARLIER = 0  # a revision has replaced it
    CURRENT = 1
    URGENT = 2  # a client or a vote is waiting


@dataclass(slots=True)
class _Wanted:
    need: Need
    failed_s: float | None = None  # of the first attempt
    is_lost: bool = False  # the last attempt failed although every peer responded
    due_s: float = 0.0
    attempted: asyncio.Event = field(default_factory=asyncio.Event)


class Supply:
    """Obtains one small list and one large list at a time, in the background.

    Args:
        converted: returns a list from per-shard standings; None if it is not one of those.
        on_stored: called with each list that has been stored.
    """

    def __init__(
        self,
        queue: CommitQueue,
        lists: ListFolder,
        calls: FinalCalls,
        retry_s: float,
        converted: Callable[[StoredList, Job], Content | None],
        on_stored: Callable[[StoredList], None],
    ) -> None:
        self._queue, self._lists, self._calls, self._retry_s = queue, lists, calls, retry_s
        self._converted, self._on_stored = converted, on_stored
        self._wanted: dict[StoredList, _Wanted] = {}
        self._are_covered = False
        self.loops = [
            BackgroundLoop("fetching_finals", partial(self._turn, large=each), retry_s=retry_s)
            for each in (False, True)
        ]

    @property
    def error(self) -> str:
        """Why a list could not be stored; empty after a turn without an error."""
        return max(loop.error for loop in self.loops)

    def request(self, stored: StoredList, need: Need) -> None:
        """Have a list obtained, or replaced if it is corrupt."""
        if stored not in self._wanted:
            self.loops[is_large(stored.members)].wake()
        wanted = self._wanted.setdefault(stored, _Wanted(need))
        wanted.need = max(wanted.need, need)

    def unavailable(self, stored: StoredList) -> Unavailable:
        """Request a list that a revision needs, and return the error to raise meanwhile."""
        self.request(stored, Need.URGENT)
        return Unavailable("busy", "the final standings are being fetched")

    async def stored_chunk(self, stored: StoredList, number: int) -> bytes:
        """A chunk of a list in this shard. Raises `busy` while it is missing or corrupt."""
        if (chunk := await asyncio.to_thread(self._lists.chunk, stored, number)) is None:
            self.request(stored, Need.CURRENT)
            raise Unavailable("busy", "the final standings are being fetched")
        return chunk

    async def wait_for(self, stored: StoredList, timeout_s: float) -> None:
        """Request a list, and wait for the end of the first attempt."""
        self.request(stored, Need.URGENT)
        await is_set_within(self._wanted[stored].attempted, timeout_s)

    def keep_only(self, space: bytes, hashes: Collection[bytes]) -> None:
        """Withdraw the requests for a window's other lists."""
        for stored in [each for each in self._wanted if each.space == space]:
            if stored.hash not in hashes:
                self._wanted.pop(stored).attempted.set()

    def count_obtainable(self) -> int:
        """How many requested lists may still arrive."""
        return sum(not wanted.is_lost for wanted in self._wanted.values())

    def has_failed(self, stored: StoredList) -> bool:
        """Whether a list is still missing after an attempt."""
        return stored in self._wanted and self._wanted[stored].failed_s is not None

    def is_overdue(self, stored: StoredList) -> bool:
        """Whether no agent has provided a list for too long."""
        failed_s = self._wanted[stored].failed_s if stored in self._wanted else None
        return failed_s is not None and time.monotonic() - failed_s >= MISSING_S

    async def _turn(self, *, large: bool) -> float | None:
        began_s = time.monotonic()
        own = {
            stored: each
            for stored, each in self._wanted.items()
            if is_large(stored.members) == large
        }
        due = [stored for stored, wanted in own.items() if wanted.due_s <= began_s]
        if not due:
            if large and not self._are_covered:
                await run_job(lambda job: self._lists.cover_all(job.rest))
                self._are_covered = True
            return min((each.due_s - began_s for each in own.values()), default=None)
        stored = min(due, key=self._order)
        wanted, all_respond = self._wanted[stored], self._calls.has_heard_all()
        try:
            is_stored = await self.obtain(stored)
        finally:
            wanted.attempted.set()
        if is_stored or self._queue.state.deletes_lists(stored.space):
            self._wanted.pop(stored, None)
        else:
            now_s = time.monotonic()
            wanted.failed_s, wanted.is_lost = wanted.failed_s or now_s, all_respond
            retry_s = EARLIER_RETRY_S if wanted.need == Need.EARLIER else self._retry_s
            backoff_s = min(BACKOFF_MAX_S, (now_s - wanted.failed_s) / REST_TIMES)
            wanted.due_s = now_s + max(retry_s, backoff_s, REST_TIMES * (now_s - began_s))
        return 0.0

    def _order(self, stored: StoredList) -> tuple[float, int, int]:
        """First attempts go by need. Retries take turns, so that lost lists block no others."""
        wanted = self._wanted[stored]
        return wanted.due_s, -wanted.need, stored.members

    async def obtain(self, stored: StoredList) -> bool:
        """Make one attempt now; returns whether the list was stored.

        Raises:
            StoreError: it cannot be written.
        """
        for source in (self._converted, self._fetched):
            try:
                if await run_job(partial(self._store, stored, source)):
                    self._on_stored(stored)
                    return True
            except (ChunkMissing, Unavailable):
                continue
            except ValueError as error:
                logger.warning("final_refused", **window_fields(stored.space), error=str(error))
        return False

    def _fetched(self, stored: StoredList, job: Job) -> Content:
        return rows_in(
            job.wait(partial(self._chunk, stored, number))
            for number in range(chunk_count(stored.members))
        )

    async def _chunk(self, stored: StoredList, number: int) -> bytes:
        """Once a transfer has begun, a brief outage must not discard it."""
        may_arrive = number > 0 and len(self._queue.state.ring.names()) > 1
        for _ in range(CHUNK_RETRIES if may_arrive else 0):
            with suppress(ChunkMissing):
                return await self._calls.chunk(stored.space, stored.hash, number)
            await asyncio.sleep(self._retry_s)
        return await self._calls.chunk(stored.space, stored.hash, number)

    def _store(
        self, stored: StoredList, source: Callable[[StoredList, Job], Content | None], job: Job
    ) -> bool:
        if (content := source(stored, job)) is not None:
            self._lists.add(
                stored.space,
                *content,
                lambda: self._queue.state.erased,
                job.rest,
                members=stored.members,
                expected=stored.hash,
            )
        return content is not None
