"""Rules of the bridge, which replicates between shard counts during a split.

A shard reads the log of each related shard at the other count, and merges the rows that it would
have after a split. It adopts no version vector or timestamps, so to the protocol this is an
unfinished transfer. Ordinary exchanges send these rows again once the counts agree, together with
the rows that do not cross the bridge.

The bridge's cursor on a log is stored under the negated log ID. A split inherits all cursors, and
an ordinary exchange that started from this one would skip the rows that did not cross.
"""

from __future__ import annotations

from dataclasses import replace

from agent.crdt.cell import Row
from agent.crdt.sketch import SKETCH_MEMBER
from agent.crdt.slot import Kind
from agent.crdt.space import POLICY_SPACES, PROFILES_SPACE, is_own
from agent.replica.checkpoints import Checkpoint
from agent.replica.exchange import (
    Chunk,
    ChunkLimits,
    Cursor,
    LogSnapshot,
    VersionVector,
    build_chunk,
)
from agent.replica.received import Merge
from agent.replica.state import State
from agent.shards import ShardId, shard_of


def crosses(row: Row, reader: ShardId) -> bool:
    """Whether a shard at another count receives a row.

    Membership, marks, confirmations and the cells without a member (trend sketches, a league's
    progress) describe a whole shard, and would be wrong for another set of members.
    """
    if row.space in POLICY_SPACES:
        return row.slot[0] != Kind.ACK
    if row.member == SKETCH_MEMBER or (is_own(row.space) and row.space != PROFILES_SPACE):
        return False
    return shard_of(row.member, reader.count) == reader.shard


def parent_of(state: State) -> Cursor | None:
    """The end of the log that this database was split from; its own log continues the LSNs."""
    log = Checkpoint.PARENT_LOG.of(state)
    return Cursor(log, Checkpoint.PARENT_LSN.of(state)) if log else None


def cursor_on(state: State, log: int, parent: Cursor | None) -> Cursor:
    """The position at which to resume a log, including progress in its parent before a split."""

    def read_to(log: int) -> int:
        return max(
            (state.cursors[key].lsn for key in (log, -log) if key in state.cursors), default=0
        )

    inherited = min(read_to(parent.log), parent.lsn) if parent else 0
    return Cursor(log, max(read_to(log), inherited))


def chunk_for(
    snapshot: LogSnapshot, reader: ShardId, cursor: Cursor, vv: VersionVector, limits: ChunkLimits
) -> Chunk:
    """The next chunk of this shard's log for a reader at another count, whose vector is `vv`."""
    chunk = build_chunk(snapshot, cursor.log, cursor.lsn, vv, {}, limits)
    return replace(chunk, rows=tuple(row for row in chunk.rows if crosses(row, reader)), times=None)


def merge_of(peer: str, chunk: Chunk) -> Merge:
    """The operation that merges a chunk that was requested at the position from `cursor_on`."""
    return Merge(peer, replace(chunk, log=-chunk.log, start=0), vv=None)
