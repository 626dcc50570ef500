"""Compares this shard's live standings with the current lists, where they may have changed."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial

from agent.boards.bans import ban_in
from agent.boards.catalog import BoardWindow
from agent.boards.windows.retention_marks import series_window_of
from agent.crdt import flag
from agent.crdt.space import board_name
from agent.errors import Refused, Unavailable
from agent.finals.removed import scope_of
from agent.finals.scans import Scans, portable
from agent.finals.shard_calls import SHARD_CHUNK, LateCount
from agent.finals.standings import NOTHING_LATE, LateList, differences, entry_writers
from agent.finals.steps import gets_final
from agent.finals.supply import Supply
from agent.region.shard_client import Shards
from agent.replica.final_marks import MarkUnchanged
from agent.replica.state import State
from agent.retention.changed_boards import ChangedBoards
from agent.scheduling.agenda import Agenda
from agent.scheduling.background_loop import BackgroundLoop
from agent.scheduling.job import Job
from agent.shards import shard_of
from agent.store.async_store import AsyncStore
from agent.store.commit_queue import CommitQueue
from agent.store.committer import Commit
from agent.store.lists.list_file import Paced, StoredList, chunk_count, rows_in
from agent.store.lists.marks import possibly_late
from agent.store.snapshot import SqliteSnapshot
from agent.workers.channel import Callback

EVERY_S = 1.0  # at most


class LateChanges:
    """Keeps, for each current list, the members of this shard that differ from it.

    A window is compared when its list or its cells change, or the ban of one of its members does.

    Attributes:
        counts: a summary of each window with differences.
    """

    def __init__(
        self,
        queue: CommitQueue,
        async_store: AsyncStore,
        scans: Scans,
        shards: Shards,
        supply: Supply,
        changes: ChangedBoards,
    ) -> None:
        self._async_store, self._changes = async_store, changes
        self._queue, self._scans, self._shards, self._supply = queue, scans, shards, supply
        self._lists: dict[bytes, StoredList] = {}
        self._by_board: dict[str, set[StoredList]] = {}
        self._late: dict[bytes, LateList] = {}  # only windows with differences
        self._state = self._moderated_state = queue.state
        self._lifted, self._banned = Agenda[bytes](), Agenda[bytes]()  # members
        self._windows, self._due_s = Agenda[bytes](), 0.0
        self.loop = BackgroundLoop("comparing_finals", self._turn, retry_s=EVERY_S)
        self._windows.on_wake = self.loop.wake
        self.counts: dict[bytes, LateCount] = {}
        self.scans = 0

    def committed(self, commit: Commit) -> None:
        """Schedule the comparisons that a commit may need. Call after each commit."""
        state, before, self._state = commit.state, self._state, commit.state
        changed = commit.emptied.union(*(outcome.late for outcome in commit.outcomes))
        self._windows.wake(self._lists if commit.repaired else self._lists.keys() & changed)
        if state.bans is not before.bans or state.erased is not before.erased:
            for row in (row for outcome in commit.outcomes for row in outcome.rows if ban_in(row)):
                (self._banned if flag.is_on(row.value) else self._lifted).wake([row.member])
            self.loop.wake()
        if state.ring is not before.ring:
            for space, late in [*self._late.items()]:
                self._note(space, late)

    def expect(self, board: str, lists: Sequence[StoredList]) -> None:
        """Set a board's current lists, of the windows that have not expired."""
        before, window_of = self._by_board.pop(board, set()), self._state.catalog.window_of
        # In another shard, a list can arrive before its board's definition.
        if current := {each for each in lists if each in before or window_of(each.space)}:
            self._by_board[board] = current
        for stored in before - current:
            self._note(stored.space, NOTHING_LATE)
            del self._lists[stored.space]
        for stored in current - before:
            self._lists[stored.space] = stored
            self._windows.wake([stored.space])

    def of(self, stored: StoredList) -> LateList:
        """The differences from a list, as of the last comparison."""
        is_current = self._lists.get(stored.space) == stored
        return self._late.get(stored.space, NOTHING_LATE) if is_current else NOTHING_LATE

    def _note(self, space: bytes, late: LateList) -> None:
        self._late.pop(space, None)
        before = self.counts.pop(space, None)
        if late.members:
            agents = self._state.ring.active()
            writers = [agent.name for agent in agents if not late.writers.isdisjoint(agent.incs)]
            self._late[space] = late
            self.counts[space] = LateCount(self._lists[space].hash, late.members, writers)
        if self.counts.get(space) != before:
            self._changes.add([board_name(space)])

    async def _turn(self) -> float | None:
        if (wait_s := self._due_s - time.monotonic()) > 0:
            return wait_s
        self._due_s = time.monotonic() + EVERY_S
        await self._follow_moderation()
        with self._windows.taking() as spaces:
            lists = [self._lists[space] for space in spaces if space in self._lists]
            read = partial(possibly_late, lists=lists)
            for stored in await self._async_store.read(read) if lists else ():
                try:
                    await self._compare(stored)
                except Unavailable:  # shard 0 is unreachable, or is repairing the list
                    self._windows.wake([stored.space])
        return None

    async def _follow_moderation(self) -> None:
        """Wake the windows in which a member may have returned, or a late member is now hidden."""
        state, before = self._state, self._moderated_state
        if state.bans is before.bans and state.erased is before.erased:
            return
        with self._lifted.taking() as lifted, self._banned.taking() as banned:
            returned, hidden = await self._async_store.read(
                partial(_moderated, state, dict(self._late), lifted, banned)
            )
            if returned:
                await self._async_store.flush()  # for `possibly_late`
        self._windows.wake(returned | hidden)
        self._moderated_state = state

    async def _compare(self, stored: StoredList) -> None:
        state = self._queue.state
        board_window = state.catalog.window_of(stored.space)
        if board_window is None or state.marks.collects(stored.space):
            return
        scan = partial(_differences, stored, board_window, portable(state), self._shards.count)
        rows = max(stored.members, await self._scans.size_of(board_window))
        with Job() as job:
            chunk = Callback(job, partial(self._chunk_of, stored))
            late = await self._scans.run(stored.space, rows, partial(scan, chunk), job)
        self.scans += 1
        if self._lists.get(stored.space) == stored and not self._state.marks.collects(stored.space):
            self._note(stored.space, late)
            if not late.members:
                with suppress(Refused):  # it only saves a comparison after a restart
                    await self._queue.submit(MarkUnchanged(*stored, late.lsn, state.bans))

    async def _chunk_of(self, stored: StoredList, number: int) -> bytes:
        if self._shards.own:
            return await SHARD_CHUNK.ask(self._shards, 0, (stored, number))
        return await self._supply.stored_chunk(stored, number)


