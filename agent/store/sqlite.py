"""SQLite store: commits to a journal, reads from memory, and writes the tables later.

It is a log-structured merge tree on SQLite (O'Neil et al., 1996). A commit appends one record to
the journal (journal.py) and syncs it before it is acknowledged. Its changes stay in a memtable
(memtable.py) until a flush has written them to the tables. One thread commits. Another, the tables'
thread, runs every job that writes the tables: flushes (tables_writer.py) and VACUUM (rewriter.py).
"""

from __future__ import annotations

import os
import sqlite3
import threading
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Future, wait
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TypeVar

import structlog

from agent.boards.rules.counting import ReadSet
from agent.crdt.cell import Key, Row
from agent.crdt.space import BANS_SPACE, ERASED_SPACE
from agent.errors import StoreError
from agent.replica.exchange import Boot
from agent.replica.final_marks import MarkUnchanged
from agent.replica.log_stamps import LogStamps
from agent.replica.membership import Cause, Retirement, pack_retirement, unpack_retirement
from agent.replica.received import SumsFix
from agent.replica.state import Outcome, State, WorkingSet
from agent.store.backup_format import Progress
from agent.store.commit_tap import CommitTap
from agent.store.disk_reserve import missing_bytes
from agent.store.flush import SWEEP_ROWS, end_journal, recover
from agent.store.identity import Identity, LastProcess
from agent.store.journal import Changes, Journal, remove_unused
from agent.store.key_index import KeyIndex
from agent.store.last_commit import LastCommitNote, remove_notes
from agent.store.lists.folder import ListFolder, lists_folder
from agent.store.lists.marks import mark_unchanged
from agent.store.lookup import columns_of
from agent.store.memtable import Memtable, View
from agent.store.repair import correct, repair_cell
from agent.store.rewriter import Rewriter
from agent.store.runs import Runs, garbage, record_counts, stored_sums, sweep
from agent.store.schema import (
    describe_error,
    is_corruption,
    open_reader,
    open_writer,
)
from agent.store.snapshot import SqliteSnapshot, TailSnapshot, view_of
from agent.store.tables_writer import Sealed, TablesWriter, numbers_of
from agent.store.working_set import load

log = structlog.get_logger("tallyring.store")

Known = TypeVar("Known")
Done = TypeVar("Done")

# A memtable of this size is flushed. A flush rewrites most pages of a large board, so disk writes
# per result fall as this grows.
MEMTABLE_BYTES_MAX = 124 * 2**20
# The next memtable fills during a flush. Commits wait once all together exceed this many full ones.
MEMTABLES_MAX = 2
LOAD_CACHE_KIB = 16 * 1024  # for the writer's lookups: holds the inner pages of `cells`
# A flush may be idle for this share of the time that its memtable took to fill, up to a limit. Even
# if it gets no CPU time meanwhile, the next memtable then fills only a little further.
IDLE_SHARE, IDLE_S_MAX = 0.05, 12.0
VACUUM_WAIT_S = 2.0  # after that, a reader of the feed is better served by another region
RESERVED_S = 1.0  # time allowed for an operation to get from `tables_written` to the writer


