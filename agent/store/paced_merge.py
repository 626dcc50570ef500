"""Commits a peer's chunk in slices while clients are active, so that requests run in between."""

from __future__ import annotations

import time
from collections.abc import Sequence
from dataclasses import replace

from agent.crdt.cell import Row
from agent.replica.exchange import is_same_entry
from agent.replica.operation import Merged
from agent.replica.received import Merge
from agent.scheduling.pace import Pace, is_busy, is_serving
from agent.store.commit_queue import CommitQueue

SLICE_ROWS = 64
LARGE_SLICE_ROWS = 400  # while there are only a few requests, which need no rests either
# How long one chunk is sliced before the rest of it is committed whole. Live replication must keep
# up with the peers' writes, however slow a commit is.
SLICING_S, BACKLOG_SLICING_S = 0.1, 2.0
REST_TIMES_MAX = 1.5  # less than a scan's, because ranks are stale until a backlog is merged


async def commit_merge(queue: CommitQueue, merge: Merge, *, can_wait: bool = False) -> bool:
    """Commit a chunk; returns whether it was joined rather than ignored.

    Only the last slice moves the cursor or claims the peer's vector. After a crash the whole chunk
    is therefore read again, and joining its first rows twice changes nothing.

    Args:
        can_wait: the chunk is part of a shrinking backlog, so it is sliced for longer.

    Raises:
        Refused, Indefinite: as `CommitQueue.submit`.
    """
    chunk, pace = merge.chunk, Pace(times_max=REST_TIMES_MAX)
    rows, end_s = chunk.rows, time.monotonic() + (BACKLOG_SLICING_S if can_wait else SLICING_S)
    while is_serving() and time.monotonic() < end_s:
        size = SLICE_ROWS if is_busy() else LARGE_SLICE_ROWS
        if len(rows) <= size or _was_read(queue, merge):
            break
        end = _slice_end(rows, size)
        first = replace(chunk, to=chunk.start, head=False, rows=rows[:end], times=None)
        if not await _joined(queue, replace(merge, chunk=first)):
            return False
        rows = rows[end:]
        if is_busy():
            await pace.rest()
    return await _joined(queue, replace(merge, chunk=replace(chunk, rows=rows)))


def _slice_end(rows: Sequence[Row], size: int) -> int:
    """Where the next slice ends: never between the cells that one entry has in several windows."""
    end = size
    while end < len(rows) and is_same_entry(rows[end], rows[end - 1]):
        end += 1
    return end


def _was_read(queue: CommitQueue, merge: Merge) -> bool:
    """Whether the cursor has passed the chunk, because a backlog is both pushed and pulled."""
    reading = queue.state.cursors.get(merge.chunk.log)
    return reading is not None and reading.lsn >= merge.chunk.to


async def _joined(queue: CommitQueue, merge: Merge) -> bool:
    answer = (await queue.submit(merge)).answer
    return isinstance(answer, Merged) and answer.joined
