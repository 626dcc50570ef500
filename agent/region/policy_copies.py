"""Copies of definitions, resets, bans and erasures: shard 0 writes them, the others follow it.

They are copied as cells: a value that a shard has already changes nothing, so whatever fails is
done again. Each shard asks for what has changed since its last copy; the answer waits for a change.
What agents confirm for themselves (incarnations, marks, deleted names) is not copied.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from typing import NamedTuple

from agent.background_loop import BackgroundLoop
from agent.crdt.cell import Row
from agent.crdt.slot import Kind
from agent.crdt.space import BANS_SPACE, BOARDS_SPACE, ERASED_SPACE
from agent.region.shard_client import ShardCall, Shards
from agent.replica.checkpoints import Checkpoint, SetCheckpoints
from agent.replica.received import Import
from agent.replica.state import State, Watch
from agent.store.commit_queue import CommitQueue
from agent.store.committer import Commit
from agent.store.own_log import changes_in
from agent.store.readers import Readers
from agent.store.snapshot import SqliteSnapshot

ROWS_MAX = 2_000  # of one answer: one transaction, as a chunk of a peer
READS_MAX = 10  # parts of the log that one answer covers
CHECKPOINT_LSNS = 50_000  # of shard 0's log: a restarted shard copies at most this much again
HOLD_S = 1.0  # for which an answer waits for a change
LOST_S = 3.0  # after which a shard that asks no more is not waited for
RETRY_S = 0.2


class PolicyAsked(NamedTuple):
    """Which shard asks, and up to where it has copied which log."""

    shard: int
    log: int
    lsn: int


class PolicyRows(NamedTuple):
    """The next changes of a log, and up to where they go."""

    log: int
    lsn: int
    rows: list[Row]


SHARD_POLICY: ShardCall[PolicyAsked, PolicyRows]
SHARD_POLICY = ShardCall("policy", PolicyAsked, PolicyRows)


class PolicyCopies:
    """Copies the policy of shard 0 to the others, until it is cancelled."""

    def __init__(self, shards: Shards, queue: CommitQueue, readers: Readers) -> None:
        self._shards = shards
        self._queue = queue
        self._readers = readers
        self._loop = BackgroundLoop("policy_copies", self._turn, retry_s=RETRY_S)
        # The log of shard 0, and up to where it is copied here.
        self._copied_to = _checkpoint(queue.state)
        self._policy = Watch(queue.state, lambda its: (its.catalog, its.bans, its.erased))
        self._changed_lsn = self._seen_lsn = queue.state.lsn
        self._asked: dict[int, tuple[PolicyAsked, float]] = {}
        self._moved = asyncio.Event()

    def committed(self, commit: Commit) -> None:
        """Note a change of the policy. Called after each commit."""
        self._seen_lsn = commit.state.lsn
        if self._policy.has_changed(commit.state):
            self._changed_lsn = commit.state.lsn
            self._wake()

    def _wake(self) -> None:
        self._moved.set()
        self._moved = asyncio.Event()

    async def run(self) -> None:
        """Follow shard 0; there and on a ring without shards return at once."""
        if self._shards.own:
            await self._loop.run()
        # A shard that started before this one is ready, but may still be waiting to retry.
        now_s = asyncio.get_running_loop().time()
        for shard in range(1, self._shards.count):
            self._asked.setdefault(shard, (PolicyAsked(shard, 0, -1), now_s))

    async def _turn(self) -> float:
        log, lsn = self._copied_to
        asked = PolicyAsked(self._shards.own, log, lsn)
        answer = await SHARD_POLICY.ask(self._shards, 0, asked)
        rows = tuple(self._new(answer.rows))
        if rows:
            await self._queue.submit(Import(rows))
        self._copied_to = answer.log, answer.lsn
        log, lsn = _checkpoint(self._queue.state)
        if answer.lsn - (lsn if log == answer.log else 0) >= CHECKPOINT_LSNS:
            values = {Checkpoint.POLICY_LOG: answer.log, Checkpoint.POLICY_LSN: answer.lsn}
            await self._queue.submit(SetCheckpoints(values))
        return 0.0

    def _new(self, rows: Iterable[Row]) -> Iterable[Row]:
        """The rows to take over: not that a name was dropped which this shard still needs."""
        erased = self._queue.state.erased
        for row in rows:
            dropped = row.slot[0] == Kind.ERASURE and row.major > 1
            if not (dropped and erased.has(row.member)):
                yield row

    async def copied(self) -> None:
        """Wait until the other shards have this one's policy, or do not answer."""
        loop, lsn = asyncio.get_running_loop(), self._changed_lsn
        with suppress(TimeoutError):
            async with asyncio.timeout(2 * self._shards.read_s):
                while any(
                    asked.lsn < lsn and heard_s > loop.time() - LOST_S
                    for asked, heard_s in self._asked.values()
                ):
                    await self._moved.wait()

    async def changed(self) -> None:
        """Wait until this shard's policy changes, for at most HOLD_S."""
        lsn = self._changed_lsn
        with suppress(TimeoutError):
            async with asyncio.timeout(HOLD_S):
                while lsn == self._changed_lsn:
                    await self._moved.wait()

    async def answer(self, asked: PolicyAsked) -> PolicyRows:
        """The changes after those that a shard has; an empty answer after HOLD_S without any."""
        log, now_s = self._queue.state.log, asyncio.get_running_loop().time()
        if asked.log != log:  # of an older file, or of none
            asked = asked._replace(lsn=-1)
        self._asked[asked.shard] = asked, now_s
        self._wake()
        with suppress(TimeoutError):
            async with asyncio.timeout(HOLD_S):
                while asked.lsn >= self._changed_lsn:
                    await self._moved.wait()
        if asked.lsn >= self._changed_lsn:
            return PolicyRows(log, max(asked.lsn, self._seen_lsn), [])
        lsn, rows = await self._readers.read(lambda snapshot: _changes(snapshot, asked.lsn))
        return PolicyRows(log, lsn, rows)


def _checkpoint(state: State) -> tuple[int, int]:
    return Checkpoint.POLICY_LOG.of(state), Checkpoint.POLICY_LSN.of(state)


def _changes(snapshot: SqliteSnapshot, lsn: int) -> tuple[int, list[Row]]:
    """The next changes above an lsn, and up to where they go."""
    spaces, rows = (BOARDS_SPACE, BANS_SPACE, ERASED_SPACE), list[Row]()
    for _ in range(READS_MAX):
        lsn, found = changes_in(snapshot, spaces, lsn, snapshot.newest_lsn, ROWS_MAX - len(rows))
        rows += [row for row in found if row.slot[0] != Kind.ACK]
        if lsn >= snapshot.newest_lsn or len(rows) == ROWS_MAX:
            break
    return lsn, rows
