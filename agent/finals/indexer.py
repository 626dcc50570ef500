"""Builds the indexes of certified standings (agent/store/final_index.py).

Standings with bands or groups are indexed when they are certified. All others, including those
that older versions stored, are indexed by their first lookup, and cost nothing until then.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from itertools import islice

import structlog

from agent.background_loop import BackgroundLoop
from agent.boards.final_rows import CHUNK_ROWS, unpack_chunk
from agent.boards.windows.retention_marks import window_fields
from agent.store.final_index import IndexBuilder, store_entries
from agent.store.finals import Held, chunk_of
from agent.store.pace import Pace
from agent.store.readers import Readers
from agent.store.snapshot import SqliteSnapshot

logger = structlog.get_logger()

CHUNKS_PER_READ = 20
ENTRIES_PER_WRITE = 500  # about 1 MB
RETRY_S = 1.0


class Indexer:
    """Builds the requested indexes one at a time, smallest first.

    Args:
        readers: the certifier's, because a build reads the whole copy.
        on_unreadable: called with a copy whose rows are corrupt.
    """

    def __init__(self, readers: Readers, on_unreadable: Callable[[Held], None]) -> None:
        self._readers = readers
        self._on_unreadable = on_unreadable
        self._requested: dict[Held, asyncio.Event] = {}
        self.loop = BackgroundLoop("indexing_finals", self._turn, retry_s=RETRY_S)

    def request(self, copy: Held) -> asyncio.Event:
        """Have a copy indexed. The event is set when the attempt has ended."""
        self.loop.wake()
        return self._requested.setdefault(copy, asyncio.Event())

    async def wait_for(self, copy: Held, timeout_s: float) -> None:
        """Have a copy indexed, and wait for that at most `timeout_s`."""
        with suppress(TimeoutError):
            await asyncio.wait_for(self.request(copy).wait(), timeout_s)

    async def _turn(self) -> float | None:
        if not self._requested:
            return None
        copy = min(self._requested, key=lambda each: each.members)
        try:
            await self._build(copy)
        except ValueError as error:
            logger.warning("final_unreadable", **window_fields(copy.space), error=str(error))
            self._on_unreadable(copy)
        self._requested.pop(copy).set()
        return 0.0

    async def _build(self, copy: Held) -> None:
        builder, chunks = IndexBuilder(copy), range(-(-copy.members // CHUNK_ROWS))
        for start in chunks[::CHUNKS_PER_READ]:
            numbers = chunks[start : start + CHUNKS_PER_READ]
            await self._readers.read(partial(_add_chunks, builder, copy, numbers))
        entries, stored = builder.entries(), 0
        while batch := await asyncio.to_thread(list, islice(entries, ENTRIES_PER_WRITE)):
            store = partial(store_entries, copy=copy, entries=batch, stored=stored)
            if not await asyncio.to_thread(self._readers.store.change_derived, store):
                return
            stored += len(batch)


def _add_chunks(
    builder: IndexBuilder, copy: Held, numbers: range, snapshot: SqliteSnapshot
) -> None:
    pace = Pace()
    for number in numbers:
        builder.add(unpack_chunk(chunk_of(snapshot, copy.space, copy.hash, number) or b""))
        pace()