class SqliteStore:
    """An agent's SQLite file and its journal. A new file is created with the given identity.

    Opening replays the previous process's journal into the tables. Call `begin` before any write.
    Lists of final standings leave the disk reserve free, and `free_min_bytes` above it.

    Raises:
        StoreError: the file is foreign, newer, corrupt, or belongs to another agent or ring.
    """

    def __init__(self, path: Path, identity: Identity, free_min_bytes: int = 0) -> None:
        self.path = path
        self._memtable = Memtable()
        self._sealed: list[Sealed] = []
        self._memtable_began_s = time.monotonic()
        self._index = KeyIndex()
        self._stamps = LogStamps()
        self._reserved_until = 0.0
        self._deleted_lsn = -1  # the lsn of the newest commit that deleted cells
        self._journal: Journal | None = None
        self._last_commit: LastCommitNote | None = None
        # `_committing` serializes commits and sealing; `_viewing` briefly guards the view.
        self._committing, self._viewing = threading.RLock(), threading.Lock()
        self._is_closed = False
        with ExitStack() as on_failure:
            self._db = open_writer(path, _migration_log(path))
            on_failure.callback(self._db.close)
            try:
                self._claim(identity)
                self._tables = TablesWriter(path, self._db)
                on_failure.callback(os.close, self._tables.wal_file)
                self._rewriter = Rewriter(self._tables)
                self._tables.replay_in_child()
                # The previous process's journal is kept until this one has its own.
                self._journal_problem, self._old_journal = recover(self._db, path)
                if len(self._old_journal) > 1:  # it exited during a flush, perhaps unsynced
                    self._tables.sync_unconfirmed()
                if self._journal_problem:
                    retired = pack_retirement(Retirement(Cause.BEHIND, self._journal_problem))
                    self._db.execute("UPDATE state SET burnt = ?, complete = 0", (retired,))
                self.view = view_of(self._db)
                self._reader = open_reader(path)
                self._reader.execute(f"PRAGMA cache_size = -{LOAD_CACHE_KIB}")
                self._reader.execute("SELECT 1 FROM state").fetchone()
                self._runs = Runs(self._reader)
            except sqlite3.Error as error:
                raise StoreError(f"{path}: {describe_error(error)}") from error
            lacking = partial(missing_bytes, path.parent, free_min_bytes, 1)
            self.lists = ListFolder(lists_folder(path), lacking)
            self.tap = CommitTap(self.view.state)
            on_failure.pop_all()

    # --- reading --------------------------------------------------------------------------------

    def current_view(self) -> View:
        """The newest state, which later commits do not change."""
        with self._viewing:
            return self.view

    @contextmanager
    def snapshot(self, reader: sqlite3.Connection) -> Iterator[SqliteSnapshot]:
        """The newest state, read through a connection that has no other user meanwhile."""
        while True:
            view = self.current_view()
            reader.execute("BEGIN")
            try:
                # Retry if a flush has moved the tables past the view.
                if reader.execute("SELECT commits FROM state").fetchone()[0] <= view.number:
                    yield SqliteSnapshot(reader, view, self._index, self._stamps)
                    return
            finally:
                reader.execute("ROLLBACK")

    def tail(self) -> TailSnapshot:
        """The end of the newest state's log. Raises BeyondTail if it is not in memory."""
        return TailSnapshot(self.current_view(), self._stamps)

    def state(self) -> State:
        """The durable state."""
        return self.view.state

    @property
    def cells(self) -> int:
        """How many cells are stored."""
        return self.view.cells

    def load(self, reads: ReadSet) -> WorkingSet:
        """Read cells, totals and groups; None for those never written. For the writer thread.

        Raises:
            DamagedCell: a cell is corrupt.
        """
        # No transaction is needed: a concurrent flush only writes what the view's memtables hide.
        with self._viewing:
            view, runs = self.view, self._runs
        return load(view, runs, self._index, reads)

    def record_counts(self) -> Iterable[tuple[bytes, int]]:
        """How many records each space has. Call before the first commit."""
        return record_counts(self._reader)

    def index_keys(self, added: Collection[bytes], removed: Collection[bytes]) -> None:
        """Change which buckets are indexed in memory. Does not wait: loads work either way."""
        self._tables.thread.submit(self._index.select, self._db, added, removed)

    def changed_after(self, lsn: int) -> Iterable[Key] | None:
        """The cells that have changed above an lsn; None if unknown. For the writer thread."""
        if self._deleted_lsn >= lsn or not self.view.has_log_after(lsn):
            return None
        return (key for _, key, _ in self.view.log_after(lsn))

    # --- committing -----------------------------------------------------------------------------

    def commit(self, before: State, outcome: Outcome) -> None:
        """Make an outcome durable, as one record of the journal.

        Args:
            before: the state that the outcome was applied to.

        Raises:
            OSError, OverflowError, sqlite3.Error: nothing was changed.
            StoreError: it is unknown whether it was stored. The process must exit.
        """
        self._make_room()
        with self._committing:
            view, state = self.view, outcome.state
            written = {row[:3] for row in outcome.rows} if outcome.deleted else ()
            deleted = [row[:3] for row in outcome.deleted if row[:3] not in written]
            cells = view.cells + outcome.new_cells - len(deleted)
            changes = _changes(before, outcome, deleted, view.number + 1, cells)
            self._append(changes, state)
            if deleted:
                self._deleted_lsn = state.lsn
                for memtable in view.memtables:
                    memtable.lacks_records |= any(
                        memtable.find(*key, view.number) for key in deleted
                    )
            memtable, size = self._memtable, self._memtable.size
            memtable.put(
                changes.number,
                before.lsn,
                outcome.rows,
                outcome.totals,
                deleted,
                outcome.implied,
                outcome.counters,
            )
            memtable.late.update(outcome.late)
            self._stamps.add(before.lsn, state.lsn, outcome.rows, *outcome.counters[1:])
            with self._viewing:
                recent = self.view.recent.after(before, outcome)
                self.view = View(state, changes.number, cells, self._memtables(), recent)
        if self._rewriter.is_running:
            time.sleep(self._rewriter.needs_s * (memtable.size - size) / (MEMTABLE_BYTES_MAX or 1))

    def drop_spaces(self, spaces: Sequence[bytes]) -> int:
        """Remove whole spaces in one commit, whatever their size; returns how many cells they had.

        Their counts come from the tables, so any of their cells in memory are flushed first.

        Raises:
            OSError, StoreError, sqlite3.Error: as `commit`.
        """
        with self._committing:
            if not self.view.spaces().isdisjoint(spaces):
                self.flush()
            view = self.view
            stored = Runs(self._reader, view.dropped_runs())
            runs = {run for space in spaces for run in stored[space]}
            if not runs:
                return 0
            sums = stored_sums(self._reader, runs)
            state = replace(view.state, records=view.state.records - sums.records)
            number, cells = view.number + 1, view.cells - sums.cells
            changes = Changes(number, state.lsn, numbers_of(state, cells), dropped=[*spaces])
            self._append(changes, state)
            self._deleted_lsn = state.lsn
            memtable = self._memtable
            memtable.drop(spaces)
            memtable.dropped_runs = {**memtable.dropped_runs, **dict.fromkeys(runs, number)}
            with self._viewing:
                self._change_runs(View(state, number, cells))
            return sums.cells

    def _change_runs(self, view: View) -> None:
        """Publish a view after runs were added or dropped. Call with `_viewing` held."""
        self.view = view._replace(memtables=self._memtables())
        self._runs = Runs(self._reader, self.view.dropped_runs())

    def _memtables(self) -> tuple[Memtable, ...]:
        return (self._memtable, *(sealed.memtable for sealed in reversed(self._sealed)))

    def _append(self, changes: Changes, state: State) -> None:
        """Make a commit durable, given the state after it."""
        if self._journal is None:
            journal = Journal(self.path, self.view.state.boot)
            journal.begin(self.view.number + 1)
            self._journal = journal
        try:
            encoded = self._journal.append(changes)
        except (OSError, StoreError):
            self.tap.note_failure()
            raise
        if self._last_commit is not None:
            self._last_commit.write(state.lsn)
        self.tap.add(encoded, state)

    def _make_room(self) -> None:
        """Start the flush of a full memtable, and block while the memtables are too large.

        Raises:
            OSError, StoreError, sqlite3.Error: the flush failed, so the commit is rejected.
        """
        size = sum([memtable.size for memtable in self.view.memtables])
        if size > MEMTABLES_MAX * MEMTABLE_BYTES_MAX:
            self._reserved_until = 0.0
            self._rewriter.interrupt()  # it can take minutes, and is retried later
            self._tables.thread.submit(self._flush).result()
        if self._memtable.size > MEMTABLE_BYTES_MAX and not self.tables_are_reserved:
            with self._committing:
                self._seal(is_routine=True)
            self._tables.thread.submit(self._flush)

    # --- writing the tables ---------------------------------------------------------------------

    def flush_sealed(self) -> bool:
        """Wait for a running flush, or repeat a failed one; returns whether there was one.

        Raises:
            OSError, StoreError, sqlite3.Error: as `flush`.
        """
        if not self._sealed:
            return False
        self._tables.thread.submit(self._flush).result()
        return True

    def flush(self, *, is_routine: bool = False) -> None:
        """Write all commits so far to the tables. Any thread may call this.

        Args:
            is_routine: nothing needs the result soon, so requests get the CPU first.

        Raises:
            OSError, StoreError, sqlite3.Error: they remain in the journal for a later flush.
        """
        self.flush_sealed()  # after a failure, one more memtable would not help
        with self._committing:
            self._seal(is_routine=is_routine)
        self._tables.thread.submit(self._flush).result()

    def _seal(self, *, is_routine: bool = False) -> None:
        """Start the next memtable and the next journal segment.

        A segment that ends in a commit with an unknown outcome is left to the next process.
        Flushing it could put the tables ahead of this process's state.
        """
        journal = self._journal
        if journal is None or journal.segment.is_empty or journal.is_uncertain:
            return
        segment = journal.segment
        try:
            journal.begin(self.view.number + 1)
        except OSError:
            if not self._tables.is_stopping:
                raise
            self._journal = None  # the folder was removed; `copy_to` saves the data
        began_s, self._memtable_began_s = self._memtable_began_s, time.monotonic()
        filled_s = self._memtable_began_s - began_s
        idle_s = min(IDLE_S_MAX, IDLE_SHARE * filled_s) if is_routine else 0.0
        with self._viewing:
            newest = View(*self.view[:3])
            self._sealed.append(Sealed(self._memtable, segment, newest, idle_s))
            self._memtable = Memtable()
            self.view = self.view._replace(memtables=self._memtables())

    def _flush(self) -> None:
        """Flush the sealed memtables. Runs on the tables' thread."""
        with self._viewing:
            sealed = list(self._sealed)
        if not sealed:
            return
        began = time.monotonic()
        self._tables.flush(sealed)
        for memtable, *_ in sealed:  # the index must know their keys before they are released
            keyed = {
                space for space, in_space in memtable.spaces.items() if in_space.record_suffixes
            }
            self._index.refresh(self._db, keyed | memtable.dropped)
        with self._viewing:
            self._sealed = self._sealed[len(sealed) :]
            is_idle = self.view.number == sealed[-1].view.number  # then `recent` is released too
            self._change_runs(sealed[-1].view if is_idle else self.view)
        for each in sealed:
            each.segment.remove()
        changes = sum(len(each.memtable.log) for each in sealed)
        log.debug("flushed", changes=changes, ms=round((time.monotonic() - began) * 1_000))

    def _on_tables(
        self, job: Callable[[sqlite3.Connection], Done], *, after_flush: bool = False
    ) -> Done:
        """Change the tables in one transaction, on their thread.

        Raises:
            sqlite3.Error: nothing was changed; also during a vacuum, which would block the caller.
        """
        if self._rewriter.is_running:
            raise sqlite3.OperationalError("a VACUUM is in progress")
        if after_flush:
            self.flush()
        return self._tables.thread.submit(self._tables.transaction, job).result()

    def sweep(self) -> set[int]:
        """Delete one slice of the rows of dropped runs; returns the runs that still have rows.

        Raises:
            sqlite3.Error: nothing was changed.
        """

        def run() -> set[int]:
            if garbage(self._db):
                self._tables.transaction(lambda db: sweep(db, SWEEP_ROWS))
            return garbage(self._db)

        return self._tables.thread.submit(run).result()

    def vacuum(self) -> bool:
        """Rewrite the database (rewrite.py), so that no file contains what was deleted before.

        Returns whether the write-ahead log is empty too; a reader may hold it.

        Raises:
            StoreError, sqlite3.Error: no cell was changed; also if writes interrupted it.
        """
        self.flush()
        remove_unused(self.path)
        return self._tables.thread.submit(self._rewriter.run, "rewrite").result()

    def truncate_wal(self) -> bool:
        """Empty the write-ahead log; returns False if a reader still needs it."""
        return self._tables.thread.submit(self._rewriter.run, "truncate").result()

    def repair(self, rows: Sequence[Row], fix: SumsFix | None = None) -> int:
        """Replace corrupt cells with rows and correct sums, in one transaction.

        The cells get new log entries, and their totals are recomputed. Returns how many changed.

        Raises:
            sqlite3.Error: nothing was changed.
        """

        def change(db: sqlite3.Connection) -> int:
            changed = sum([repair_cell(db, row) for row in rows])
            if fix is not None:
                correct(db, fix)
            return changed

        with self._committing:
            changed = self._on_tables(change, after_flush=True)
            self.tap.note_gap()
            keys = [*(row.key for row in rows), *(fix.dropped if fix else ())]
            spaces, state = {key[0] for key in keys}, self.view.state
            bans = None if BANS_SPACE in spaces else state.bans
            erased = None if ERASED_SPACE in spaces else state.erased
            view = self._tables.thread.submit(view_of, self._db, bans, erased).result()
            with self._viewing:
                self._change_runs(view)
        return changed

    def tables_written(self) -> Future[None]:
        """Return a future that completes after the jobs now queued for the tables.

        Routine flushes are then deferred briefly, so that the caller's operation does not block the
        writer thread behind the next one.
        """

        def reserve() -> None:
            self._reserved_until = time.monotonic() + RESERVED_S

        return self._tables.thread.submit(reserve)

    @property
    def tables_are_reserved(self) -> bool:
        """Whether routine flushes should wait: see `tables_written`."""
        return time.monotonic() < self._reserved_until

    def mark_unchanged(self, mark: MarkUnchanged) -> bool:
        """Record that a window's live standings are those of a list.

        Earlier changes that are flushed afterwards undo that, which costs a comparison.

        Raises:
            sqlite3.Error: nothing was changed.
        """
        self._reserved_until = 0.0
        return self._on_tables(lambda db: mark_unchanged(db, mark))

    def change_derived(self, job: Callable[[sqlite3.Connection], Done]) -> Done:
        """Change derived tables (schema.py) in one transaction, without blocking commits.

        Raises:
            StoreError: nothing was changed; also if a vacuum outlasts `VACUUM_WAIT_S`.
        """
        if self._rewriter.is_running:
            wait([self._tables.thread.submit(lambda: None)], VACUUM_WAIT_S)
        try:
            return self._on_tables(job)
        except sqlite3.Error as error:
            raise StoreError(f"{self.path}: {describe_error(error)}") from error

    # --- startup and shutdown -------------------------------------------------------------------

    def _claim(self, identity: Identity) -> None:
        """Give a new file its identity; check an existing one's."""
        self._db.execute("BEGIN IMMEDIATE")
        self._db.execute(
            "INSERT OR IGNORE INTO state (id, ring, agent, region, inc, log, boot, seq, lsn, hlc,"
            " cells, complete) VALUES (1, ?, ?, ?, ?, ?, 0, 0, 0, 0, 0, 0)",
            (identity.ring, identity.agent, identity.region, identity.inc, identity.log),
        )
        row = self._db.execute("SELECT ring, agent, region FROM state").fetchone()
        expected = (identity.ring, identity.agent, identity.region)
        self._db.execute("ROLLBACK" if row != expected else "COMMIT")
        if row != expected:
            raise StoreError(
                f"{self.path}: belongs to ring {row[0]!r}, agent {row[1]!r}, region {row[2]!r},"
                f" not to {expected}; give each agent its own data_dir"
            )

    @property
    def life(self) -> LastProcess:
        """The last process that wrote to the file."""
        self.flush()
        row = self._db.execute(
            "SELECT inc, log, boot, nonce, clean, burnt, seq, lsn FROM state"
        ).fetchone()
        inc, log, boot, nonce, clean, retired, seq, lsn = row
        return LastProcess(inc, log, boot, nonce, bool(clean), unpack_retirement(retired), seq, lsn)

    def begin(
        self,
        nonce: int,
        new_log: int | None = None,
        retired_because: Retirement | None = None,
        above: int = 0,
        new_inc: int | None = None,
        incomplete: bool = False,
    ) -> Boot:
        """Record the start of this process, before it writes anything else.

        Args:
            nonce: this process's random number.
            new_log: a new log id, if the old one must not be reused.
            retired_because: why the incarnation is retired; None if it is not.
            above: a boot number that peers know; this process gets a higher one.
            new_inc: a new incarnation, for a file in which no process has started yet.
            incomplete: the file may lack what this agent has acknowledged.
        """
        self.flush()
        boot = Boot(max(self.view.state.boot.number, min(above, 1 << 62)) + 1, nonce)
        number, former = max(self.view.number, 1), self._old_journal
        if self._journal is not None:
            former = [*former, self._journal.segment]
        # Create the journal first: after a crash here, the old one still matches the stored boot.
        journal = Journal(self.path, boot)
        journal.begin(number + 1)
        self._journal = journal
        self._db.execute(
            "UPDATE state SET boot = ?, nonce = ?, clean = 0, burnt = ?, log = ifnull(?, log),"
            " inc = ifnull(?, inc), complete = complete > ?, commits = ?",
            (*boot, pack_retirement(retired_because), new_log, new_inc, incomplete, number),
        )
        self.view = view_of(self._db, self.view.state.bans, self.view.state.erased)
        end_journal(former, is_needed=bool(self._journal_problem))
        self._old_journal, self._journal_problem = [], ""
        return boot

    def note_commits(self) -> None:
        """Let the next process resume after a crash: see last_commit.py. Call after `begin`."""
        self._last_commit = LastCommitNote(self.path.parent, self.view.state.boot.nonce)
        self._last_commit.write(self.view.state.lsn)

    def end(self) -> None:
        """Flush, and record a clean shutdown. This is the last write of a process.

        A concurrent commit stays in the journal for the next start, and the shutdown is not clean.
        """
        self._tables.is_stopping = True
        self._rewriter.interrupt()
        self.flush()
        with self._committing:
            if self._journal is not None and not self._journal.segment.is_empty:
                return
            self._db.execute("UPDATE state SET clean = 1")
            remove_notes(self.path.parent)
            if self._journal is not None:
                self._journal.segment.remove()
                self._journal = None

    def close(self) -> None:
        """Flush and close the files; SQLite's write-ahead log is checkpointed into the database."""
        if self._is_closed:
            return
        self._is_closed = True
        with suppress(OSError, StoreError, sqlite3.Error):
            self.flush()
        self._tables.thread.shutdown()
        for segment in (*self._old_journal, *([self._journal.segment] if self._journal else [])):
            os.close(segment.file)
        with self._committing:
            if self._last_commit is not None:
                self._last_commit.close()
        self.lists.close()
        self._reader.close()
        self._tables.close()

    def copy_to(self, path: Path) -> None:
        """Copy the database durably into a new file, even if its own file was removed."""
        self.flush()
        with closing(sqlite3.connect(path)) as copy:
            copy.execute("PRAGMA fullfsync = ON")
            self._db.backup(copy)

    def corruption_error(self, error: sqlite3.Error) -> StoreError | None:
        """The error to exit with if the file is corrupt; otherwise None."""
        return StoreError(f"{self.path}: {describe_error(error)}") if is_corruption(error) else None


