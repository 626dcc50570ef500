"""Writes the tables of SQLite: flushes, other transactions and checkpoints, one at a time.

A large flush runs in a child process, and a small one on the tables' thread. Both use flush.py.
"""

from __future__ import annotations

import os
import sqlite3
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from functools import partial
from itertools import chain
from pathlib import Path
from typing import NamedTuple, NoReturn, TypeVar

import structlog

from agent.errors import StoreError
from agent.replica.membership import pack_retirement
from agent.replica.state import State
from agent.scheduling.pace import is_serving
from agent.store.flush import Merged, flush, flush_segments, write
from agent.store.journal import Numbers, Segment, segments
from agent.store.lock import file_ids, flush_lock
from agent.store.memtable import Memtable, View
from agent.store.schema import (
    checkpoint,
    force_sync,
)
from agent.store.writeback import SyncFailed, checked_sync, is_wal_full, try_checkpoint
from agent.workers.runner import Worker

log = structlog.get_logger("tallyring.store")

Done = TypeVar("Done")

# Up to this size the thread flushes by itself; a larger flush would block the event loop, with
# which it shares the interpreter lock. The limit is lower while requests arrive.
SMALL_BYTES_MAX = 2**20
SERVING_DIVISOR = 16
NICE = 5  # of the workers, relative to the agent
WORKER_ERRORS = (SyncFailed, sqlite3.Error)
STORE_FAILED = 2  # the exit code, as for a StoreError


class Sealed(NamedTuple):
    """A memtable that waits for its flush, and the journal segment with the same commits.

    view: the state after the newest of those commits.
    idle_s: how long its flush may run at idle priority.
    """

    memtable: Memtable
    segment: Segment
    view: View
    idle_s: float


