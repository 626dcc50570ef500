"""Carries out erasures. Each stage follows this agent's log, so finished erasures cost nothing.

    purge      delete the cells of new tombstones; none is accepted once its tombstone is here
    confirm    once the names have left the tables and Redis
    forget     drop the names from tombstones that all agents have confirmed
    vacuum     overwrite what was deleted, at a bounded share of the time
    attest     mark this agent's confirmation as purged, for tombstones without a name

Progress is stored as cursors in the database. A restart therefore repeats nothing that is finished,
while an old copy of the file has old cursors and is purged again.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping, Set
from functools import partial

import structlog

from agent.boards.erasures import KEY_MEMBER, Erasures, Owed
from agent.crdt.cell import Key, Row
from agent.crdt.slot import Kind
from agent.crdt.space import ERASED_SPACE
from agent.errors import StoreError
from agent.replica.collection import ConfirmErasures, ForgetNames, MoveCursor
from agent.replica.state import State
from agent.retention.purge import Purge
from agent.store.commit_queue import CommitQueue
from agent.store.own_log import changes_in
from agent.store.readers import Readers
from agent.store.snapshot import SqliteSnapshot

logger = structlog.get_logger()

CONFIRMED_CURSOR, ATTESTED_CURSOR = -1, -2  # in `State.cursors`; real log IDs are positive
BATCH_MAX = 200  # tombstones in one transaction
DROP_CELLS = 100  # in one transaction, which delays a client's write by some 10 ms
NAMES_MAX = 100_000  # of one pass; for more, every cell is read instead
VACUUM_REST_TIMES = 10  # the pause after a vacuum, as a multiple of the time that it took
VACUUM_RETRY_S = 60.0  # at least, after one that failed
SCAN_CELLS_PER_S = 30_000.0  # searched for erased names: a fifth of a core


class Eraser:
    """The collector's work on erasures.

    Args:
        shown: whether the region's Redis includes this agent's log up to an lsn.
        drop: deletes cells, except those in `damaged`.
    """

    def __init__(
        self,
        queue: CommitQueue,
        readers: Readers,
        shown: Callable[[int], bool],
        drop: Callable[[Iterable[Key]], Awaitable[bool]],
        damaged: Set[Key],
    ) -> None:
        self._queue, self._readers = queue, readers
        self._shown, self._drop, self._damaged = shown, drop, damaged
        # Positions in the log up to which each stage is finished.
        self._purged = self._confirmed = _cursor(queue.state, CONFIRMED_CURSOR)
        self._vacuumed = self._attested = _cursor(queue.state, ATTESTED_CURSOR)
        self._searched = self._purged  # no tombstone lies between `_purged` and this
        self._known: Erasures | None = None  # as of `_searched`; None until the first pass ends
        self._pass: tuple[Purge, State] | None = None
        self._unshown: list[tuple[int, int]] = []  # (lsn after a pass, `_purged` after it)
        self._owed, self._owed_of = Owed(), (queue.state.erased.copy(), queue.state.ring)
        self._vacuum_at = 0.0
        self.vacuum_error = ""
        self.confirmed = self.forgotten = 0

    @property
    def unconfirmed(self) -> Mapping[str, int]:
        """By agent, the number of erased names that it has yet to delete."""
        return self._owed.unconfirmed

    def unpurged(self) -> int:
        """How many erased names may still have cells here."""
        return max(0, len(self._queue.state.erased) - len(self._known or ()))

    def purging(self) -> int:
        """How many erased names may still be in this file; at least 1 until the last vacuum."""
        erased = self._queue.state.erased
        is_ending = self._vacuumed < self._purged or (erased.named and not self.unconfirmed)
        return max(self.unpurged(), int(bool(is_ending or (erased and erased is not self._known))))

    def abandon_pass(self) -> None:
        """Start the pass again: the cells that its last step found may still be here."""
        self._pass = None

    async def purge(self) -> float | None:
        """Do one step of a pass; returns the rest before the next, or None if there is none.

        Names that are erased while a pass runs wait for the next one, together.
        """
        if self._pass is None:
            state = self._queue.state
            if not state.erased or state.erased is self._known:
                self._known, self._searched = state.erased, state.lsn
                return None
            purge, state, has_changes = await self._readers.read(self._plan)
            if purge is None:
                self._end_pass(state, has_changes=has_changes)
                await self.advance()
                return 0.0
            self._pass = purge, state
        purge, state = self._pass
        left = await self._readers.read(purge.step)
        for start in range(0, len(left.cells), DROP_CELLS):
            await self._drop(left.cells[start : start + DROP_CELLS])
        for chunk in left.chunks:
            await self._queue.submit(chunk)
        purge.is_whole = purge.is_whole and self._damaged.isdisjoint(left.cells)
        if purge.done:
            self._pass = None
            if not purge.is_whole:  # a later one finds the damaged cell again, when it is repaired
                return None
            self._end_pass(state, has_changes=True)
            await self.advance()
        return left.looked / SCAN_CELLS_PER_S

    def _plan(self, snapshot: SqliteSnapshot) -> tuple[Purge | None, State, bool]:
        """The pass that a snapshot needs, its state, and whether any tombstone has changed."""
        state, known, lsn = snapshot.state, self._known, self._searched
        names: list[bytes] = []
        has_changes = has_key = False
        while lsn < state.lsn:
            lsn, rows = changes_in(snapshot, (ERASED_SPACE,), lsn, state.lsn, 2_000)
            for row in rows:
                has_key = has_key or row.member == KEY_MEMBER
                if row.slot[0] != Kind.ERASURE:
                    continue
                has_changes = True
                if known is None or not known.has(row.member):
                    if row.major != 1 or len(names) >= NAMES_MAX:
                        return Purge(state.erased, None), state, True
                    names.append(row.body)
        if has_key and len(names) < len(state.erased):  # older tombstones may match only now
            return Purge(state.erased, None), state, True
        return Purge(state.erased, names) if names else None, state, has_changes

    def _end_pass(self, state: State, *, has_changes: bool) -> None:
        self._known, self._searched = state.erased, state.lsn
        if has_changes:
            self._purged = state.lsn
            self._unshown.append((self._queue.state.lsn, state.lsn))

    async def advance(self) -> None:
        """Do what is due in the stages after the purge."""
        await self._confirm()
        await self._forget()
        await self._vacuum()
        upto = min(self._vacuumed, self._confirmed)
        if self._attested < upto and not await asyncio.to_thread(self._has_snapshot):
            async for rows in self._tombstones(self._attested, upto):
                if ids := tuple(row.member for row in rows if row.major > 1):
                    await self._queue.submit(ConfirmErasures(ids, purged=True))
            await self._queue.submit(MoveCursor(ATTESTED_CURSOR, upto))
            self._attested = upto

    def _has_snapshot(self) -> bool:
        """Whether a copy of the database is kept for a joining agent; it may hold the names."""
        return any(self._readers.store.path.parent.glob("*/snapshot-*"))

    async def _confirm(self) -> None:
        upto = max((purged for lsn, purged in self._unshown if self._shown(lsn)), default=0)
        if upto <= self._confirmed:
            return
        await self._readers.sweep()  # the tables have the names until then
        async for rows in self._tombstones(self._confirmed, upto):
            ids = tuple(row.member for row in rows)
            if (await self._queue.submit(ConfirmErasures(ids))).changed:
                self.confirmed += len(ids)
        await self._queue.submit(MoveCursor(CONFIRMED_CURSOR, upto))
        self._confirmed = upto
        self._unshown = [each for each in self._unshown if each[1] > upto]

    async def _forget(self) -> None:
        state = self._queue.state
        if self._owed_of[0] is not state.erased or self._owed_of[1] is not state.ring:
            self._owed = await asyncio.to_thread(state.erased.owed, state.ring.names(), state.agent)
            self._owed_of = state.erased, state.ring
        if state.caught_up:
            ripe = self._owed.ripe
            for start in range(0, len(ripe), BATCH_MAX):
                await self._queue.submit(ForgetNames(ripe[start : start + BATCH_MAX]))
            self.forgotten += len(ripe)
            self._owed = self._owed._replace(ripe=())

    async def _vacuum(self) -> None:
        loop = asyncio.get_running_loop()
        if self._vacuumed >= self._purged or loop.time() < self._vacuum_at:
            return
        began, rest_s, upto = loop.time(), 0.0, self._purged
        try:
            if await self._readers.vacuum():
                self._vacuumed = upto
            self.vacuum_error = ""
        except StoreError as error:  # no room for it, or writes could not wait
            self.vacuum_error, rest_s = str(error), VACUUM_RETRY_S
            logger.warning("vacuum_failed", error=str(error))
        self._vacuum_at = loop.time() + max(rest_s, VACUUM_REST_TIMES * (loop.time() - began))

    async def _tombstones(self, after: int, upto: int) -> AsyncIterator[list[Row]]:
        """The tombstones that were last changed in a range of the log, in batches."""
        while after < upto:
            after, rows = await self._readers.read(
                partial(changes_in, spaces=(ERASED_SPACE,), after=after, upto=upto, limit=BATCH_MAX)
            )
            if tombstones := [row for row in rows if row.slot[0] == Kind.ERASURE]:
                yield tombstones


def _cursor(state: State, cursor: int) -> int:
    """A stored position; 0 if the file was copied from another agent."""
    reading = state.cursors.get(cursor)
    return reading.lsn if reading is not None and reading.agent == state.agent else 0
