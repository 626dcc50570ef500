"""Garbage collection: closes windows, deletes their cells and erased names, lifts expired bans.

due.py decides what expires, expiry.py which boards to check, and eraser.py has the stages of an
erasure. The loop is woken by a timer, and by changes of boards, bans, erasures or the ring. It
submits operations to the commit queue like a client. If one is refused (a full disk, a busy
writer), a later turn tries again. An agent that was removed from the ring does nothing.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial

import structlog

from agent.boards.due_marks import DueMark
from agent.boards.windows.retention_marks import window_fields
from agent.crdt.cell import Key
from agent.crdt.space import BANS_SPACE
from agent.errors import Conflict, TallyringError, TooLarge
from agent.replica.collection import DeleteCells
from agent.replica.operation import Operation
from agent.replica.state import State, Watch
from agent.retention.changed_boards import ChangedBoards
from agent.retention.cutoff import Cutoff
from agent.retention.due import SharedExpiry, is_whole, lift_operations, mark_operations, removal
from agent.retention.eraser import Eraser
from agent.retention.expiry import Expiry
from agent.retention.heard_time import HeardTime
from agent.retention.rewrite_schedule import Schedule
from agent.retention.vacuum import Vacuum
from agent.scheduling.agenda import Rotation
from agent.scheduling.background_loop import BackgroundLoop
from agent.scheduling.pace import Pace, ScanTimer, rest_after
from agent.store.async_store import AsyncStore
from agent.store.commit_queue import CommitQueue
from agent.store.committer import Commit
from agent.store.reads import Snapshot

logger = structlog.get_logger()

REST_MIN_S = 0.02  # between two chunks
BOARDS_AT_ONCE = 100
GATHER_MAX_S = 0.5
PASS_S = 3.0  # between two boards of the pass over all boards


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
            (agent/scheduling/ring_clock.py).
        interval_s: the time between two turns without a wake-up.
        shown: whether the region's Redis includes this agent's log up to an lsn; an erasure is
            confirmed only then.
        missing_bytes: how much more disk space temporary files of a given size need.
        wall_ms: the clock by which agents report how far they have replicated.
        cutoff, needs_names: see `Eraser`.
        schedule: when a large database is rewritten.
        shared_expiry: see `Expiry`. Its result for every board depends on `is_converted`.
        awaits_first_log: while true, no season is closed: its end may have moved during a downtime.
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
        changes: ChangedBoards,
        shared_expiry: Callable[[str], SharedExpiry | None],
        is_converted: Callable[[], bool] = lambda: True,
        awaited_seeds: Callable[[], Sequence[str]] = tuple,
        awaits_first_log: Callable[[], bool] = lambda: False,
        replacing_bans: Callable[[set[bytes], Snapshot], Sequence[Operation]] = lambda *_: (),
    ) -> None:
        self._queue = queue
        self._async_store = async_store
        self._confirmed_ms = confirmed_ms
        self._heard, self._wall_ms = HeardTime(), wall_ms
        self._is_converted, self._awaited_seeds = is_converted, awaited_seeds
        self._replacing_bans, self._awaits_first_log = replacing_bans, awaits_first_log
        self._loop = BackgroundLoop("garbage_collection", self._turn, retry_s=interval_s)
        self._inputs = Watch(queue.state, lambda its: (its.bans, its.erased, its.ring))
        self._looks = ScanTimer(interval_s)
        self._changes, self._expiry = changes, Expiry(changes, shared_expiry, async_store.read_each)
        self._expiry.agenda.on_wake, self._is_looking = self._loop.wake, False
        self._pass = Rotation[str](lambda: changes.log.counters)
        self._pass_timer, self._gather_until_s = ScanTimer(PASS_S), 0.0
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
        self._expiry.committed(commit)
        if self._inputs.has_changed(commit.state):
            self._looks.is_requested = True
            self._loop.wake()

    def status(self) -> CollectorStatus:
        """What is left to do, as of the last turn."""
        return CollectorStatus(
            len(self._expiry.collecting),
            self._expiry.held,
            self.eraser.purging(),
            self.eraser.unconfirmed,
            self._loop.error or self.eraser.vacuum.error,
        )

    def heard_ms(self, state: State, now_ms: int) -> int:
        """The time on the boards' clock up to which a state has all agents' writes."""
        return self._heard.at(state, self._wall_ms(), now_ms)

    def dropping(self) -> bool:
        """Whether cells of collected spaces or of erased names may still be here."""
        is_unknown = self._is_looking or self._expiry.agenda
        return bool(is_unknown or self._expiry.collecting) or self.eraser.has_cells()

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
        if is_tick := not self._looks.due_in_s():
            await self._lift_bans(state)
            await self.eraser.advance()
        await self._set_marks(self._queue.state, is_tick=is_tick)
        collected = await self.eraser.vacuum.unless_running(self._collect)  # it needs the tables
        purge_rest_s = await self.eraser.purge()
        self._rest_s = max(self._rest_s, purge_rest_s or 0.0)
        self.counts.confirmed = self.eraser.confirmed
        self.counts.forgotten = self.eraser.forgotten
        return bool(collected or self._expiry.agenda) or purge_rest_s is not None

    async def _lift_bans(self, state: State) -> None:
        """Lift the expired bans, and forget the corrupt cells that have been repaired."""
        with self._looks.scanning():
            operations = lift_operations(state, self._confirmed_ms())
            if damaged := [*self._damaged]:
                self._damaged -= await self._async_store.read(
                    lambda snapshot: {key for key in damaged if is_whole(snapshot, key)}
                )
        for operation in operations:
            if (await self._queue.submit(operation)).changed:
                self.counts.lifted += len(operation.bans)
                logger.debug("expired_bans_lifted", bans=len(operation.bans))

    async def _set_marks(self, state: State, *, is_tick: bool = True) -> None:
        """Set the due marks of the next boards on the agenda, and find their collected spaces."""
        expiry, now_ms, heard_ms = self._expiry, self._confirmed_ms(), 0
        if not self._queue.is_revising:
            heard_ms = self.heard_ms(state, now_ms or 0)
        expiry.note_conditions(awaits_seeds := bool(self._awaited_seeds()), self._is_converted())
        if is_tick:
            expiry.tick(now_ms, heard_ms)
        look = partial(
            expiry.look, state=state, now_ms=now_ms, heard_ms=heard_ms, awaits_seeds=awaits_seeds
        )
        if not expiry.agenda:
            if is_tick and not self._pass_timer.due_in_s():
                await self._continue_pass(look)
            return
        if (began_s := time.monotonic()) < self._gather_until_s:
            return
        self._is_looking, defers_seasons = True, self._awaits_first_log()
        with expiry.agenda.taking(BOARDS_AT_ONCE) as boards:
            marks = await look(boards)
        self._is_looking = False
        if defers_seasons:  # the next tick looks again
            marks = [mark for mark in marks if not mark.window.name.startswith("season:")]
        if len(boards) < BOARDS_AT_ONCE:  # let the next changes of a board share one look
            self._gather_until_s = began_s + rest_after(time.monotonic() - began_s, GATHER_MAX_S)
        for operation in mark_operations(marks):
            await self._queue.submit(operation)
            self.counts.marks += len(operation.marks)
            for mark in operation.marks:
                place = window_fields(mark.series) | {"window": mark.window.id}
                logger.debug("retention_mark_set", **place, kind=mark.kind.name.lower())

    async def _continue_pass(self, look: Callable[[list[str]], Awaitable[list[DueMark]]]) -> None:
        """Wake all loops for one unchanged board, so that a missed wake-up only delays work."""
        boards, known = self._pass.next(1), len(self._expiry.collecting)
        before = self._queue.state.lsn, self._queue.cells
        with self._pass_timer.scanning():
            has_work = await look(boards) or len(self._expiry.collecting) > known
        view = self._async_store.store.current_view()
        if has_work and (view.state.lsn, view.cells) == before and not self._expiry.agenda:
            logger.warning("wake_up_missed", board=boards[0])
        self._changes.add(boards)

    async def _collect(self) -> bool:
        """Drop the next collected spaces; returns whether there are more."""
        if not (collected := [*self._expiry.collecting]):
            return False
        deletions, drop = await self._async_store.read(partial(removal, collected=collected))
        for deletion in deletions:
            await self._drop(deletion.keys)
        spaces = drop.spaces
        if not self._async_store.store.view.spaces().isdisjoint(spaces):
            await self._async_store.flush()  # otherwise the writer thread would wait for this
        sizes = await self._async_store.read(lambda snapshot: [*map(snapshot.stored_cells, spaces)])
        self.counts.dropped += (await self._queue.submit(drop)).changed
        for space, cells in zip(spaces, sizes, strict=True):
            logger.debug("cells_deleted", cells=cells, **window_fields(space))
        self._expiry.dropped(spaces)
        return bool(self._expiry.collecting)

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
