"""Garbage collection: closes windows, deletes their cells and erased names, lifts expired bans.

    marks      close, acknowledge and collect windows and buckets of idempotency records that are
               over (agent/boards/windows/retention_marks.py)
    cells      drop collected spaces whole; delete the cells of erased names, a chunk at a time
    erasures   confirm tombstones of names that are gone from this file; drop the names from
               tombstones that all agents have confirmed
    bans       lift the expired ones

The loop is woken by commits that change any of this, and by a timer. It submits operations to the
commit queue like a client. If one is refused (a full disk, a busy writer), the next turn tries
again. An agent that was removed from the ring does nothing. An agent that has not caught up sets no
marks and drops no names. Marks and lifted bans can't be undone, so they need a confirmed time
(agent/ring_clock.py).

Once its tombstone is here, no cell of an erased name is accepted. So one pass over the file finds
all that is left. Each process makes that pass once for every tombstone, also for confirmed ones:
the file may be an old copy.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import TypeVar

import structlog

from agent.background_loop import BackgroundLoop
from agent.boards.erasures import Erasures, Owed
from agent.boards.windows.retention_marks import window_fields
from agent.crdt.cell import Key
from agent.errors import StoreError, TallyringError
from agent.replica.collection import (
    ConfirmErasures,
    DeleteCells,
    DropSpaces,
    ForgetNames,
    SetRetentionMarks,
)
from agent.replica.final_marks import MarkDiscarded
from agent.replica.membership import Ring
from agent.replica.moderation import LiftExpiredBans
from agent.replica.state import State
from agent.retention.due import Look, look, passing_marks
from agent.retention.purge import Purge
from agent.store.commit_queue import CommitQueue
from agent.store.committer import Commit
from agent.store.readers import Readers

logger = structlog.get_logger()
Item = TypeVar("Item")

DROP_CELLS = 100  # in one transaction, which delays a client's write by some 10 ms
BATCH_MAX = 200  # marks, lifted bans or confirmations in one transaction
REST_MIN_S = 0.02  # between two chunks
REST_TIMES = 4  # the pause after a chunk, as a multiple of the time that the chunk took
LOOK_REST_TIMES = 10  # the same after a look at all windows
VACUUM_REST_TIMES = 10  # the same after a vacuum
VACUUM_RETRY_S = 60.0  # at least, after one that failed
SCAN_CELLS_PER_S = 30_000.0  # searched for erased names: a fifth of a core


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
        readers: of its own, so that it never delays exchanges and the API.
        confirmed_ms: the time that decides about windows; None while it is not confirmed
            (agent/ring_clock.py).
        interval_s: the time between two turns without a wake-up.
        shown: whether the region's Redis includes this agent's log up to an lsn; an erasure is
            confirmed only then.
    """

    def __init__(
        self,
        queue: CommitQueue,
        readers: Readers,
        confirmed_ms: Callable[[], int | None],
        interval_s: float,
        shown: Callable[[int], bool] = lambda _lsn: True,
        *,
        has_shards: bool = False,
        awaited_seeds: Callable[[], Sequence[str]] = tuple,
    ) -> None:
        self._queue = queue
        self._readers = readers
        self._confirmed_ms = confirmed_ms
        self._interval_s = interval_s
        self._shown = shown
        self._has_shards = has_shards
        self._awaited_seeds = awaited_seeds
        self._loop = BackgroundLoop("garbage_collection", self._turn, retry_s=interval_s)
        self._seen = _watched(queue.state)
        self._changed = False  # since the last look
        self._look = Look()
        self._look_at = self._rested_at = 0.0
        self._collecting: list[bytes] = []
        self._damaged: set[Key] = set()  # not deleted, because the whole operation would fail
        self._owed_of: tuple[Erasures, Ring] | None = None
        self._owed = Owed()
        self._pass: Purge | None = None
        self._purged: set[bytes] = set()  # the tombstones of finished passes
        self._unshown: list[tuple[int, bytes]] = []  # (lsn, tombstone) to be confirmed
        self._needs_vacuum, self._vacuum_at, self._vacuum_error = False, 0.0, ""
        self._rest_s = REST_MIN_S
        self.counts = CollectorCounts()

    def committed(self, commit: Commit) -> None:
        """Wake the loop if a commit changed something for it. Called after each commit."""
        self._damaged.update(commit.damaged)
        watched = _watched(commit.state)
        if any(now is not before for now, before in zip(watched, self._seen, strict=True)):
            self._seen, self._changed = watched, True
            self._loop.wake()

    def status(self) -> CollectorStatus:
        """What is left to do, as of the last turn."""
        # Once all agents have confirmed, names leave their tombstones and another VACUUM follows.
        is_ending = self._needs_vacuum or (self._owed.named > 0 and not self._owed.unconfirmed)
        return CollectorStatus(
            len(self._collecting),
            self._look.held,
            max(len(self._queue.state.erased) - len(self._purged), int(is_ending)),
            self._owed.unconfirmed,
            self._loop.error or self._vacuum_error,
        )

    def dropping(self) -> bool:
        """Whether cells of collected spaces or of erased names may still be here."""
        purging = len(self._queue.state.erased) > len(self._purged)
        return self._changed or bool(self._collecting) or purging

    async def run(self) -> None:
        """Collect garbage for ever; StoreError if the file itself can't be read any more."""
        async with asyncio.TaskGroup() as loops:
            loops.create_task(self._readers.watch())
            loops.create_task(self._loop.run())

    async def _turn(self) -> float:
        try:
            more = await self.turn()
        except TallyringError:  # the writer is busy, or the file can't be read now
            self._pass = None  # the cells that the last step found may still be here
            self._owed_of = None
            raise
        return self._rest_s if more else self._next_look_at() - asyncio.get_running_loop().time()

    def _next_look_at(self) -> float:
        return self._rested_at if self._changed else self._look_at

    async def turn(self) -> bool:
        """Do everything that is due, and delete one chunk; returns whether there is more to do."""
        state = self._queue.state
        now = asyncio.get_running_loop().time()
        if state.ring.was_removed(state.agent):
            self._changed, self._look_at = False, now + self._interval_s
            return False
        self._rest_s = REST_MIN_S
        if now >= self._next_look_at():
            self._changed = False
            self._look_at = now + self._interval_s
            await self._set_marks(state)
            await self._handle_erasures(state)
        collected = await self._collect()
        purged = await self._purge()
        return collected or purged

    # --- marks, bans ------------------------------------------------------------------------

    async def _set_marks(self, state: State) -> None:
        """Set the marks that are due, lift expired bans, and find the collected spaces.

        The state is older than the snapshot that is read. So everything that its version vector
        acknowledges is in the file.
        """
        confirmed_ms, damaged = self._confirmed_ms(), frozenset(self._damaged)
        now_ms, promises = confirmed_ms or 0, state.caught_up and confirmed_ms is not None
        loop = asyncio.get_running_loop()
        began = loop.time()
        awaits_seeds = bool(self._awaited_seeds())
        self._look = due = await self._readers.read(
            lambda snapshot: look(
                snapshot,
                state,
                now_ms,
                damaged,
                promises=promises,
                has_shards=self._has_shards,
                awaits_seeds=awaits_seeds,
            )
        )
        self._rested_at = loop.time() + LOOK_REST_TIMES * (loop.time() - began)
        self._damaged -= due.mended
        self._collecting = list(due.collected)
        for spaces in _parts(due.discarded):
            await self._queue.submit(MarkDiscarded(tuple(spaces)))
        for marks in _parts(due.due_marks):
            await self._queue.submit(SetRetentionMarks(tuple(marks)))
            self.counts.marks += len(marks)
            for mark in marks:
                place = window_fields(mark.series) | {"window": mark.window.id}
                logger.debug("retention_mark_set", **place, kind=mark.kind.name.lower())
        for bans in _parts(state.bans.over(now_ms)):
            if await self._change(LiftExpiredBans(tuple(bans))):
                self.counts.lifted += len(bans)
                logger.debug("expired_bans_lifted", bans=len(bans))

    async def _change(
        self, operation: LiftExpiredBans | ConfirmErasures | ForgetNames | DeleteCells
    ) -> bool:
        return bool((await self._queue.submit(operation)).changed)

    # --- collecting -------------------------------------------------------------------------

    async def _collect(self) -> bool:
        """Drop the next collected spaces; returns whether there are more."""
        spaces = tuple(self._collecting[:BATCH_MAX])
        if not spaces:
            return False
        for marks in _parts(await self._readers.read(partial(passing_marks, spaces=spaces))):
            await self._drop(marks)
        if not self._readers.store.view.spaces().isdisjoint(spaces):
            await self._readers.flush()  # otherwise the writer thread would wait for this
        sizes = await self._readers.read(lambda snapshot: [*map(snapshot.stored_cells, spaces)])
        self.counts.dropped += (await self._queue.submit(DropSpaces(spaces))).changed
        for space, cells in zip(spaces, sizes, strict=True):
            logger.debug("cells_deleted", cells=cells, **window_fields(space))
        self._collecting = [space for space in self._collecting if space not in spaces]
        return bool(self._collecting)

    async def _drop(self, cells: Iterable[Key]) -> bool:
        """Delete cells that are not damaged; returns whether anything changed."""
        keys = tuple(key for key in cells if key not in self._damaged)
        if not keys:
            return False
        loop = asyncio.get_running_loop()
        began = loop.time()
        changed = await self._change(DeleteCells(keys))
        self._rest_s = max(self._rest_s, REST_TIMES * (loop.time() - began))
        self.counts.dropped += len(keys) if changed else 0
        logger.debug("cells_deleted", cells=len(keys))
        return changed

    # --- erasures ---------------------------------------------------------------------------

    async def _handle_erasures(self, state: State) -> None:
        """Note new tombstones, confirm those that were purged, and drop names from them."""
        known = self._owed_of
        if known is None or known[0] is not state.erased or known[1] is not state.ring:
            agents = state.ring.names()
            owed = await asyncio.to_thread(state.erased.owed, agents, state.agent)
            self._needs_vacuum = self._needs_vacuum or owed.named < self._owed.named
            self._owed, self._owed_of = owed, (state.erased, state.ring)
        await self._confirm()
        if state.caught_up:
            for ids in _parts(self._owed.ripe):
                await self._change(ForgetNames(tuple(ids)))
                self.counts.forgotten += len(ids)
            self._owed = self._owed._replace(ripe=())
        loop = asyncio.get_running_loop()
        if self._needs_vacuum and loop.time() >= self._vacuum_at:
            began, rest_s = loop.time(), 0.0
            try:
                self._needs_vacuum, self._vacuum_error = not await self._readers.vacuum(), ""
            except StoreError as error:  # no room for it, or writes could not wait
                self._vacuum_error, rest_s = str(error), VACUUM_RETRY_S
                logger.warning("vacuum_failed", error=str(error))
            spent_s = loop.time() - began
            self._vacuum_at = loop.time() + max(rest_s, VACUUM_REST_TIMES * spent_s)

    async def _confirm(self) -> None:
        """Confirm the tombstones whose names are gone from this file and from Redis."""
        shown = [each for lsn, each in self._unshown if self._shown(lsn)]
        if shown:
            await self._readers.sweep()  # the tables have the names until then
        for ids in _parts(shown):
            await self._change(ConfirmErasures(tuple(ids)))
            self.counts.confirmed += len(ids)
        done = set(shown)
        self._unshown = [each for each in self._unshown if each[1] not in done]

    async def _purge(self) -> bool:
        """Delete what the next step of a pass finds; returns whether there may be more.

        Names that are erased while a pass runs wait for the next one, together.
        """
        if self._pass is None:
            waiting = self._owed.ids - self._purged
            if not waiting:
                return False
            self._pass = Purge(self._queue.state.erased, waiting)
        purge = self._pass
        left = await self._readers.read(purge.step)
        self._rest_s = max(self._rest_s, left.looked / SCAN_CELLS_PER_S)
        for start in range(0, len(left.cells), DROP_CELLS):
            await self._drop(left.cells[start : start + DROP_CELLS])
        for chunk in left.chunks:
            await self._queue.submit(chunk)
        purge.is_whole = purge.is_whole and self._damaged.isdisjoint(left.cells)
        if purge.done:
            self._pass = None
            if not purge.is_whole:  # a later one finds the damaged cell again, when it is repaired
                return False
            self._purged |= purge.ids
            self._needs_vacuum = True
            lsn = self._queue.state.lsn
            self._unshown += [(lsn, each) for each in sorted(purge.ids - self._owed.confirmed)]
            await self._confirm()
        return True


def _watched(state: State) -> tuple[object, ...]:
    """The parts of a state whose changes wake the loop."""
    return state.marks, state.bans, state.erased, state.ring


def _parts(items: Sequence[Item]) -> list[Sequence[Item]]:
    return [items[start : start + BATCH_MAX] for start in range(0, len(items), BATCH_MAX)]
