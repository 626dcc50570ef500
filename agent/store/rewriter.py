"""Runs the tasks of rewrite.py: in a child process if there is much to write, and interruptibly."""

from __future__ import annotations

import os
import sqlite3
import time
from contextlib import closing
from functools import partial

import structlog

from agent.store import rewrite
from agent.store.lock import flush_lock
from agent.store.schema import (
    checkpoint,
)
from agent.store.tables_writer import NICE, WORKER_ERRORS, TablesWriter
from agent.workers.runner import CannotStart, Worker

log = structlog.get_logger("tallyring.store")

# After writes have interrupted a VACUUM, they are slowed down to give the next one this many times
# as long.
VACUUM_TIME_GROWTH = 4


class Rewriter:
    """No flush can run during a task, so writes interrupt it once the memtables are full.

    needs_s: how long commits should take to fill a memtable during the next task.
    """

    def __init__(self, tables: TablesWriter) -> None:
        self._tables = tables
        lock = partial(flush_lock, tables.path.parent)
        self._worker = Worker("agent.store.rewrite", NICE, WORKER_ERRORS, lock=lock)
        self.is_running = self._is_interrupted = False
        self.needs_s = self._began_s = 0.0

    def run(self, task: rewrite.Task) -> bool:
        """Run a task on the tables' thread; returns whether the write-ahead log is empty."""
        size = os.fstat(self._tables.wal_file).st_size
        if task == "rewrite":
            size += rewrite.used_bytes(self._tables.db)
        elif size <= rewrite.LARGE_BYTES:
            return self._truncate_wal()
        self._is_interrupted = False
        self._began_s = time.monotonic()
        self.is_running = True
        try:
            is_large = size > rewrite.LARGE_BYTES
            is_empty = self._rewrite_in_child(task) if is_large else self._rewrite_here(task)
            if task == "rewrite":
                self.needs_s = 0.0
            return is_empty
        finally:
            self.is_running = False

    def _rewrite_in_child(self, task: rewrite.Task) -> bool:
        function = partial(
            rewrite.rewrite_in_worker, self._tables.path, self._tables.file_ids, task
        )
        try:
            with self._tables.exit_if_sync_fails(), closing(self._worker):
                return self._worker.run(function, self._check_interrupt)
        except CannotStart as error:
            log.warning("no_flushing_process", error=str(error))
            return self._rewrite_here(task)

    def _rewrite_here(self, task: rewrite.Task) -> bool:
        if task == "rewrite":
            rewrite.delete_leftovers(self._tables.db, self._check_interrupt)
            self._tables.checkpoint_if_due()
            self._check_interrupt()
            self._tables.db.execute("VACUUM")
        return self._truncate_wal()

    def _check_interrupt(self, *_progress: object) -> None:
        """SQLite forgets an interrupt between two statements."""
        if self._is_interrupted or self._tables.is_stopping:
            raise sqlite3.OperationalError("interrupted")

    def interrupt(self) -> None:
        """Stop the running task, if any, and give the next one more time. For any thread."""
        if not self.is_running:
            return
        self.needs_s = VACUUM_TIME_GROWTH * max(time.monotonic() - self._began_s, self.needs_s)
        self._is_interrupted = True
        if self._worker.process is None:
            self._tables.db.interrupt()

    def _truncate_wal(self) -> bool:
        with self._tables.exit_if_sync_fails():
            return checkpoint(self._tables.db, "TRUNCATE")
