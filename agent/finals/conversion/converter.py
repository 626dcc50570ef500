"""Runs the conversion.

On a sharded ring, shard 0 first writes the certificates of whole lists. The lists then count as
missing, and agent/finals/supply.py makes them from the old rows. Each shard deletes its old rows
once their lists exist and no older agent can request them.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from enum import IntEnum
from functools import partial
from typing import NamedTuple

import structlog

from agent.boards.finals.protocol import order_of
from agent.boards.finals.rows import hash_of_shards, split_chunk, unpack_chunk
from agent.crdt.slot import Kind
from agent.crdt.space import MARKS_SPACE, TIES_SPACE
from agent.errors import NotFound, TallyringError, Unavailable
from agent.finals.changes import FinalChanges
from agent.finals.conversion.certificates import (
    OldShard,
    OldWindow,
    converted_marks,
    finished_key,
    is_emptiness_unknown,
    old_versions,
)
from agent.finals.conversion.rows import OldRows, merged_rows
from agent.finals.parts import part_of
from agent.finals.peer_calls import ChunkMissing, FinalCalls
from agent.finals.supply import Content, Supply
from agent.region.shard_client import ShardCall, Shards
from agent.replica.features import ONE_LIST
from agent.replica.final_marks import AddMarks
from agent.replica.state import State
from agent.scheduling.agenda import Revision
from agent.scheduling.background_loop import BackgroundLoop
from agent.scheduling.job import Job
from agent.store.async_store import AsyncStore
from agent.store.commit_queue import CommitQueue
from agent.store.lists.list_file import StoredList
from agent.store.lists.marks import final_in
from agent.store.lists.old_rows import delete_chunks, old_chunk, old_copies, old_spaces
from agent.store.snapshot import SqliteSnapshot

logger = structlog.get_logger()

WINDOWS_AT_ONCE = 50
BUSY_S = 1.0  # between two turns while anything is left to convert
RETRY_S = 0.25
IDLE_S = 30.0  # afterwards: an upgraded agent may still bring old certificates


class OldMarks(NamedTuple):
    """The windows whose old marks may have changed after a revision, and the shard's old agents."""

    revision: Revision
    spaces: list[bytes]
    is_mixed: bool


class Use(IntEnum):
    """What the old rows of a window are still needed for."""

    ORDER = 0  # their names decide ties between shards
    ROWS = 1
    NOTHING = 2


SHARD_OLD_MARKS = ShardCall("old_final_marks", Revision | None, OldMarks)
SHARD_OLD_WINDOWS = ShardCall("old_final_windows", list[bytes], list[OldWindow])
SHARD_OLD_ROWS = ShardCall("old_final_rows", tuple[bytes, bytes, int], OldRows)
SHARD_OLD_USES = ShardCall("old_final_uses", list[bytes], list[Use])