def _moderated(
    state: State,
    differing: Mapping[bytes, LateList],
    lifted: Sequence[bytes],
    banned: Sequence[bytes],
    snapshot: SqliteSnapshot,
) -> tuple[set[bytes], set[bytes]]:
    """The closed windows that have a lifted member, and those that may lose a late member."""
    returned, hidden = set(), set()
    for space in {space for space, _ in snapshot.locate(lifted)}:
        place = series_window_of(space)
        if place and state.marks.closed_by_any(*place) and gets_final(space, state):
            returned.add(space)
    for space, late in differing.items():
        scope, is_erased = scope_of(space), state.erased.in_space(space).closed
        names = [each.member for each in late.shown]
        if late.members > len(names):
            names += [member for _, member in snapshot.locate(banned, space)]
        if any(state.bans.hides(name, scope) or is_erased(name) for name in names):
            hidden.add(space)
    return returned, hidden


def _differences(
    stored: StoredList,
    board_window: BoardWindow,
    state: State,
    shards: int,
    chunk: Callable[[int], bytes],
    snapshot: SqliteSnapshot,
    rest: Paced,
) -> LateList:
    header, rows = rows_in(map(chunk, range(chunk_count(stored.members))))
    own = state.shard or 0
    mine = (row for row in rows if row.member is not None and shard_of(row.member, shards) == own)
    writers_of = partial(entry_writers, snapshot, stored.space)
    groupings = () if header.rewards is None else header.rewards.groups
    return differences(snapshot, board_window, state, mine, rest, writers_of, groupings)