def _migration_log(path: Path) -> Progress:
    """Logs each migration's progress, at most once per percent."""
    logged: set[tuple[str, int]] = set()

    def report(migration: str, done: int, total: int) -> None:
        percent = 100 * done // total
        if (migration, percent) not in logged:
            logged.add((migration, percent))
            log.info("migration_progress", path=str(path), migration=migration, percent=percent)

    return report


def _changes(
    before: State, outcome: Outcome, deleted: list[Key], number: int, cells: int
) -> Changes:
    """Build a commit's journal record."""
    state = outcome.state
    changes = Changes(
        number,
        before.lsn,
        numbers_of(state, cells),
        outcome.rows,
        [
            (*member, total and columns_of(total))
            for member, total in outcome.totals.items()
            if deleted or total is None or total.slots > 1  # others have no row in `totals`
        ],
        deleted,
        [*outcome.late],
        [*state.bans.lifted(before.bans, outcome.rows)],
        counters=outcome.counters,
    )
    if state.vv is not before.vv:
        changes.vv = _changed_entries(before.vv, state.vv)
    if state.seen is not before.seen:
        changes.seen = _changed_entries(before.seen, state.seen)
    if state.fences is not before.fences:
        changes.fences = _changed_entries(before.fences, state.fences)
    if state.cursors is not before.cursors:
        changes.cursors = _changed_entries(before.cursors, state.cursors)
        changes.forgotten = [*(before.cursors.keys() - state.cursors.keys())]
    return changes


def _changed_entries(before: Mapping[int, Known], now: Mapping[int, Known]) -> dict[int, Known]:
    """The entries that were added or changed, usually few among many incarnations."""
    return {key: value for key, value in now.items() if before.get(key) != value}