class TablesWriter:
    """Owns the connection that writes. While the store is open, only `thread` calls its methods.

    file_ids: by which a worker checks that it has opened the same files.
    is_stopping: flushes then run on the thread, because no event loop needs the interpreter lock.
    """

    def __init__(self, path: Path, db: sqlite3.Connection) -> None:
        self.path, self.db = path, db
        self.is_stopping = False
        self.thread = ThreadPoolExecutor(1, "tallyring-tables")
        lock = partial(flush_lock, path.parent)
        self._flusher = Worker(
            "agent.store.flush", NICE, WORKER_ERRORS, outlives_agent=True, lock=lock
        )
        db.execute("PRAGMA wal_autocheckpoint = 0")  # see `checkpoint_if_due`
        self.file_ids = file_ids(path)
        self.wal_file = os.open(f"{path.resolve()}-wal", os.O_RDONLY)

    def transaction(self, job: Callable[[sqlite3.Connection], Done]) -> Done:
        """Run a job in one transaction. If it raises, nothing was changed."""
        with self.db:
            self.db.execute("BEGIN IMMEDIATE")
            result = job(self.db)
        self.checkpoint_if_due()
        return result

    def flush(self, sealed: Sequence[Sealed]) -> None:
        """Make these memtables durable in the tables."""
        size = sum(each.memtable.size for each in sealed)
        is_small = size <= SMALL_BYTES_MAX // (SERVING_DIVISOR if is_serving() else 1)
        if not (is_small or self.is_stopping):
            newest = sealed[-1]
            if self._flush_in_child(
                [each.segment for each in sealed], newest.view.number, newest.idle_s
            ):
                return
        self._flush_in_thread(sealed)
        self.checkpoint_if_due()

    def replay_in_child(self) -> None:
        """Replay a large journal in the flush process, which can hold all of it in memory.

        `recover` then skips those commits, or replays them itself if this failed.
        """
        boot = self.db.execute("SELECT boot, nonce FROM state").fetchone()
        journal = segments(self.path)
        for segment in journal:
            os.close(segment.file)
        own = [segment for segment in journal if segment.boot == boot]
        if sum(segment.size for segment in own) > SMALL_BYTES_MAX and own:
            with closing(self._flusher):
                self._flush_in_child(own, own[-1].first)

    def _flush_in_thread(self, sealed: Sequence[Sealed]) -> None:
        """Flush on this thread, from the journal or, if that is unreadable, from memory."""
        newest, error = sealed[-1].view, "its last record is corrupt"
        if self._flushed_to() >= newest.number:  # by a process that did not confirm its sync
            self.sync_unconfirmed()
            return
        try:
            flush(self.db, chain.from_iterable(each.segment.changes() for each in sealed))
        except (OSError, StoreError) as caught:
            error = str(caught)
        if self._flushed_to() < newest.number:
            log.error("journal_unreadable", error=error, effect="none: flushed from memory")
            with self.db:
                self.db.execute("BEGIN IMMEDIATE")
                self.db.execute("UPDATE finals SET late = 1")  # only the journal lists lifted bans
                write(self.db, _merged(sealed), numbers_of(newest.state, newest.cells))

    def _flushed_to(self) -> int:
        """The newest commit that is in the tables."""
        (commits,) = self.db.execute("SELECT commits FROM state").fetchone()
        return int(commits)

    def _flush_in_child(self, segments: Sequence[Segment], number: int, idle_s: float = 0) -> bool:
        """Flush in a child process, so that the work does not hold this one's interpreter lock.

        Returns whether the commits up to `number` are durable in the tables. If not, the caller
        repeats the flush itself, which raises any persistent error.
        """
        task = partial(flush_segments, self.path, self.file_ids, [each.path for each in segments])
        try:
            self._flusher.run(task, idle_s=idle_s)
        except SyncFailed:
            self._exit_unsynced()
        except (StoreError, sqlite3.Error) as error:
            log.warning("no_flushing_process", error=str(error))
            return False
        return self._flushed_to() >= number

    def sync_unconfirmed(self) -> None:
        """Make a flush durable whose process did not report success."""
        with self.exit_if_sync_fails():
            force_sync(self.db)
            with suppress(sqlite3.OperationalError), checked_sync():  # a full disk is tolerated
                checkpoint(self.db, "RESTART")

    def checkpoint_if_due(self) -> None:
        """Keep the write-ahead log short. Call after each transaction, on the tables' thread."""
        with self.exit_if_sync_fails():
            if is_wal_full(self.wal_file):
                try_checkpoint(self.db)

    @contextmanager
    def exit_if_sync_fails(self) -> Iterator[None]:
        """Exit the process if SQLite reports a failed sync within this block."""
        try:
            with checked_sync():
                yield
        except SyncFailed:
            self._exit_unsynced()

    def _exit_unsynced(self) -> NoReturn:
        """Exit as a crash would; see SyncFailed."""
        try:
            hint = "check whether the disk is full or faulty, then restart the agent"
            log.critical("sync_failed", path=str(self.path), hint=hint)
            self._flusher.close()  # it would otherwise close SQLite last
        finally:
            os._exit(STORE_FAILED)

    def close(self) -> None:
        """Checkpoint the write-ahead log, and close the files. Call after `thread` has ended."""
        self._flusher.close()
        with self.exit_if_sync_fails():
            try_checkpoint(self.db)
        self.db.close()
        os.close(self.wal_file)


def numbers_of(state: State, cells: int) -> Numbers:
    """The columns of the `state` table that a commit changes."""
    return Numbers(
        state.inc,
        state.log,
        state.seq,
        state.lsn,
        state.hlc,
        pack_retirement(state.retired_because),
        state.caught_up,
        state.records,
        cells,
    )


def _merged(sealed: Sequence[Sealed]) -> Merged:
    """Build a flush's input from memtables and the state after them."""
    merged, newest = Merged([each.memtable for each in sealed]), sealed[-1].view
    state, merged.number = newest.state, newest.number
    merged.vv, merged.seen = dict(state.vv), dict(state.seen)
    merged.fences, merged.cursors = dict(state.fences), dict(state.cursors)
    return merged