class Converter:
    """Converts this shard's old final standings; in shard 0, those of all shards."""

    def __init__(
        self,
        queue: CommitQueue,
        async_store: AsyncStore,
        shards: Shards,
        calls: FinalCalls,
        changes: FinalChanges,
    ) -> None:
        self._queue, self._async_store, self._shards = queue, async_store, shards
        self._calls, self._changes = calls, changes
        self._is_sharded = shards.count > 1
        self._revisions: Sequence[Revision | None] = [None] * shards.count
        self._is_surveyed, self._is_mixed = not self._is_sharded, False
        self._unconverted: set[bytes] = set()  # windows whose certificates are not whole yet
        self._unfinished: set[bytes] = set()  # those that an older agent may still certify
        self._uses: dict[bytes, Use] | None = None  # of the windows with old rows in this shard
        self._lost: set[StoredList] = set()  # lists that this region's old rows cannot make
        self._are_frozen_kept = self._is_sharded
        self.loop = BackgroundLoop("converting_finals", self._turn, retry_s=BUSY_S)

    @property
    def is_finished(self) -> bool:
        """Whether every window that an older version served has its certificates."""
        return self._is_surveyed and not self._unconverted

    def is_converting(self, space: bytes) -> bool:
        """Whether a window may have certificates that are still to be converted."""
        return not self._is_surveyed or space in self._unconverted

    def pauses(self, space: bytes) -> bool:
        """Whether a window must not be certified yet, because an older version may have done so."""
        is_mixed = self._is_sharded and bool(self._queue.state.ring.agents_lacking(ONE_LIST))
        if is_mixed and not self._is_mixed:
            self._is_mixed = True
            self.loop.wake()
        return self._is_mixed or self.is_converting(space)

    def needs_names(self, space: bytes) -> bool:
        """Whether removing a name from a window's old rows could still change its ranks."""
        return self._is_sharded and (self._uses is None or self._uses.get(space) == Use.ORDER)

    async def keep_frozen_copies(self, supply: Supply) -> None:
        """Convert the copies without a certificate, before the certifier would find them lost."""
        if not self._are_frozen_kept:
            for stored in await self._async_store.read(_uncertified_copies):
                if stored.hash not in self._async_store.store.lists.of(stored.space):
                    await supply.obtain(stored)
            self._are_frozen_kept = True

    async def _turn(self) -> float | None:
        try:
            if self._is_sharded and not self._shards.own:
                await self._convert_certificates()
            await self._delete_rows()
        except Unavailable:  # a shard is starting or down, which the status shows
            return RETRY_S
        if self._uses or self._is_mixed or self._unconverted:
            return BUSY_S
        return IDLE_S if self._is_sharded and not self._shards.own else None

    # --- in shard 0 -----------------------------------------------------------------------------

    async def _convert_certificates(self) -> None:
        shards, revisions = self._shards, self._revisions
        results = await asyncio.gather(
            self.old_marks(revisions[0]),
            *(SHARD_OLD_MARKS.ask(shards, each, revisions[each]) for each in shards.others),
        )
        is_mixed = any(each.is_mixed for each in results)
        changed = self._unconverted.union(*(each.spaces for each in results))
        if not is_mixed:
            changed |= self._unfinished
        spaces = await self._async_store.read(
            lambda snapshot: [
                each for each in sorted(changed) if not snapshot.cell(finished_key(each))
            ]
        )
        self._unconverted &= {*spaces}
        self._unfinished = self._unfinished.union(spaces) if is_mixed else set()
        try:
            for start in range(0, len(spaces), WINDOWS_AT_ONCE):
                await self._convert(spaces[start : start + WINDOWS_AT_ONCE], is_mixed=is_mixed)
        except TallyringError:
            self._revisions = [None] * shards.count
            raise
        self._revisions = [each.revision for each in results]
        self._is_surveyed, self._is_mixed = True, is_mixed

    async def _convert(self, spaces: list[bytes], *, is_mixed: bool) -> None:
        cells, unknown = [], set()
        for space, shards in zip(spaces, await self._old_shards(spaces), strict=True):
            if is_emptiness_unknown(shards):
                unknown.add(space)
                continue
            cells += [*converted_marks(space, shards)]
            if not is_mixed:
                cells.append((finished_key(space), (1, 0, b"")))
        if cells:
            await self._queue.submit(AddMarks(tuple(cells)))
        self._unconverted = self._unconverted.difference(spaces) | unknown

    async def _old_shards(self, spaces: list[bytes]) -> list[list[OldShard]]:
        by_shard = [
            await self.old_windows(spaces),
            *await SHARD_OLD_WINDOWS.ask_others(self._shards, spaces),
        ]
        return [[*map(OldShard, windows)] for windows in zip(*by_shard, strict=True)]

    def list_of(self, stored: StoredList, job: Job) -> Content | None:
        """A list merged from the shards' old rows; None if it is not one of those."""
        if not self._is_sharded:
            return None
        (shards,) = job.wait(partial(self._old_shards, [stored.space]))
        board_window = self._queue.state.catalog.window_of(stored.space)

        def read(shard: int, hash_: bytes, number: int) -> OldRows:
            request = stored.space, hash_, number
            try:
                if shard:
                    return job.wait(partial(SHARD_OLD_ROWS.ask, self._shards, shard, request))
                return job.wait(partial(self.old_rows, request))
            except NotFound as error:
                self._lost.add(stored)
                raise ChunkMissing(str(error)) from error

        for version in old_versions(shards):
            if hash_of_shards(version.hashes) == stored.hash:
                return merged_rows(version, board_window and order_of(board_window.encoding), read)
        self._lost.add(stored)
        return None

    async def uses(self, spaces: list[bytes]) -> list[Use]:
        """What the old rows of some windows are needed for, in any shard."""
        is_converting = [self.is_converting(space) for space in spaces]
        is_mixed, lists = self._is_mixed, self._async_store.store.lists
        finals = await self._async_store.read(
            lambda snapshot: [final_in(snapshot, s) for s in spaces]
        )
        uses = []
        for space, final, is_unknown in zip(spaces, finals, is_converting, strict=True):
            stored = lists.of(space)
            missing = [
                StoredList(space, *each[1:3])
                for each in final.kept_lists
                if each.hash not in stored
            ]
            may_follow = is_mixed and not final.certified_by(())
            if not self._is_sharded:
                uses.append(Use.ROWS if missing or not self._are_frozen_kept else Use.NOTHING)
            elif is_unknown or may_follow or not self._lost.issuperset(missing):
                uses.append(Use.ORDER)
            else:
                # A revision replaces a list whose rows are lost, and lets the rest be deleted.
                is_current_lost = bool(missing) and final.lists[0].hash not in stored
                is_needed = is_mixed or is_current_lost
                uses.append(Use.ROWS if is_needed else Use.NOTHING)
        return uses

    # --- in every shard -------------------------------------------------------------------------

    async def old_marks(self, since: Revision | None) -> OldMarks:
        """The windows with marks of older versions that may have changed."""
        state, revision, changed = (
            self._queue.state,
            self._changes.revision,
            self._changes.since(since),
        )
        kinds = Kind.CERTIFICATE, Kind.OVERRIDE

        def read(snapshot: SqliteSnapshot) -> list[bytes]:
            if changed is None:
                return snapshot.marked(kinds)
            return [each for each in changed if each in snapshot.marked(kinds, each)]

        is_mixed = bool(state.ring.agents_lacking(ONE_LIST))
        return OldMarks(revision, await self._async_store.read(read), is_mixed)

    async def old_windows(self, spaces: list[bytes]) -> list[OldWindow]:
        """What this shard has of some windows."""
        state = self._queue.state  # first, so that the snapshot has all that it covers
        return await self._async_store.read(
            lambda snapshot: [_old_window(snapshot, space, state) for space in spaces]
        )

    async def old_rows(self, request: tuple[bytes, bytes, int]) -> OldRows:
        """A chunk of this shard, from a peer if necessary. Raises NotFound if it is lost."""
        try:
            chunk = await self._calls.chunk(*request)
            return await self._async_store.read(partial(_with_positions, chunk))
        except ValueError as error:
            if self._calls.has_heard_all():
                raise NotFound("not_certified", str(error)) from error
            raise Unavailable("busy", str(error)) from error

    async def _delete_rows(self) -> None:
        if self._uses is None:
            stored = await self._async_store.read(lambda snapshot: old_spaces(snapshot.connection))
            self._uses = dict.fromkeys(stored, Use.ORDER)
        spaces = [*self._uses]
        for start in range(0, len(spaces), WINDOWS_AT_ONCE):
            batch = spaces[start : start + WINDOWS_AT_ONCE]
            if self._shards.own:
                uses = await SHARD_OLD_USES.ask(self._shards, 0, batch)
            else:
                uses = await self.uses(batch)
            for space, use in zip(batch, uses, strict=True):
                self._uses[space] = use
                if use == Use.NOTHING:
                    delete = partial(delete_chunks, space=space)
                    while await asyncio.to_thread(self._async_store.store.change_derived, delete):
                        pass
        self._uses = {space: use for space, use in self._uses.items() if use != Use.NOTHING}
        if spaces and not self._uses:
            logger.info("finals_converted")


