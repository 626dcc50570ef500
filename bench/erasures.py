"""Measures the memory, rate and startup time of erasures once there are many.

The store, commit queue and collector run in this process, without HTTP, Redis or peers. The erased
members have no scores. Between the first and the last 10,000, finished erasures are preloaded as
cells instead of being carried out.
"""

from __future__ import annotations

import asyncio
import gc
import sys
import time
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, closing
from itertools import islice
from pathlib import Path

from agent.boards import erasures as tombstones
from agent.crdt.cell import Row
from agent.crdt.incarnation import new_incarnation
from agent.replica.checkpoints import Checkpoint, SetCheckpoints
from agent.replica.moderation import Erase
from agent.replica.received import Import
from agent.replica.ring_changes import Announce, CaughtUp
from agent.retention.changed_boards import ChangedBoards
from agent.retention.collector import Collector
from agent.retention.cutoff import Cutoff
from agent.retention.rewrite_schedule import Schedule
from agent.store.async_store import AsyncStore
from agent.store.commit_queue import CommitQueue
from agent.store.committer import Commit, Committer
from agent.store.identity import Identity
from agent.store.sqlite import SqliteStore
from bench.figures import Aim, Figure
from bench.requests import now_ms
from bench.rig import Rig

TIMED = 10_000
ROUNDS = 3
CONCURRENT = 50
KEY = bytes(16)


class _Agent:
    """The parts of an agent that carry out erasures."""

    def __init__(self, store: SqliteStore, async_store: AsyncStore) -> None:
        committer = Committer(store, lambda *_: (store.state().inc, 1))
        self.queue = CommitQueue(committer, now_ms, self._committed)
        self._async_store = async_store
        self._collector: Collector | None = None

    def _committed(self, commit: Commit) -> None:
        if self._collector is not None:
            self._collector.committed(commit)

    async def erase(self, prefix: bytes, count: int) -> tuple[float, float]:
        """Erase names; returns the seconds until all are complete, and until all are purged."""
        queue = self.queue
        self._collector = collector = Collector(
            queue,
            self._async_store,
            now_ms,
            0.05,
            missing_bytes=lambda _: 0,
            wall_ms=now_ms,
            cutoff=Cutoff(lambda: queue.state, now_ms),
            needs_names=lambda _: False,
            schedule=Schedule(0.001, now_ms),  # measures the rewrite, not the wait for its slot
            changes=ChangedBoards(queue.state),  # there are no boards to follow
            shared_expiry=lambda _: None,
        )
        async with asyncio.TaskGroup() as tasks:
            running = tasks.create_task(collector.run())
            await _until(lambda: not collector.status().purging)
            began = time.monotonic()
            for start in range(0, count, CONCURRENT):
                names = (b"%b-%d" % (prefix, n) for n in range(count)[start : start + CONCURRENT])
                await asyncio.gather(*(queue.submit(Erase(name, KEY)) for name in names))
            await _until(lambda: not queue.state.erased.named)
            complete_s, lsn = time.monotonic() - began, queue.state.lsn
            await _until(lambda: Checkpoint.ATTESTED.of(queue.state) >= lsn)
            running.cancel()
        return complete_s, time.monotonic() - began

    async def preload(self, count: int) -> None:
        """Add finished erasures."""
        self._collector, rows = None, _finished(count)
        while part := tuple(islice(rows, 2_000)):
            await self.queue.submit(Import(part))
        stages = Checkpoint.CONFIRMED, Checkpoint.ATTESTED
        await self.queue.submit(SetCheckpoints(dict.fromkeys(stages, self.queue.state.lsn)))
        await self._async_store.flush()


@asynccontextmanager
async def _agent(path: Path) -> AsyncIterator[_Agent]:
    identity = Identity("r", "eu", "eu", new_incarnation(now_ms(), 1), 1)
    with closing(SqliteStore(path, identity)) as store, closing(AsyncStore(store)) as async_store:
        store.begin(1)
        agent = _Agent(store, async_store)
        agent.queue.start()
        try:
            await agent.queue.submit(Announce("eu", "http://127.0.0.1:1"))
            await agent.queue.submit(CaughtUp())
            yield agent
        finally:
            await agent.queue.stop()


async def _until(condition: Callable[[], bool]) -> None:
    while not condition():  # noqa: ASYNC110 -- the collector has no events
        await asyncio.sleep(0.01)


def _finished(count: int) -> Iterator[Row]:
    """The cells of finished erasures."""
    at_ms = now_ms()
    for id_ in sorted(tombstones.id_of(b"preloaded-%d" % number, KEY) for number in range(count)):
        yield Row(*tombstones.tombstone_cell(id_), 2, at_ms, b"", 0, 0)
        yield Row(*tombstones.confirmation_cell(id_, "eu"), tombstones.PURGED, at_ms, b"", 0, 0)


def _heap_bytes(root: object) -> int:
    """The size of an object and of all that it refers to, except classes."""
    sizes: dict[int, int] = {}
    waiting = [root]
    while waiting:
        each = waiting.pop()
        if id(each) not in sizes and not isinstance(each, type):
            sizes[id(each)] = sys.getsizeof(each)
            waiting += gc.get_referents(each)
    return sum(sizes.values())


async def erasures(rig: Rig) -> AsyncIterator[Figure]:
    """Compare the first erasures with those after `scale.population`."""
    count = rig.scale.population
    timed, path = min(TIMED, count // 2), rig.folder / "many.db"
    note = f"after {count:,} preloaded erasures; one process, without HTTP, Redis or peers"
    await asyncio.to_thread(rig.folder.mkdir, parents=True, exist_ok=True)
    first = []
    for number in range(ROUNDS):
        async with _agent(rig.folder / f"first-{number}.db") as agent:
            first.append(await agent.erase(b"first", timed))
    async with _agent(path) as agent:
        await agent.erase(b"first", timed)
        await agent.preload(count - timed)
        last = [await agent.erase(b"last-%d" % number, timed) for number in range(ROUNDS)]
        erased = agent.queue.state.erased
    size = _heap_bytes(erased) / len(erased)
    yield Figure("heap per finished erasure", "B", (size,), Aim(40, at_least=False), note=note)
    before, after = (tuple(timed / each[0] for each in rounds) for rounds in (first, last))
    yield Figure(
        "erasures, until complete", "/s", after, Aim(0.7), {"first": before}, "first", note
    )
    before, after = (tuple(each[1] for each in rounds) for rounds in (first, last))
    name = f"{timed:,} erasures, until purged"
    yield Figure(name, "s", after, beside={"first": before}, note=note)
    began = time.monotonic()
    async with _agent(path):
        opened_s = time.monotonic() - began
    yield Figure("opening the store", "s", (opened_s,), note=note)
