"""Measures the memory and rate of erasures once there are many.

The store, commit queue and collector run in this process, without HTTP, Redis or peers. Between the
two timed series, finished erasures are preloaded as cells instead of being carried out.
"""

from __future__ import annotations

import asyncio
import time
import tracemalloc
from collections.abc import AsyncIterator, Iterator
from contextlib import closing
from itertools import islice
from pathlib import Path

from agent.boards import erasures as tombstones
from agent.crdt.cell import Row
from agent.crdt.incarnation import new_incarnation
from agent.replica.checkpoints import Checkpoint, SetCheckpoints
from agent.replica.moderation import Erase
from agent.replica.received import Import
from agent.replica.ring_changes import Announce, CaughtUp
from agent.retention.collector import Collector
from agent.store.commit_queue import CommitQueue
from agent.store.committer import Committer
from agent.store.identity import Identity
from agent.store.readers import Readers
from agent.store.sqlite import SqliteStore
from bench.figures import Aim, Figure
from bench.world import Scale

TIMED = 10_000
CONCURRENT = 50
KEY = bytes(16)


def _now_ms() -> int:
    return time.time_ns() // 1_000_000


def _finished(count: int) -> Iterator[Row]:
    """The cells of finished erasures."""
    at_ms = _now_ms()
    for number in range(count):
        id_ = tombstones.id_of(b"preloaded-%d" % number, KEY)
        yield Row(*tombstones.tombstone_cell(id_), 2, at_ms, b"", 0, 0)
        yield Row(*tombstones.confirmation_cell(id_, "eu"), tombstones.PURGED, at_ms, b"", 0, 0)


def _bytes_each(count: int) -> float:
    tracemalloc.start()
    try:
        erased = tombstones.Erasures().with_rows(islice(_finished(count), 0, None, 2))
        return tracemalloc.get_traced_memory()[0] / len(erased)
    finally:
        tracemalloc.stop()


async def _rate(queue: CommitQueue, readers: Readers, prefix: bytes) -> float:
    """Erasures per second, from the first request until all are confirmed."""
    collector = Collector(queue, readers, _now_ms, 0.05)
    task = asyncio.create_task(collector.run())
    try:
        began = time.monotonic()
        for start in range(0, TIMED, CONCURRENT):
            names = (b"%b-%d" % (prefix, start + n) for n in range(CONCURRENT))
            await asyncio.gather(*(queue.submit(Erase(name, KEY)) for name in names))
        while collector.counts.confirmed < TIMED:
            await asyncio.wait([task], timeout=0.01)
            if task.done():
                task.result()
        rate = TIMED / (time.monotonic() - began)
        while collector.status().purging and not task.done():
            await asyncio.wait([task], timeout=0.05)
        return rate
    finally:
        task.cancel()
        await asyncio.wait([task])


async def erasures(folder: Path, scale: Scale) -> AsyncIterator[Figure]:
    """Measure memory per finished erasure, and the rate after `scale.population` of them."""
    count, inc = scale.population, new_incarnation(_now_ms(), 1)
    note = f"{count:,} erasures, preloaded; in one process, without HTTP, Redis or peers"
    size = await asyncio.to_thread(_bytes_each, count)
    yield Figure("heap per finished erasure", "B", (size,), Aim(40, at_least=False), note=note)
    await asyncio.to_thread(folder.mkdir, parents=True, exist_ok=True)
    with closing(SqliteStore(folder / "erasures.db", Identity("r", "eu", "eu", inc, 1))) as store:
        store.begin(1)
        queue = CommitQueue(Committer(store, lambda *_: (inc, 1)), _now_ms, lambda _: None)
        queue.start()
        with closing(Readers(store)) as readers:
            try:
                await queue.submit(Announce("eu", "http://127.0.0.1:1"))
                await queue.submit(CaughtUp())
                first = await _rate(queue, readers, b"first")
                rows = _finished(count - TIMED)
                while part := tuple(islice(rows, 2_000)):
                    await queue.submit(Import(part))
                for cursor in (Checkpoint.CONFIRMED, Checkpoint.ATTESTED):
                    await queue.submit(SetCheckpoints({cursor: queue.state.lsn}))
                await readers.flush()
                last = await _rate(queue, readers, b"last")
            finally:
                await queue.stop()
    beside: dict[str, tuple[float, ...]] = {"first": (first,)}
    yield Figure("erasures, until confirmed", "/s", (last,), Aim(0.7), beside, "first", note)
