"""Async interface to the store: runs snapshot reads, flushes and vacuums on threads."""

from __future__ import annotations

import asyncio
import sqlite3
import threading
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import TypeVar

from agent.errors import StoreError
from agent.replica.exchange import LogSnapshot
from agent.scheduling.background_loop import BackgroundLoop
from agent.scheduling.job import Job
from agent.store.brief_reader import BriefReader
from agent.store.schema import describe_error, is_corruption, open_reader
from agent.store.snapshot import BeyondTail, SqliteSnapshot
from agent.store.sqlite import SqliteStore

Result = TypeVar("Result")
THREADS = 2  # shared by gossip, projection and the API; more threads only add contention
LOOKUP_CACHE_KIB = 32 * 1024  # for `read_briefly`: the inner pages of `cells`, or a small board
FLUSH_QUIET_S = 1.0
# Checks (one per FLUSH_QUIET_S) between flushes under continuous writes. Much of a flush's cost is
# fixed, and recovery time is bounded by the memtable's size instead.
FLUSH_CHECKS_MAX = 240
READS_MAX = 2 * THREADS  # reads in flight; limits the results queued for a busy event loop


class AsyncStore:
    """A bounded pool of threads, each with a read-only connection to the agent's file.

    All connections are opened up front, because the file at that path may be replaced later.
    """

    def __init__(self, store: SqliteStore) -> None:
        self.store = store
        self._connections = [_opened(store.path) for _ in range(THREADS + 1)]
        self._local = threading.local()
        unused = iter(self._connections)

        def take_connection() -> None:
            self._local.db = next(unused)

        self._threads = ThreadPoolExecutor(THREADS, "tallyring-reader", take_connection)
        self._brief = BriefReader()  # uses the last connection
        self._connections[-1].execute(f"PRAGMA cache_size = -{LOOKUP_CACHE_KIB}")
        self._newest: SqliteSnapshot | None = None  # cached by `_look_up`
        self._reads = asyncio.Semaphore(READS_MAX)
        self._damage = ""
        self._damaged = asyncio.Event()

    async def read(self, function: Callable[[SqliteSnapshot], Result]) -> Result:
        """Run `function` over one snapshot and return its result.

        The snapshot is taken after this call began, and ends before it returns.

        Raises:
            StoreError: the file can't be read. If it is corrupt, `watch` raises too.
            Exception: what `function` raises.
        """
        try:
            async with self._reads:
                return await asyncio.get_running_loop().run_in_executor(
                    self._threads, self._in_snapshot, function
                )
        except sqlite3.Error as error:
            raise self.error_of(error) from error

    async def read_each(
        self, boards: Sequence[str], function: Callable[[SqliteSnapshot, str], Result]
    ) -> dict[str, Result]:
        """As `read`, for each of some boards in one snapshot, with rests for requests."""

        def read(snapshot: SqliteSnapshot) -> dict[str, Result]:
            results = {}
            job.begin()
            for board in boards:
                results[board] = function(snapshot, board)
                job.rest()
            return results

        with Job() as job:
            return await self.read(read) if boards else {}

    async def read_log(self, function: Callable[[LogSnapshot], Result]) -> Result:
        """As `read`, but on the event loop if `function` needs only the newest log entries.

        For these, a thread and a transaction cost more than the work. `function` may run twice.
        """
        try:
            return function(self.store.tail())
        except BeyondTail:
            pass
        return await self.read(function)

    async def read_briefly(self, function: Callable[[SqliteSnapshot], Result]) -> Result:
        """As `read`, for a few lookups that a client is waiting for; see `BriefReader`.

        `function` may only call `totals_of` and `values_of`, and may run twice.
        """
        if not self._brief.is_available:
            return await self.read(function)
        try:
            return await self._brief.run(partial(self._look_up, function))
        except sqlite3.Error as error:
            raise self.error_of(error) from error

    def error_of(self, error: sqlite3.Error) -> StoreError:
        """Convert a SQLite error. If the file is corrupt, also make `watch` raise."""
        reason = f"{self.store.path}: {describe_error(error)}"
        if is_corruption(error):
            self._damage = reason
            self._damaged.set()
        return StoreError(reason)

    async def flush(self) -> None:
        """Write all commits so far to the tables.

        Raises:
            StoreError: the commits remain in the journal for a later flush.
        """
        await self._on_tables(self.store.flush)

    async def sweep(self) -> None:
        """Flush, then delete the rows of all spaces dropped so far, in slices between flushes.

        Raises:
            StoreError: some rows may remain.
        """
        await self.flush()
        remaining_runs = await self._on_tables(self.store.sweep)
        while remaining_runs:
            remaining_runs &= await self._on_tables(self.store.sweep)

    async def tables_written(self) -> None:
        """Wait for the jobs now queued for the tables, such as a flush."""
        await asyncio.wrap_future(self.store.tables_written())

    async def vacuum(self) -> bool:
        """Overwrite whatever was deleted; returns whether the write-ahead log is empty, too.

        Raises:
            StoreError: the disk failed, or writes interrupted the vacuum.
        """
        return await self._on_tables(self.store.vacuum)

    async def truncate_wal(self) -> bool:
        """Empty the write-ahead log; returns False if a reader still needs it."""
        return await self._on_tables(self.store.truncate_wal)

    async def _on_tables(self, job: Callable[[], Result]) -> Result:
        try:
            return await asyncio.to_thread(job)
        except sqlite3.Error as error:
            raise self.error_of(error) from error
        except OSError as error:
            raise StoreError(f"{self.store.path}: {error}") from error

    async def flush_when_quiet(self, every_s: float = FLUSH_QUIET_S) -> None:
        """Flush if nothing was committed since the last check, or after FLUSH_CHECKS_MAX checks.

        This keeps the tables current for operators who query the file, and the next startup short.
        """
        checks, number = FLUSH_CHECKS_MAX, -1

        async def flush_if_due() -> float:
            nonlocal checks, number
            self._newest = None  # it would keep flushed memtables in memory
            checks, before, number = checks + 1, number, self.store.view.number
            if await self._on_tables(self.store.flush_sealed):
                checks, number = 0, -1  # a writer that waited for that flush is not idle
            elif (
                number == before or checks >= FLUSH_CHECKS_MAX
            ) and not self.store.tables_are_reserved:
                checks = 0
                await self._on_tables(partial(self.store.flush, is_routine=True))
                await self._on_tables(self.store.sweep)
            return every_s

        await BackgroundLoop("flush", flush_if_due, retry_s=every_s).run(every_s)

    async def watch(self) -> None:
        """Wait until corruption is detected in the file.

        Raises:
            StoreError: describes the corruption and its remedy.
        """
        await self._damaged.wait()
        raise StoreError(self._damage)

    def _in_snapshot(self, function: Callable[[SqliteSnapshot], Result]) -> Result:
        with self.store.snapshot(self._local.db) as snapshot:
            return function(snapshot)

    def _look_up(self, function: Callable[[SqliteSnapshot], Result]) -> Result:
        """Run lookups by key without a transaction, which would cost more than they do.

        While a view is the newest, a flush only writes what its memtables hide.
        """
        db, view, snapshot = self._connections[-1], self.store.current_view(), self._newest
        if snapshot is None or snapshot.view is not view:
            snapshot = self._newest = SqliteSnapshot(db, view)
        result = function(snapshot)
        if self.store.current_view() is view:
            return result
        with self.store.snapshot(db) as snapshot:
            return function(snapshot)

    def close(self) -> None:
        """Wait for the running reads and close the connections."""
        self._threads.shutdown(wait=True)
        self._brief.close()
        for connection in self._connections:
            connection.close()


def _opened(path: Path) -> sqlite3.Connection:
    """Open a connection and read from it, which also opens the write-ahead log."""
    db = open_reader(path)
    db.execute("SELECT count(*) FROM sqlite_master").fetchone()
    return db
