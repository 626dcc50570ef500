"""Scans a range or a sliding window while the projector continues to follow the log."""

from __future__ import annotations

import asyncio
import time
from dataclasses import replace
from functools import partial
from itertools import chain

from agent.boards.catalog import BoardWindow
from agent.projection.combined import CombinedScan
from agent.projection.expected import Members
from agent.scheduling import pace
from agent.store.async_store import THREADS, AsyncStore
from agent.store.bucket_pages import END

STEP_COST = 5_000  # of one thread, about 50 ms; see `CombinedScan`
WAIT_S = 0.01  # per turn of the projector, and so the longest delay of live ranks


class BackgroundScan:
    """Reads one step ahead. While requests arrive, it uses one thread for half of the time.

    rewritten: the members that the projector has removed or replaced in the new set since the scan
        began. A page may be older than that, so it omits them.

    Args:
        lock: shared by all scans, so that this limit applies to them together.
    """

    def __init__(self, store: AsyncStore, board_window: BoardWindow, lock: asyncio.Lock) -> None:
        self.rewritten: set[bytes] = set()
        self._store, self._lock = store, lock
        self._scan = CombinedScan(board_window, STEP_COST)
        self._reading = self._start(b"", 0.0)

    async def next(self) -> Members | None:
        """The next page, which the caller must write at once; None if it is not ready yet."""
        await asyncio.wait([self._reading], timeout=WAIT_S)
        if not self._reading.done():
            return None
        page, elapsed_s = self._reading.result()
        if page.last is not None:
            self._reading = self._start(page.last, elapsed_s if pace.is_serving() else 0.0)
        pairs = page.scores_and_members
        if self.rewritten:
            rows = zip(pairs[::2], pairs[1::2], strict=True)
            pairs = [each for row in rows if row[1] not in self.rewritten for each in row]
        return replace(page, scores_and_members=pairs)

    async def _read(self, after: bytes, rest_s: float) -> tuple[Members, float]:
        """The members after a name, and the seconds that reading them took."""
        async with self._lock:
            await asyncio.sleep(rest_s)
            began_s, count = time.monotonic(), 1 if pace.is_serving() else THREADS
            pages = await self._store.read(partial(self._scan.plan, after=after, count=count))
            parts = await asyncio.gather(
                *(self._store.read(partial(self._scan.pairs, page=page)) for page in pages)
            )
        pairs = [*chain.from_iterable(pairs for pairs, _ in parts)]
        last = None if pages[-1].last == END else pages[-1].last
        clamped = sum(clamped for _, clamped in parts)
        return Members(pairs, [], last, clamped), time.monotonic() - began_s

    def _start(self, after: bytes, rest_s: float) -> asyncio.Task[tuple[Members, float]]:
        task = asyncio.create_task(self._read(after, rest_s))  # noqa: TID251 -- see `next`
        # Nothing awaits the last read of a backfill that is abandoned.
        task.add_done_callback(lambda done: done.cancelled() or done.exception())
        return task
