"""Copies definitions, resets, bans and erasures from shard 0, which writes them, to other shards.

They are copied as cells, which is idempotent, so a failed step is retried. Each shard long-polls
for the changes since its last copy. Facts that each agent confirms for itself (incarnations, marks,
deleted names) are not copied.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from typing import NamedTuple

from agent.crdt.cell import Row
from agent.crdt.slot import Kind
from agent.crdt.space import POLICY_SPACES
from agent.region.shard_client import ShardCall, Shards
from agent.replica.checkpoints import Checkpoint, SetCheckpoints
from agent.replica.received import Import
from agent.replica.state import State, Watch
from agent.scheduling.background_loop import BackgroundLoop
from agent.store.async_store import AsyncStore
from agent.store.commit_queue import CommitQueue
from agent.store.committer import Commit
from agent.store.own_log import changes_in
from agent.store.snapshot import SqliteSnapshot

ROWS_MAX = 2_000  # per response, which is one transaction, like a peer's chunk
READS_MAX = 10  # log reads per response
CHECKPOINT_LSNS = 50_000  # of shard 0's log: a restarted shard copies at most this much again
HOLD_S = 1.0  # how long a response waits for a change
LOST_S = 3.0  # a shard that has not polled for this long is no longer awaited
RETRY_S = 0.2


class PolicyAsked(NamedTuple):
    """The requesting shard, and the position in shard 0's log up to which it has copied."""

    shard: int
    log: int
    lsn: int


class PolicyRows(NamedTuple):
    """The next changes in a log, and the position that they reach."""

    log: int
    lsn: int
    rows: list[Row]


SHARD_POLICY = ShardCall("policy", PolicyAsked, PolicyRows)


class PolicyCopies:
    """Copies the policy of shard 0 to the others, until it is cancelled."""

    def __init__(self, shards: Shards, queue: CommitQueue, async_store: AsyncStore) -> None:
        self._shards = shards
        self._queue = queue
        self._async_store = async_store
        self._loop = BackgroundLoop("policy_copies", self._turn, retry_s=RETRY_S)
        # The ID of shard 0's log, and the position up to which this shard has copied it.
        self._copied_to = _checkpoint(queue.state)
        self._policy = Watch(queue.state, lambda state: (state.catalog, state.bans, state.erased))
        self._changed_lsn = self._seen_lsn = queue.state.lsn
        self._last_requests: dict[int, tuple[PolicyAsked, float]] = {}
        self._progress = asyncio.Event()

    def committed(self, commit: Commit) -> None:
        """Note a change of the policy. Called after each commit."""
        self._seen_lsn = commit.state.lsn
        if self._policy.has_changed(commit.state):
            self._changed_lsn = commit.state.lsn
            self._wake()

    def _wake(self) -> None:
        self._progress.set()
        self._progress = asyncio.Event()

    async def run(self) -> None:
        """Follow shard 0. On shard 0 itself, or without shards, return immediately."""
        if self._shards.own:
            await self._loop.run()
        # A shard that started before this one is ready, but may still be waiting to retry.
        now_s = asyncio.get_running_loop().time()
        for shard in range(1, self._shards.count):
            self._last_requests.setdefault(shard, (PolicyAsked(shard, 0, -1), now_s))

    async def _turn(self) -> float:
        log, lsn = self._copied_to
        request = PolicyAsked(self._shards.own, log, lsn)
        response = await SHARD_POLICY.ask(self._shards, 0, request)
        rows = tuple(self._rows_to_import(response.rows))
        if rows:
            await self._queue.submit(Import(rows))
        self._copied_to = response.log, response.lsn
        log, lsn = _checkpoint(self._queue.state)
        if response.lsn - (lsn if log == response.log else 0) >= CHECKPOINT_LSNS:
            values = {Checkpoint.POLICY_LOG: response.log, Checkpoint.POLICY_LSN: response.lsn}
            await self._queue.submit(SetCheckpoints(values))
        return 0.0

    def _rows_to_import(self, rows: Iterable[Row]) -> Iterable[Row]:
        """The rows to import, except the deletion of an erased name that this shard needs."""
        erased = self._queue.state.erased
        for row in rows:
            dropped = row.slot[0] == Kind.ERASURE and row.major > 1
            if not (dropped and erased.has(row.member)):
                yield row

    async def copied(self) -> None:
        """Wait until the other shards have this one's policy, or have stopped polling."""
        loop, lsn = asyncio.get_running_loop(), self._changed_lsn
        with suppress(TimeoutError):
            async with asyncio.timeout(2 * self._shards.read_s):
                while any(
                    request.lsn < lsn and polled_s > loop.time() - LOST_S
                    for request, polled_s in self._last_requests.values()
                ):
                    await self._progress.wait()

    async def changed(self) -> None:
        """Wait until this shard's policy changes, for at most HOLD_S."""
        lsn = self._changed_lsn
        with suppress(TimeoutError):
            async with asyncio.timeout(HOLD_S):
                while lsn == self._changed_lsn:
                    await self._progress.wait()

    async def answer(self, request: PolicyAsked) -> PolicyRows:
        """The changes after those that a shard has; empty if none arrives within HOLD_S."""
        log, now_s = self._queue.state.log, asyncio.get_running_loop().time()
        if request.log != log:  # it refers to an older database, or to none
            request = request._replace(lsn=-1)
        self._last_requests[request.shard] = request, now_s
        self._wake()
        with suppress(TimeoutError):
            async with asyncio.timeout(HOLD_S):
                while request.lsn >= self._changed_lsn:
                    await self._progress.wait()
        if request.lsn >= self._changed_lsn:
            return PolicyRows(log, max(request.lsn, self._seen_lsn), [])
        lsn, rows = await self._async_store.read(lambda snapshot: _changes(snapshot, request.lsn))
        return PolicyRows(log, lsn, rows)


def _checkpoint(state: State) -> tuple[int, int]:
    return Checkpoint.POLICY_LOG.of(state), Checkpoint.POLICY_LSN.of(state)


def _changes(snapshot: SqliteSnapshot, lsn: int) -> tuple[int, list[Row]]:
    """The next changes after an LSN, and the position that they reach."""
    rows = list[Row]()
    for _ in range(READS_MAX):
        lsn, changes = changes_in(
            snapshot, POLICY_SPACES, lsn, snapshot.newest_lsn, ROWS_MAX - len(rows)
        )
        rows += [row for row in changes if row.slot[0] != Kind.ACK]
        if lsn >= snapshot.newest_lsn or len(rows) == ROWS_MAX:
            break
    return lsn, rows
