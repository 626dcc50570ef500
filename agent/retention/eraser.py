"""Carries out erasures. Each stage follows this agent's log, so finished erasures cost nothing.

    purge      delete the cells of new tombstones; none is accepted once its tombstone is here
    confirm    once the deletion is durable and Redis has applied it
    forget     drop the names from tombstones that all agents have confirmed
    vacuum     rewrite the database once tombstones have lost their names, in its own loop
    attest     mark this agent's confirmation as purged, for tombstones without a name

Progress is stored as checkpoints in the database. A restart therefore repeats nothing that is
finished, while an old copy of the file has old checkpoints and is purged again.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping, Set
from functools import partial
from pathlib import Path

import structlog

from agent.boards.erasures import CONFIRMED, KEY_MEMBER, PURGED, Erasures, confirmation_cell
from agent.boards.windows.retention_marks import window_fields
from agent.crdt.cell import Key
from agent.crdt.slot import Kind
from agent.crdt.space import ERASED_SPACE
from agent.errors import StoreError
from agent.replica.checkpoints import Checkpoint, SetCheckpoints
from agent.replica.collection import ConfirmErasures, ForgetNames
from agent.replica.profiles import DeleteGuestProfiles
from agent.replica.state import State
from agent.retention.cutoff import Cutoff
from agent.retention.older_copies import older_copies
from agent.retention.purge import Purge, PurgeStep
from agent.retention.vacuum import Vacuum
from agent.store.async_store import AsyncStore
from agent.store.commit_queue import CommitQueue
from agent.store.lists.old_rows import remove_names
from agent.store.own_log import changes_in
from agent.store.profiles import has_profiles
from agent.store.snapshot import SqliteSnapshot

logger = structlog.get_logger()

BATCH_MAX = 200  # tombstones in one transaction
TURN_MAX = 10_000  # tombstones per stage and turn, so that a backlog does not delay expiry
READ_ROWS = 2_000  # of the log at once
DROP_CELLS = 100  # in one transaction, which delays a client's write by some 10 ms
NAMES_MAX = 100_000  # of one pass; for more, every cell is read instead
SCAN_CELLS_PER_S = 30_000.0  # searched for erased names: a fifth of a core


class Eraser:
    """The collector's work on erasures.

    Args:
        shown: whether the region's Redis includes this agent's log up to an lsn.
        drop: deletes cells, except those in `damaged`.
        cutoff: postpones the purge of new erasures while final standings need that.
        vacuum: the rewrite stage, whose loop the caller runs.
        needs_names: whether a window's old rows must keep their names until they are converted.

    Attributes:
        waits: why erasures cannot finish here. Every stage records what blocks it.
    """

    def __init__(
        self,
        queue: CommitQueue,
        async_store: AsyncStore,
        shown: Callable[[int], bool],
        drop: Callable[[Iterable[Key]], Awaitable[bool]],
        damaged: Set[Key],
        cutoff: Cutoff,
        vacuum: Vacuum,
        needs_names: Callable[[bytes], bool],
    ) -> None:
        self._queue, self._async_store, self._lists = queue, async_store, async_store.store.lists
        self._shown, self._drop, self._damaged = shown, drop, damaged
        # Positions in the log up to which each stage is finished.
        self._confirmed = Checkpoint.CONFIRMED.of(queue.state)
        self._attested = Checkpoint.ATTESTED.of(queue.state)
        self.vacuum, self.waits = vacuum, vacuum.waits
        self._searched = self._confirmed  # the last pass covered the tombstones up to this
        self._has_nameless = False  # whether the current pass covers a tombstone without a name
        self._known: Erasures | None = None  # as of `_searched`; None until the first pass ends
        self._without_cells = 0  # erasures as of the last pass that reached the lists
        self._pass: tuple[Purge, State | None] | None = None  # no state: up to a cutoff
        self._cutoff, self._needs_names = cutoff, needs_names
        self._before_cutoff: Erasures | None = None  # as of the last such pass
        self._unshown: list[tuple[int, int]] = []  # (lsn after a pass, lsn that it covered)
        self._copies: list[Path] = []
        self._held: dict[bytes, set[bytes]] = {}  # by window, the tombstones that wait for it
        self.confirmed = self.forgotten = 0

    @property
    def unconfirmed(self) -> Mapping[str, int]:
        """By agent, the number of erased names that it has yet to delete."""
        state = self._queue.state
        return state.erased.unconfirmed(state.ring.names())

    def has_cells(self) -> bool:
        """Whether erased names may still have cells here. Rows of final standings are not cells."""
        return self.unpurged() > 0 and len(self._queue.state.erased) > self._without_cells

    def unpurged(self) -> int:
        """How many erased names may still be in cells or final standings here."""
        return max(0, len(self._queue.state.erased) - len(self._known or ()))

    def purging(self) -> int:
        """How many erased names may still be in this file; at least 1 until the last vacuum."""
        erased = self._queue.state.erased
        is_ending = self.vacuum.is_needed or self._held or (erased.named and not self.unconfirmed)
        return max(self.unpurged(), int(bool(is_ending or (erased and erased is not self._known))))

    def abandon_pass(self) -> None:
        """Start the pass again: the cells that its last step found may still be here."""
        self._pass = self._before_cutoff = None

    async def purge(self) -> float | None:
        """Do one step of a pass; returns the rest before the next, or None if there is none.

        Names that are erased while a pass runs wait for the next one, together.
        """
        if self._pass is None:
            newest = self._queue.state
            if not newest.erased or newest.erased is self._known:
                self._known, self._searched = newest.erased, newest.lsn
                return None
            if (erased := self._cutoff.erasures()) is not None:
                return await self._plan_before_cutoff(erased)
            planned, newest, has_changes = await self._async_store.read(self._plan)
            if self._cutoff.erasures() is not None:  # the plan may include later erasures
                return 0.0
            if planned is None:
                self._end_pass(newest, has_changes=has_changes)
                await self.advance()
                return 0.0
            self._pass = planned, newest
        purge, state = self._pass
        try:
            left = await self._async_store.read(purge.step)
        except StoreError as error:  # a list of final standings cannot be rewritten
            self.waits.note("purge", f"the purge failed ({error})", "check the disk")
            raise
        for start in range(0, len(left.cells), DROP_CELLS):
            await self._drop(left.cells[start : start + DROP_CELLS])
        if left.guests:
            await self._queue.submit(DeleteGuestProfiles(left.guests))
        if left.chunk is not None:
            await self._remove_from_old_rows(left, purge.erased)
        if not self._damaged.isdisjoint(left.cells):
            purge.is_whole = False
            self.waits.note("corrupt", "a cell is corrupt", "run 'tallyring audit --repair'")
        if purge.cells.done and purge.is_whole and state is not None:
            self._without_cells = len(state.erased)
        if purge.done:
            self._pass = None
            if not purge.is_whole:  # a later one finds the rest again
                return None
            if state is not None:
                await self._queue.submit(SetCheckpoints({Checkpoint.GUESTS_PURGED: 1}))
                self._end_pass(state, has_changes=True)
                await self.advance()
        return left.looked / SCAN_CELLS_PER_S

    async def _remove_from_old_rows(self, step: PurgeStep, erased: Erasures) -> None:
        assert step.chunk is not None
        if self._needs_names(space := step.chunk.space):
            if space not in self._held:
                logger.warning("erasure_waits_for_final", **window_fields(space))
            self._held.setdefault(space, set()).update(step.ids)
        else:
            remove = partial(remove_names, chunk=step.chunk, erased=erased.closed)
            await asyncio.to_thread(self._async_store.store.change_derived, remove)

    def _resume_held(self) -> None:
        """Repeat every stage from its checkpoint, once no old rows need their names any more."""
        if (space := next(filter(self._needs_names, self._held), None)) is not None:
            where = "{window} of board {board}".format_map(window_fields(space))
            cause = f"the final standings of {where} have not been converted yet"
            self.waits.note("conversion", cause, "upgrade and start every agent and shard")
        elif self._held:
            self.waits.clear("conversion")
            state, self._held, self._known, self._unshown = self._queue.state, {}, None, []
            self._searched = self._confirmed = Checkpoint.CONFIRMED.of(state)
            self._attested = Checkpoint.ATTESTED.of(state)
            self.vacuum.restart(self._attested)
            self.abandon_pass()

    async def _plan_before_cutoff(self, erased: Erasures) -> float | None:
        """Purge exactly these erasures, as the peers do. A later pass confirms them."""
        known = self._before_cutoff or self._known or Erasures()
        if erased is known:
            return None
        names = await asyncio.to_thread(
            lambda: [
                each.name for each in erased.unfinished() if each.name and not known.has(each.id)
            ]
        )
        self._before_cutoff, self._pass = (
            erased,
            (Purge(erased, names, self._lists), None) if names else None,
        )
        return 0.0 if names else None

    def _plan(self, snapshot: SqliteSnapshot) -> tuple[Purge | None, State, bool]:
        """The pass that a snapshot needs, its state, and whether any tombstone has changed."""
        state, known, lsn = snapshot.state, self._known, self._searched
        names: list[bytes] = []
        has_changes = has_key = has_nameless = False
        self._has_nameless = True  # assumed for a pass that reads every cell
        while lsn < state.lsn:
            lsn, rows = changes_in(snapshot, (ERASED_SPACE,), lsn, state.lsn, READ_ROWS)
            for row in rows:
                has_key = has_key or row.member == KEY_MEMBER
                if row.slot[0] != Kind.ERASURE:
                    continue
                has_changes, has_nameless = True, has_nameless or row.major > 1
                if known is None or not known.has(row.member):
                    if row.major != 1 or len(names) >= NAMES_MAX:
                        return Purge(state.erased, None, self._lists), state, True
                    names.append(row.body)
        if has_key and len(names) < len(state.erased):  # older tombstones may match only now
            return Purge(state.erased, None, self._lists), state, True
        # Erasures that 0.10.0 has purged may have left display names under guests.
        repeats = (
            self._confirmed > 0
            and not Checkpoint.GUESTS_PURGED.of(state)
            and has_profiles(snapshot)
        )
        self._has_nameless = has_nameless or repeats
        is_needed = names or repeats
        return Purge(state.erased, names, self._lists) if is_needed else None, state, has_changes

    def _end_pass(self, state: State, *, has_changes: bool) -> None:
        self._known, self._searched, self._before_cutoff = state.erased, state.lsn, None
        self.waits.clear("corrupt")
        self.waits.clear("purge")
        if has_changes:
            if self._has_nameless:
                self.vacuum.needed = state.lsn
            self._unshown.append((self._queue.state.lsn, state.lsn))

    async def advance(self) -> None:
        """Do what is due in the stages after the purge."""
        self._resume_held()
        await self._confirm()
        await self._forget()
        erased = self._queue.state.erased
        self.vacuum.wake(has_more=erased is not self._known or erased.named > 0)
        await self._attest()

    async def _confirm(self) -> None:
        upto = max((purged for lsn, purged in self._unshown if self._shown(lsn)), default=0)
        if upto <= self._confirmed:
            if self._unshown:
                remedy = "check Redis, or wait until its ranks are rebuilt"
                self.waits.note("redis", "Redis has not applied them", remedy)
            return
        self.waits.clear("redis")
        if not await self.vacuum.is_large():  # there, a flush per erasure would cost too much
            await self.vacuum.unless_running(self._async_store.sweep)
        self._confirmed = await self._acknowledge(Checkpoint.CONFIRMED, self._confirmed, upto)
        self._unshown = [each for each in self._unshown if each[1] > self._confirmed]

    async def _forget(self) -> None:
        state = self._queue.state
        if not state.caught_up or not state.erased.named:
            return
        ripe = await asyncio.to_thread(state.erased.ripe, state.ring.names(), TURN_MAX)
        for start in range(0, len(ripe), BATCH_MAX):
            await self._queue.submit(ForgetNames(ripe[start : start + BATCH_MAX]))
        self.forgotten += len(ripe)

    async def _attest(self) -> None:
        upto = min(self.vacuum.finished, self._confirmed)
        if upto <= self._attested:
            return
        copies = await asyncio.to_thread(older_copies, self._async_store.store.path)
        if copies and copies != self._copies:
            logger.warning("purge_waits_for_copies", files=[*map(str, copies)])
        self._copies = copies
        if copies:
            more = f" and {len(copies) - 1} more" if len(copies) > 1 else ""
            self.waits.note(
                "copies",
                f"older copies of the database remain ({copies[0]}{more})",
                "after a split, run 'tallyring ring split --config FILE --clean'; delete those that"
                " a restore left; import and then delete those in removed/; snapshots expire"
                " automatically",
            )
        else:
            self.waits.clear("copies")
            self._attested = await self._acknowledge(Checkpoint.ATTESTED, self._attested, upto)

    async def _acknowledge(self, stage: Checkpoint, after: int, upto: int) -> int:
        """Confirm or attest the next tombstones in a range of the log; returns the lsn reached."""
        purged, count = stage == Checkpoint.ATTESTED, 0
        while after < upto and count < TURN_MAX:
            read = partial(_unacknowledged, after=after, upto=upto, purged=purged)
            after, ids = await self._async_store.read(read)
            ids = tuple(id_ for id_ in ids if all(id_ not in held for held in self._held.values()))
            for start in range(0, len(ids), BATCH_MAX):
                await self._queue.submit(ConfirmErasures(ids[start : start + BATCH_MAX], purged))
            count += len(ids)
            self.confirmed += 0 if purged else len(ids)
        if not self._held:
            await self._queue.submit(SetCheckpoints({stage: after}))
        return after


def _unacknowledged(
    snapshot: SqliteSnapshot, after: int, upto: int, *, purged: bool
) -> tuple[int, tuple[bytes, ...]]:
    """The next tombstones in a range of the log that this agent has yet to confirm, or to attest.

    Returns the lsn up to which the log was read, and their ids.
    """
    lsn, rows = changes_in(snapshot, (ERASED_SPACE,), after, upto, READ_ROWS)
    keys = [
        confirmation_cell(row.member, snapshot.state.agent)
        for row in rows
        if row.slot[0] == Kind.ERASURE and (row.major > 1 or not purged)
    ]
    stored, major = snapshot.values_of(keys), PURGED if purged else CONFIRMED
    return lsn, tuple(key[1] for key in keys if key not in stored or stored[key][0] < major)
