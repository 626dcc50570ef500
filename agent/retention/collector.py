"""Garbage collection: closes windows, deletes their cells and erased names, lifts expired bans.

due.py decides what expires, and eraser.py has the stages of an erasure. The loop is woken by a
timer, and by commits that change marks, bans, erasures or the ring. It submits operations to the
commit queue like a client. If one is refused (a full disk, a busy writer), the next turn tries
again. An agent that was removed from the ring does nothing.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial

import structlog

from agent.background_loop import BackgroundLoop
from agent.boards.windows.retention_marks import window_fields
from agent.crdt.cell import Key
from agent.crdt.space import BANS_SPACE
from agent.errors import Conflict, TallyringError, TooLarge
from agent.pace import Pace, ScanTimer
from agent.replica.collection import DeleteCells, SetRetentionMarks
from agent.replica.operation import Operation
from agent.replica.state import State, Watch
from agent.retention.cutoff import Cutoff
from agent.retention.due import DueWork, SharedExpiry, find_due, removal
from agent.retention.eraser import Eraser
from agent.retention.heard_time import HeardTime
from agent.retention.rewrite_schedule import Schedule
from agent.retention.vacuum import Vacuum
from agent.store.async_store import AsyncStore
from agent.store.commit_queue import CommitQueue
from agent.store.committer import Commit
from agent.store.reads import Snapshot
from agent.store.repeated_read import RepeatedRead

logger = structlog.get_logger()

REST_MIN_S = 0.02  # between two chunks


@dataclass(slots=True)
class CollectorCounts:
    """What was done since the start. The names are those of metrics.

    marks: set. dropped: deleted cells. lifted: expired bans.
    confirmed: erased names that are gone from this file. forgotten: names dropped from tombstones.
    """

    marks: int = 0
    dropped: int = 0
    lifted: int = 0
    confirmed: int = 0
    forgotten: int = 0


@dataclass(frozen=True, slots=True)
class CollectorStatus:
    """What is left to do, and which agents it waits for.

    collecting: collected spaces that still have cells here.
    held: agent -> the number of closed spaces that wait until it has closed or read them.
    purging: erased names that may still be in this file; at least 1 until the last VACUUM.
    unconfirmed: agent -> the number of erased names that may still be in its file.
    trouble: why the last turn or the last VACUUM failed; empty if neither did.
    """

    collecting: int = 0
    held: Mapping[str, int] = field(default_factory=dict)
    purging: int = 0
    unconfirmed: Mapping[str, int] = field(default_factory=dict)
    trouble: str = ""


class Collector:
    """Collects garbage until it is cancelled.

    Args:
        async_store: of its own, so that it never delays exchanges and the API.
        confirmed_ms: the time that decides about windows; None while it is not confirmed
            (agent/ring_clock.py).
        interval_s: the time between two turns without a wake-up.
        shown: whether the region's Redis includes this agent's log up to an lsn; an erasure is
            confirmed only then.
        missing_bytes: how much more disk space temporary files of a given size need.
        wall_ms: the clock by which agents report how far they have replicated.
        cutoff, needs_names: see `Eraser`.
        schedule: when a large database is rewritten.
        shared_expiry: returns what the other shards let expire; None without shards.
        replacing_bans: returns what to commit before the bans of erased members are deleted.
    """

    def __init__(  # noqa: PLR0913
        self,
        queue: CommitQueue,
        async_store: AsyncStore,
        confirmed_ms: Callable[[], int | None],
        interval_s: float,
        shown: Callable[[int], bool] = lambda _lsn: True,
        *,
        missing_bytes: Callable[[int], int],
        wall_ms: Callable[[], int],
        cutoff: Cutoff,
        needs_names: Callable[[bytes], bool],
        schedule: Schedule,
        shared_expiry: Callable[[], SharedExpiry | None],
        awaited_seeds: Callable[[], Sequence[str]] = tuple,
        replacing_bans: Callable[[set[bytes], Snapshot], Sequence[Operation]] = lambda *_: (),
    ) -> None:
        self._queue = queue
        self._async_store = async_store
        self._confirmed_ms = confirmed_ms
        self._heard, self._wall_ms = HeardTime(), wall_ms
        self._shared_expiry, self._awaited_seeds = shared_expiry, awaited_seeds
        self._replacing_bans = replacing_bans
        self._loop = BackgroundLoop("garbage_collection", self._turn, retry_s=interval_s)
        self._inputs = Watch(queue.state, lambda its: (its.marks, its.bans, its.erased, its.ring))
        self._looks = ScanTimer(interval_s)
        self._due_work, self._due_work_read = DueWork(), RepeatedRead[DueWork](async_store)
        self._collecting: Sequence[bytes] = ()
        self._damaged: set[Key] = set()  # not deleted, because the whole operation would fail
        vacuum = Vacuum(queue, async_store, missing_bytes, schedule)
        self.eraser = Eraser(
            queue, async_store, shown, self._drop, self._damaged, cutoff, vacuum, needs_names
        )
        self._rest_s = REST_MIN_S
        self.counts = CollectorCounts()

    def committed(self, commit: Commit) -> None:
        """Wake the loop if a commit changed something for it. Called after each commit."""
        self._damaged.update(commit.damaged)
        if self._inputs.has_changed(commit.state):
            self._looks.is_requested = True
            self._loop.wake()

    def status(self) -> CollectorStatus:
        """What is left to do, as of the last turn."""
        return CollectorStatus(
            len(self._collecting),
            self._due_work.held,
            self.eraser.purging(),
            self.eraser.unconfirmed,
            self._loop.error or self.eraser.vacuum.error,
        )

    def dropping(self) -> bool:
        """Whether cells of collected spaces or of erased names may still be here."""
        return self._looks.is_requested or bool(self._collecting) or self.eraser.has_cells()

    async def run(self) -> None:
        """Collect garbage for ever; StoreError if the file itself can't be read any more."""
        async with asyncio.TaskGroup() as loops:
            loops.create_task(self._async_store.watch())
            loops.create_task(self._loop.run())
            loops.create_task(self.eraser.vacuum.run())

    async def _turn(self) -> float:
        try:
            more = await self.turn()
        except TallyringError:  # the writer is busy, or the file can't be read now
            self.eraser.abandon_pass()
            raise
        return self._rest_s if more else self._looks.due_in_s()

    async def turn(self) -> bool:
        """Do everything that is due, and delete one chunk; returns whether there is more to do."""
        state = self._queue.state
        if state.ring.was_removed(state.agent):
            with self._looks.scanning():
                return False
        self._rest_s = REST_MIN_S
        if not self._looks.due_in_s():
            await self._set_marks(state)
            await self.eraser.advance()
        collected = await self.eraser.vacuum.unless_running(self._collect)  # it needs the tables
        purge_rest_s = await self.eraser.purge()
        self._rest_s = max(self._rest_s, purge_rest_s or 0.0)
        self.counts.confirmed = self.eraser.confirmed
        self.counts.forgotten = self.eraser.forgotten
        return bool(collected) or purge_rest_s is not None

    async def _set_marks(self, state: State) -> None:
        """Set the marks that are due, lift expired bans, and find the collected spaces."""
        now_ms, heard_ms = self._confirmed_ms(), 0
        if not self._queue.is_revising:
            heard_ms = self._heard.at(state, self._wall_ms(), now_ms or 0)
        with self._looks.scanning():
            self._due_work = due = await self._due_work_read.run(
                find_due,
                state.updated(times={}),  # they change with every exchange
                now_ms,
                heard_ms,
                damaged=frozenset(self._damaged),
                shared=self._shared_expiry(),
                awaits_seeds=bool(self._awaited_seeds()),
            )
        self._damaged -= due.mended
        self._collecting = due.collected
        for operation in due.operations:
            answer = await self._queue.submit(operation)
            if isinstance(operation, SetRetentionMarks):
                self.counts.marks += len(operation.marks)
                for mark in operation.marks:
                    place = window_fields(mark.series) | {"window": mark.window.id}
                    logger.debug("retention_mark_set", **place, kind=mark.kind.name.lower())
            elif answer.changed:
                self.counts.lifted += len(operation.bans)
                logger.debug("expired_bans_lifted", bans=len(operation.bans))

    async def _collect(self) -> bool:
        """Drop the next collected spaces; returns whether there are more."""
        if not self._collecting:
            return False
        deletions, drop = await self._async_store.read(partial(removal, collected=self._collecting))
        for deletion in deletions:
            await self._drop(deletion.keys)
        spaces = drop.spaces
        if not self._async_store.store.view.spaces().isdisjoint(spaces):
            await self._async_store.flush()  # otherwise the writer thread would wait for this
        sizes = await self._async_store.read(lambda snapshot: [*map(snapshot.stored_cells, spaces)])
        self.counts.dropped += (await self._queue.submit(drop)).changed
        for space, cells in zip(spaces, sizes, strict=True):
            logger.debug("cells_deleted", cells=cells, **window_fields(space))
        self._collecting = [space for space in self._collecting if space not in spaces]
        return bool(self._collecting)

    async def _drop(self, cells: Iterable[Key]) -> bool:
        """Delete cells that are not damaged; returns whether anything changed."""
        keys = tuple(key for key in cells if key not in self._damaged)
        if not keys:
            return False
        if members := {member for space, member, _ in keys if space == BANS_SPACE}:
            for operation in await self._async_store.read(partial(self._replacing_bans, members)):
                with suppress(Conflict, TooLarge):  # no limit on bans may block an erasure
                    await self._queue.submit(operation)
        pace = Pace()
        changed = bool((await self._queue.submit(DeleteCells(keys))).changed)
        self._rest_s = max(self._rest_s, pace.due_s())
        self.counts.dropped += len(keys) if changed else 0
        logger.debug("cells_deleted", cells=len(keys))
        return changed
