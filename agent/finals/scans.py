"""Schedules the reads of whole windows by their size.

A window takes turns only with windows of the same order of magnitude, so a small one never waits
for a large one, and the number of concurrent jobs stays small. Small windows are read on a thread.
Large ones are flushed, and read from the tables by a process (worker.py).
"""

from __future__ import annotations

import asyncio
import sqlite3
from collections import defaultdict
from collections.abc import Callable
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import TypeVar

from agent.boards.catalog import BoardWindow, Catalog
from agent.boards.windows.retention_marks import RetentionMarks
from agent.crdt.total import NEVER_MS
from agent.errors import StoreError
from agent.finals.worker import run_work
from agent.replica.state import State
from agent.scheduling.job import Job
from agent.store.async_store import AsyncStore
from agent.store.lists.list_file import Paced
from agent.store.lock import file_ids
from agent.store.memtable import View
from agent.store.schema import open_reader
from agent.store.snapshot import SqliteSnapshot

Result = TypeVar("Result")

LARGE_ROWS = 10_000  # about where starting a process costs less than a thread's rests
SMALLEST_LANE_ROWS = 100  # smaller windows share its lane
_NO_BOARDS = Catalog()


class Lanes:
    """One lock for each order of magnitude."""

    def __init__(self) -> None:
        self._locks = defaultdict[int, asyncio.Lock](asyncio.Lock)

    def of(self, rows: int) -> asyncio.Lock:
        """The lock for a window of this size."""
        return self._locks[len(str(max(rows, SMALLEST_LANE_ROWS)))]


def is_large(rows: int) -> bool:
    """Whether work on so many rows gets a process."""
    return rows >= LARGE_ROWS


def portable(state: State) -> State:
    """The state without the large parts that no scan or list needs, to send to a process."""
    return state.updated(
        catalog=_NO_BOARDS, marks=RetentionMarks(), touched={}, aside={}, seated={}
    )


class Scans:
    """Runs functions over whole windows.

    Args:
        async_store: for brief reads. threads: for small windows.
    """

    def __init__(self, async_store: AsyncStore, threads: AsyncStore) -> None:
        self._async_store, self._threads = async_store, threads
        self._path = async_store.store.path
        self._ids = file_ids(self._path)

    async def size_of(self, board_window: BoardWindow) -> int:
        """About how many rows a scan of a window reads in this shard."""
        space = board_window.space
        if board_window.board.scoring.many_cells:
            return await self._async_store.read(lambda view: view.count_totals(space, NEVER_MS))
        return await self._async_store.read(
            lambda view: view.stored_cells(space) + view.unflushed_members(space)
        )

    async def run(
        self, space: bytes, rows: int, function: Callable[[SqliteSnapshot, Paced], Result], job: Job
    ) -> Result:
        """Run a function over a snapshot that is current for one space. It must be picklable.

        Raises:
            StoreError: the file cannot be flushed or read, or the process has failed.
        """
        try:
            if is_large(rows):
                return await self._run_in_child(space, function, job)
            return await self._threads.read(lambda view: function(view, job.begin().rest))
        except sqlite3.Error as error:
            raise self._threads.error_of(error) from error
        except OSError as error:
            raise StoreError(f"cannot scan {self._path}: {error}") from error

    async def _run_in_child(
        self, space: bytes, function: Callable[[SqliteSnapshot, Paced], Result], job: Job
    ) -> Result:
        state, unflushed = await self._async_store.read(
            lambda view: (view.state, view.unflushed_members(space))
        )
        if unflushed:
            await self._async_store.flush()
        scan = partial(_scan_tables, self._path, self._ids, portable(state), function)
        return await job.run(partial(run_work, scan, in_child=True))


def _scan_tables(
    path: Path,
    ids: str,
    state: State,
    function: Callable[[SqliteSnapshot, Paced], Result],
    rest: Paced,
) -> Result:
    """The tables have all of the window's changes up to `state`, and may have later ones."""
    with closing(open_reader(path)) as db:
        db.execute("BEGIN")
        lsn, cells = db.execute("SELECT lsn, cells FROM state").fetchone()
        if file_ids(path) != ids:
            raise OSError("it was removed or replaced")
        view = View(state.updated(lsn=max(lsn, state.lsn)), 0, cells)
        return function(SqliteSnapshot(db, view), rest)
