"""The stage of an erasure that rewrites the database, so that no file keeps a deleted name.

VACUUM copies the whole database into the write-ahead log, which cannot be emptied while a reader
uses it. A rewrite therefore starts only with an empty log and enough disk space. If a reader
arrives during it, only the checkpoint is retried.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable

import structlog

from agent.errors import StoreError
from agent.pace import rest_after
from agent.retention.waits import Waits
from agent.store.async_store import AsyncStore
from agent.store.snapshot import SqliteSnapshot

logger = structlog.get_logger()

DELAY_S = 10.0  # at most, while further erasures arrive: one rewrite serves them all
RETRY_S = 10.0  # at least, after a failure
COPIES = 2  # VACUUM writes the used pages to a temporary file, and again to the write-ahead log


class Vacuum:
    """Rewrites the database, using a bounded share of the time.

    Args:
        missing_bytes: how much more disk space temporary files of a given size need.

    Attributes:
        finished: no file contains a name that was purged up to this position in the log.
        error: why the last attempt failed; empty if it did not.
    """

    def __init__(
        self,
        async_store: AsyncStore,
        missing_bytes: Callable[[int], int],
        waits: Waits,
        finished: int,
    ) -> None:
        self._async_store, self._missing_bytes, self._waits = async_store, missing_bytes, waits
        self.finished = self._rewritten = finished  # the rewrite may still be in the log
        self.error = ""
        self._rested_at = 0.0
        self._due_at: float | None = None

    async def advance(self, purged: int, *, has_more: bool) -> None:
        """Make an attempt if one is due. `has_more`: further erasures are being purged."""
        if self.finished >= purged:
            return
        loop = asyncio.get_running_loop()
        began, rest_s = loop.time(), 0.0
        self._due_at = self._due_at or began + DELAY_S
        if began < self._rested_at or (has_more and began < self._due_at):
            return
        try:
            await self._attempt(purged)
            self.error = ""
            self._waits.clear("rewrite")
        except (OSError, StoreError) as error:  # the disk failed, or writes could not wait
            self.error, rest_s = str(error), RETRY_S
            logger.warning("vacuum_failed", error=self.error)
            remedy = "check the write load, and the space for the data directory and SQLITE_TMPDIR"
            self._waits.note("rewrite", f"rewriting the database failed ({error})", remedy)
        self._rested_at = loop.time() + max(rest_s, rest_after(loop.time() - began, math.inf))

    async def _attempt(self, purged: int) -> None:
        self._record_checkpoint(is_empty := await self._async_store.truncate_wal())
        if not is_empty or self.finished >= purged:
            return
        size = COPIES * await self._async_store.read(_used_bytes)
        if missing := await asyncio.to_thread(self._missing_bytes, size):
            cause = "rewriting the database would use the disk reserve"
            self._waits.note("disk", cause, f"free or add {missing:,} bytes of disk space")
            return
        self._waits.clear("disk")
        is_empty = await self._async_store.vacuum()
        self._rewritten, self._due_at = purged, None
        self._record_checkpoint(is_empty)

    def _record_checkpoint(self, is_empty: bool) -> None:
        if is_empty:
            self.finished = self._rewritten
            self._waits.clear("reader")
        else:
            self._waits.note(
                "reader",
                f"a reader keeps a transaction open on {self._async_store.store.path}",
                "close any SQLite tool that reads this file, or let a running backup finish",
            )


def _used_bytes(snapshot: SqliteSnapshot) -> int:
    query = (
        "SELECT (page_count - freelist_count) * page_size"
        " FROM pragma_page_count, pragma_freelist_count, pragma_page_size"
    )
    return int(snapshot.connection.execute(query).fetchone()[0])
