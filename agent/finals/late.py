"""Compares this shard's live standings with the current lists, where they may have changed."""

from __future__ import annotations

import time
from collections.abc import Iterable
from functools import partial
from typing import NamedTuple

from agent.background_loop import BackgroundLoop
from agent.boards.catalog import BoardWindow
from agent.errors import Unavailable
from agent.finals.scans import Scans, portable
from agent.finals.shard_calls import SHARD_CHUNK, LateCount
from agent.finals.standings import NOTHING_LATE, LateList, differences, entry_writers
from agent.finals.supply import Supply
from agent.finals.worker import Work
from agent.region.shard_client import Shards
from agent.replica.final_marks import MarkUnchanged, changed_since
from agent.replica.state import State, Watch
from agent.shards import shard_of
from agent.store.async_store import AsyncStore
from agent.store.commit_queue import CommitQueue
from agent.store.committer import Commit
from agent.store.lists.list_file import StoredList, chunk_count, rows_in
from agent.store.lists.marks import possibly_late
from agent.store.snapshot import SqliteSnapshot

EVERY_S = 1.0  # at most


class _Compared(NamedTuple):
    """A comparison, and the moderation that it depends on: `hidden_sum` and the erasures."""

    stored: StoredList
    moderation: tuple[int, int]
    late: LateList


class LateChanges:
    """Keeps, for each current list, the members of this shard that differ from it."""

    def __init__(
        self,
        queue: CommitQueue,
        async_store: AsyncStore,
        scans: Scans,
        shards: Shards,
        supply: Supply,
    ) -> None:
        self._async_store = async_store
        self._queue, self._scans, self._shards, self._supply = queue, scans, shards, supply
        self._lists: set[StoredList] = set()
        self._compared: dict[bytes, _Compared] = {}
        self._moderation = Watch(queue.state, lambda its: (its.bans, its.erased, its.catalog))
        self._flushed_bans: object = None
        self._due_s = 0.0
        self.loop = BackgroundLoop("comparing_finals", self._turn, retry_s=EVERY_S)
        self.scans = 0

    def committed(self, commit: Commit) -> None:
        """Schedule a comparison if the commit may need one. Call after each commit."""
        is_moderated = self._moderation.has_changed(commit.state)
        if commit.repaired:
            self._compared.clear()
        if self._lists and (
            is_moderated or commit.repaired or any(o.late for o in commit.outcomes)
        ):
            self.loop.wake()

    def expect(self, lists: Iterable[StoredList]) -> None:
        """Set the current lists of the windows that have not expired."""
        if (current := {*lists}) != self._lists:
            self._lists = current
            self._compared = {
                s: each for s, each in self._compared.items() if each.stored in current
            }
            self.loop.wake()

    def of(self, stored: StoredList) -> LateList:
        """The differences from a list, as of the last comparison."""
        compared = self._compared.get(stored.space)
        return compared.late if compared is not None and compared.stored == stored else NOTHING_LATE

    def counts(self) -> dict[bytes, LateCount]:
        """A summary of each window with differences."""
        agents = self._queue.state.ring.active()
        return {
            space: LateCount(
                stored.hash,
                late.members,
                [agent.name for agent in agents if not late.writers.isdisjoint(agent.incs)],
            )
            for space, (stored, _, late) in self._compared.items()
            if late.members
        }

    async def _turn(self) -> float | None:
        if not self._lists:
            return None
        if (wait_s := self._due_s - time.monotonic()) > 0:
            return wait_s
        self._due_s = time.monotonic() + EVERY_S
        state, retry_s = self._queue.state, None
        if state.bans is not self._flushed_bans:
            await self._async_store.flush()
            self._flushed_bans = state.bans
        for stored in await self._async_store.read(
            partial(possibly_late, lists=sorted(self._lists))
        ):
            try:
                await self._compare(stored)
            except Unavailable:  # shard 0 is unreachable, or is repairing the list
                retry_s = EVERY_S
        return retry_s

    async def _compare(self, stored: StoredList) -> None:
        state = self._queue.state
        board_window, known = (
            state.catalog.window_of(stored.space),
            self._compared.get(stored.space),
        )
        if board_window is None or state.marks.collects(stored.space):
            return
        moderation = state.bans.hidden_sum(board_window.scope), len(state.erased)
        is_known = known is not None and known[:2] == (stored, moderation)
        if (
            known is not None
            and is_known
            and not changed_since(state, stored.space, known.late.lsn)
        ):
            return
        scan = partial(_differences, stored, board_window, portable(state), self._shards.count)
        rows = max(stored.members, await self._scans.size_of(board_window))
        calls = {"chunk": partial(self._chunk_of, stored)}
        late = await self._scans.run(stored.space, rows, scan, calls)
        self.scans += 1
        if stored in self._lists and not self._queue.state.marks.collects(stored.space):
            self._compared[stored.space] = _Compared(stored, moderation, late)
            if not late.members:
                await self._queue.submit(MarkUnchanged(*stored, late.lsn, state.bans))

    async def _chunk_of(self, stored: StoredList, number: int) -> bytes:
        if self._shards.own:
            return await SHARD_CHUNK.ask(self._shards, 0, (stored, number))
        return await self._supply.stored_chunk(stored, number)


def _differences(
    stored: StoredList,
    board_window: BoardWindow,
    state: State,
    shards: int,
    snapshot: SqliteSnapshot,
    work: Work,
) -> LateList:
    header, rows = rows_in(work.call("chunk", each) for each in range(chunk_count(stored.members)))
    own = state.shard or 0
    mine = (row for row in rows if row.member is not None and shard_of(row.member, shards) == own)
    writers_of = partial(entry_writers, snapshot, stored.space)
    groupings = () if header.rewards is None else header.rewards.groups
    return differences(snapshot, board_window, state, mine, work.rest, writers_of, groupings)
