"""The stage of an erasure that rewrites the database, so that no file keeps a deleted name.

One rewrite serves all erasures so far. A small database is rewritten at once. A large one waits for
its slot in the schedule, which is stored, so that a restart neither advances nor postpones it.

VACUUM copies the whole database into the write-ahead log, which cannot be emptied while a reader
uses it. A rewrite therefore starts only with an empty log and enough disk space. If a reader
arrives during it, only the checkpoint is retried.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable, Iterable
from typing import NoReturn, TypeVar

import structlog

from agent.entry import rfc3339
from agent.errors import StoreError
from agent.replica.checkpoints import Checkpoint, SetCheckpoints
from agent.retention.rewrite_schedule import Schedule, rest_end_ms, turn_ms
from agent.retention.waits import Wait, Waits
from agent.scheduling.background_loop import BackgroundLoop
from agent.scheduling.pace import rest_after
from agent.store import rewrite
from agent.store.async_store import AsyncStore
from agent.store.commit_queue import CommitQueue

logger = structlog.get_logger()

Result = TypeVar("Result")

DELAY_S = 10.0  # at most, while further erasures arrive: one rewrite serves them all
RETRY_S = 10.0  # at least, after a failure
COPIES = 2  # VACUUM writes the used pages to a temporary file, and again to the write-ahead log
READY_MS = 60_000  # allowed from `complete` until every agent has dropped the name and can rewrite
REWRITE_MS = 3_600_000  # allowed from a slot until the end of its rewrite, with retries
REMEDY = "check the write load, and the space for the data directory and SQLITE_TMPDIR"


class Vacuum:
    """Rewrites the database when that is due, in a loop that `wake` drives.

    Args:
        missing_bytes: how much more disk space temporary files of a given size need.

    Attributes:
        needed: the position in the log up to which the eraser has purged nameless tombstones.
        finished: no file contains the name of such a tombstone up to this position.
        error: why the last attempt failed; empty if it did not.
        waits: what blocks it. A wait for its slot is not an obstacle.
    """

    def __init__(
        self,
        queue: CommitQueue,
        async_store: AsyncStore,
        missing_bytes: Callable[[int], int],
        schedule: Schedule,
    ) -> None:
        self._queue, self._async_store, self._schedule = queue, async_store, schedule
        self._missing_bytes, self.waits = missing_bytes, Waits()
        self.needed = Checkpoint.CONFIRMED.of(queue.state)
        self.finished = Checkpoint.ATTESTED.of(queue.state)
        self._rewritten = 0  # the position of a rewrite that is still in the write-ahead log
        self.error = ""
        self._loop = BackgroundLoop("rewrite", self._turn, retry_s=RETRY_S)
        self._tables = asyncio.Lock()
        self._has_more = True
        self._is_requested = False  # by `start_soon`, since the last attempt began to rewrite
        self._rested_at = 0.0
        self._delayed_until: float | None = None

    @property
    def is_needed(self) -> bool:
        """Whether a rewrite is pending or running."""
        return self.finished < self.needed

    @property
    def _due_ms(self) -> int:
        return Checkpoint.REWRITE_DUE.of(self._queue.state)

    @property
    def _rested_ms(self) -> int:
        return Checkpoint.REWRITE_RESTED.of(self._queue.state)

    async def run(self) -> NoReturn:
        """Rewrite until cancelled."""
        await self._loop.run()

    def wake(self, *, has_more: bool) -> None:
        """Check whether a rewrite is due. `has_more`: further erasures are in earlier stages."""
        self._has_more = has_more
        if self.is_needed or self._due_ms:
            self._loop.wake()

    async def start_soon(self) -> None:
        """Make the next rewrite due now, even if the erasures are still in earlier stages."""
        self._has_more, self._is_requested, self._rested_at = True, True, 0.0
        now_ms = self._schedule.now_ms()
        await self._store_due(min(self._due_ms or now_ms, now_ms))

    def restart(self, finished: int) -> None:
        """Disregard the rewrites after a position, because the eraser repeats its purge."""
        self.finished = self.needed = finished
        self._rewritten = 0

    async def unless_running(self, job: Callable[[], Awaitable[Result]]) -> Result | None:
        """Run a job that writes the tables, or return None if it would wait for a rewrite."""
        if self._tables.locked():
            return None
        async with self._tables:
            return await job()

    async def is_large(self) -> bool:
        """Whether rewrites follow the schedule."""
        return await self._used_bytes() > rewrite.LARGE_BYTES

    async def deadline_ms(self, agents: Iterable[str], complete_ms: int | None) -> int:
        """By when these agents should have purged an erasure, if they resemble this one.

        Args:
            complete_ms: when the last agent confirmed it; None if one has yet to.
        """
        ready_ms = (complete_ms or self._schedule.now_ms()) + READY_MS
        if not await self.is_large():
            return ready_ms
        ring, size = self._queue.state.ring.names(), await self._used_bytes()
        # A peer may have just begun a rewrite for earlier erasures.
        rested_ms = max(self._rested_ms, rest_end_ms(ready_ms, turn_ms(size)))
        slots = (self._schedule.slot_ms(each, ring, ready_ms, size, rested_ms) for each in agents)
        return max(slots) + REWRITE_MS

    def overdue(self) -> list[Wait]:
        """The wait to report, if a scheduled rewrite has missed its deadline."""
        if self.is_needed and 0 < self._due_ms < self._schedule.now_ms() - REWRITE_MS:
            return [Wait(f"the rewrite due at {rfc3339(self._due_ms)} has not finished", REMEDY)]
        return []

    async def _turn(self) -> None:
        if not self.is_needed:
            if not self._has_more:
                await self._store_due(0)  # another rewrite has already served the request
            return
        if self.error:  # the next attempt may be long after the alarm's grace period
            self.waits.note("rewrite", f"rewriting the database failed ({self.error})", REMEDY)
        if not await self._is_due():
            return
        loop, finished = asyncio.get_running_loop(), self.finished
        began, rest_s = loop.time(), 0.0
        try:
            async with self._tables:
                await self._attempt()
            self.error = ""
            self.waits.clear("rewrite")
        except (OSError, StoreError) as error:  # the disk failed, or writes could not wait
            self.error, rest_s = str(error), RETRY_S
            logger.warning("vacuum_failed", error=self.error)
        rest_max_s = RETRY_S if self._rewritten or self._is_requested else math.inf
        self._rested_at = loop.time() + max(rest_s, rest_after(loop.time() - began, rest_max_s))
        if self.finished > finished and not self._is_requested:
            await self._store_due(0)

    async def _is_due(self) -> bool:
        size, now = await self._used_bytes(), asyncio.get_running_loop().time()
        if size > rewrite.LARGE_BYTES:
            state, now_ms = self._queue.state, self._schedule.now_ms()
            ring = state.ring.names()
            slot_ms = self._schedule.slot_ms(state.agent, ring, now_ms, size, self._rested_ms)
            await self._store_due(min(self._due_ms or slot_ms, slot_ms))
            if not self._is_requested:  # a delay would move it into another agent's turn
                return now_ms >= self._due_ms and now >= self._rested_at
        self._delayed_until = self._delayed_until or now + DELAY_S
        return now >= self._rested_at and (not self._has_more or now >= self._delayed_until)

    async def _store_due(self, due_ms: int) -> None:
        if due_ms != self._due_ms:
            await self._queue.submit(SetCheckpoints({Checkpoint.REWRITE_DUE: due_ms}))

    async def _attempt(self) -> None:
        was_rewritten = self._rewritten > 0
        self._record_checkpoint(is_empty := await self._async_store.truncate_wal())
        if not is_empty or was_rewritten:
            return
        size = await self._used_bytes()
        if missing := await asyncio.to_thread(self._missing_bytes, COPIES * size):
            cause = "rewriting the database would use the disk reserve"
            self.waits.note("disk", cause, f"free or add {missing:,} bytes of disk space")
            return
        self.waits.clear("disk")
        log = logger.info if size > rewrite.LARGE_BYTES else logger.debug
        log("rewrite_started", bytes=size)
        needed, self._is_requested, began_ms = self.needed, False, self._schedule.now_ms()
        is_empty = await self._async_store.vacuum()
        log("rewrite_finished")
        self._rewritten, self._delayed_until = min(needed, self.needed), None  # see `restart`
        self._record_checkpoint(is_empty)
        if size > rewrite.LARGE_BYTES:
            rested_ms = rest_end_ms(began_ms, max(0, self._schedule.now_ms() - began_ms))
            await self._queue.submit(SetCheckpoints({Checkpoint.REWRITE_RESTED: rested_ms}))

    def _record_checkpoint(self, is_empty: bool) -> None:
        if is_empty:
            self.finished, self._rewritten = max(self.finished, self._rewritten), 0
            self.waits.clear("reader")
        else:
            self.waits.note(
                "reader",
                f"a reader keeps a transaction open on {self._async_store.store.path}",
                "close any SQLite tool that reads this file, or let a running backup finish",
            )

    async def _used_bytes(self) -> int:
        return await self._async_store.read(lambda its: rewrite.used_bytes(its.connection))