def _uncertified_copies(snapshot: SqliteSnapshot) -> list[StoredList]:
    return [
        stored
        for space in old_spaces(snapshot.connection)
        for stored in old_copies(snapshot.connection, space)
        if stored.hash not in final_in(snapshot, space).hashes
    ]


def _old_window(snapshot: SqliteSnapshot, space: bytes, state: State) -> OldWindow:
    has_entries = space in snapshot.spaces_of(space)
    unsettled = {
        name: state.times.get(name, 0)
        for name in part_of(space, state, None, has_entries=has_entries).unsettled
        if name != state.agent and not state.marks.collects(space)
    }
    if not state.caught_up:
        unsettled[state.agent] = 0
    firsts = {
        each.hash: old_chunk(snapshot.connection, *each[:2], 0)
        for each in old_copies(snapshot.connection, space)
    }
    return OldWindow(
        snapshot.slots_of(MARKS_SPACE, space),
        has_entries,
        unsettled,
        {agent.name: agent.region for agent in state.ring.agents.values()},
        {hash_: split_chunk(chunk)[0].rewards for hash_, chunk in firsts.items() if chunk},
    )


def _with_positions(chunk: bytes, snapshot: SqliteSnapshot) -> OldRows:
    digests = [row.proof for row in unpack_chunk(chunk) if row.member is None]
    return OldRows(chunk, {digest: snapshot.slots_of(TIES_SPACE, digest) for digest in digests})
