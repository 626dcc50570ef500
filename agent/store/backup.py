"""Backups and bootstrap snapshots: a consistent copy of a database, without its identity.

Rows, version vector, cursors, lsns and fingerprints come from one consistent state, so the copy has
every write that its vector and cursors claim. The source's identity is only informational: a
restored database gets a new incarnation and a new log, and counts as incomplete until it has read
its peers' logs. A seed uses the same format to send an empty region its initial state.

backup_format.py defines the format. Files are created atomically.
"""

from __future__ import annotations

import os
import sqlite3
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

from agent.crdt.space import RING_SPACE
from agent.errors import StoreError
from agent.replica.membership import Ring
from agent.store.backup_format import (
    MAGIC,
    SQLITE_MAGIC,
    AsOf,
    Backup,
    Progress,
    begins_with,
    no_progress,
    pack,
    unpack,
    verify,
)
from agent.store.flush import end_journal, flush, recover, replay
from agent.store.gradual_files import remove_gradually, sync_step
from agent.store.identity import Identity
from agent.store.journal import Changes, Segment, segments
from agent.store.lists.folder import RestoredLists, list_files, lists_folder
from agent.store.lock import sync_file, sync_folder
from agent.store.log_blocks import purge_log
from agent.store.runs import sweep
from agent.store.schema import (
    APPLICATION_ID,
    CORRUPTION_REMEDY,
    checkpoint,
    describe_error,
    open_reader,
    open_writer,
)
from agent.store.scratch import scratch_folder
from agent.store.tables import Tables
from agent.store.writeback import write_out

SCHEDULED_FOLDER = "scheduled-backup"  # in the data directory, while a scheduled backup runs
RESTORE_NOTE = "restore.note"  # in the data directory, from a restore until the next start
UNREADABLE = "its data cannot be imported"
REPLAY_CACHE_KIB = 32 * 1024
ADVANCE_BYTES_MAX = 64 * 2**20  # of commits that are merged in memory before they are written
COPY_PAGES = 512  # 2 MiB per step; between steps, a copy reports progress and can be cancelled


class Adopted(NamedTuple):
    """A restored database: its new identity, the previous database's path, and its vector."""

    backup: Backup
    identity: Identity
    moved_to: Path | None
    vv: Mapping[int, int]


def write_backup(  # noqa: PLR0913 -- independent keyword options
    database: Path,
    target: Path,
    taken_ms: int,
    *,
    progress: Progress = no_progress,
    overwrite: bool = False,
    with_lists: bool = True,
    gradually: bool = False,
    as_of: AsOf | None = None,
    on_vector: Callable[[Mapping[int, int]], object] = lambda _vv: None,
) -> Backup:
    """Back up an agent's file, even while the agent writes to it.

    This also creates the snapshot from which a new agent starts (agent/gossip/snapshots.py), which
    omits the lists of final standings. They are read last, because a list exists before its
    certificate.

    Args:
        gradually: use the disk in short steps, so that a running agent's writes do not wait.
        as_of: the agent's freshness before this call, for the header.
        on_vector: called with the version vector of the copy.

    Raises:
        StoreError: `database` can't be read or is corrupt, or `target` exists or can't be written.
            No file is created.
    """
    if target.exists() and not overwrite:
        raise StoreError(f"{target}: already exists; choose another file or use --force")
    copy, temporary = _append_suffix(target, ".copy"), _append_suffix(target, ".part")

    def step(stage: str, done: int, total: int) -> None:
        if gradually:
            sync_step(copy, temporary)
        progress(stage, done, total)

    try:
        with _copied(database, copy, step) as journal:
            backup, vv = _without_identity(copy, journal, taken_ms, with_lists=with_lists)
        if not with_lists and lists_folder(database).exists():
            _forget_purges(copy)
        on_vector(vv)
        backup = replace(backup, as_of=as_of)
        if gradually:
            with copy.open("rb") as file:
                write_out(file.fileno())  # the pages that the journal's commits changed
        pack(
            backup, copy, temporary, step, list_files(lists_folder(database)) if with_lists else ()
        )
        temporary.replace(target)
        sync_folder(target.parent)
    except sqlite3.Error as error:  # for example, the copy's disk is full
        raise StoreError(f"{target}: cannot be written: {describe_error(error)}") from error
    except OSError as error:
        raise StoreError(f"{target}: cannot be written: {error.strerror or error}") from error
    finally:
        if gradually:
            remove_gradually(copy)
        _remove(copy)
        _remove(temporary)
    return backup


def advance(database: Path, backup: Backup, commits: Iterable[Changes]) -> Backup:
    """Apply an agent's later commits to its unpacked backup; returns the new header.

    Erasures also rewrite the file and the lists, which commits do not record. The result therefore
    keeps the backup's progress of erasures, so that a restored agent repeats that work.

    Raises:
        StoreError: a commit is missing, or the file cannot be written. It is then unusable.
    """
    from agent.replica.checkpoints import Checkpoint  # noqa: PLC0415 -- it loads all scoring rules

    def without_erasure_progress(changes: Changes) -> Changes:
        for stage in (Checkpoint.CONFIRMED, Checkpoint.ATTESTED):
            changes.cursors.pop(stage, None)
        return changes

    try:
        with closing(open_writer(database)) as connection:
            for setting in ("synchronous = OFF", "journal_mode = OFF"):
                connection.execute(f"PRAGMA {setting}")
            connection.execute(f"PRAGMA cache_size = -{REPLAY_CACHE_KIB}")
            identity = backup.inc, backup.log, backup.seq  # in case there is no new commit
            connection.execute("UPDATE state SET inc = ?, log = ?, seq = ?", identity)
            flush(connection, map(without_erasure_progress, commits), bytes_max=ADVANCE_BYTES_MAX)
            return _finish(connection, database, backup.taken_ms)
    except sqlite3.Error as error:
        raise StoreError(f"{database}: cannot be written: {describe_error(error)}") from error


def adopt(
    path: Path,
    database: Path,
    identity_above: Callable[[int], Identity],
    progress: Progress = no_progress,
    former_ring: str = "",
) -> Adopted:
    """Make an agent's database from a backup; an existing one is renamed, never deleted.

    The caller holds the folder's lock (agent/store/lock.py).

    Args:
        path: the backup, of this agent or of another one of its ring.
        database: the agent's `tallyring.db`.
        identity_above: given this agent's newest known incarnation, returns a later identity.
        former_ring: the backup's ring, if it differs from the new identity's.

    Raises:
        StoreError: the backup can't be used, or the folder can't be written. The previous database
            is intact, but a failure in the last steps leaves it under its new name.
    """
    backup, _ = verify(path, progress)
    fresh, lists = _append_suffix(database, ".new"), RestoredLists(lists_folder(database))
    try:
        _remove(fresh)
        unpack(path, backup, fresh, progress, lists.path_for)
        with closing(open_writer(fresh)) as connection:
            identity = _assign_identity(connection, path, backup, identity_above, former_ring)
            vv = Tables(connection).vv
            checkpoint(connection, "TRUNCATE")  # closing would hide a failure
        with fresh.open("rb+") as file:
            sync_file(file.fileno())
        moved_to = _move_aside(database)
        fresh.replace(database)
        sync_folder(database.parent)
        lists.publish()  # last: they may hold names that the replaced database had erased
    except sqlite3.Error as error:
        raise StoreError(f"{database}: cannot be written: {describe_error(error)}") from error
    except OSError as error:
        raise StoreError(f"{database}: cannot be written: {error.strerror or error}") from error
    finally:
        _remove(fresh)
        lists.discard()
    return Adopted(backup, identity, moved_to, vv)


@contextmanager
def opened(path: Path, progress: Progress = no_progress) -> Iterator[tuple[Backup, Tables]]:
    """Open the state in a backup or a `tallyring.db`, through a private copy.

    Raises:
        StoreError: the file can't be used.
    """
    with scratch_folder() as folder:
        copy = folder / "copy.db"
        if begins_with(path, MAGIC):
            backup, _ = verify(path, progress)
            unpack(path, backup, copy, progress)
        else:
            if not begins_with(path, SQLITE_MAGIC):
                raise StoreError(f"{path}: is neither a backup nor a tallyring.db")
            with (
                _copied(path, copy, progress, UNREADABLE) as journal,
                closing(open_writer(copy)) as connection,
            ):
                _complete(connection, journal)
                backup = _describe(connection, copy, path.stat().st_mtime_ns // 1_000_000)
        with closing(open_writer(copy)) as connection:
            connection.execute("BEGIN")
            _remove(copy)  # it stays readable, and a killed process leaves no data behind
            yield backup, Tables(connection)


def before_restore_path(database: Path) -> Path:
    """The first unused `.before-restore-N` path for a database."""
    number = 1
    while (candidate := _append_suffix(database, f".before-restore-{number}")).exists():
        number += 1
    return candidate


@contextmanager
def _copied(
    database: Path, copy: Path, progress: Progress, remedy: str = CORRUPTION_REMEDY
) -> Iterator[Sequence[Segment]]:
    """Copy a database that may be in use, in one read transaction, and yield its open journal.

    Args:
        remedy: advice for the error message if the database is corrupt.
    """
    if not database.is_file():
        raise StoreError(f"{database}: no such file")
    _remove(copy)
    journal = segments(database)  # opened first, so that a concurrent flush hides no commit
    try:
        _copy_tables(database, copy, progress, remedy)
        yield journal
    finally:
        for segment in journal:
            os.close(segment.file)


def _copy_tables(database: Path, copy: Path, progress: Progress, remedy: str) -> None:
    def report(_status: int, left: int, pages: int) -> None:
        progress("copy", pages - left, pages)

    try:
        with closing(open_reader(database)) as source, closing(sqlite3.connect(copy)) as target:
            # An explicit transaction pins the snapshot. Without it, every concurrent commit would
            # restart the copy.
            source.execute("BEGIN")
            tables = source.execute("SELECT count(*) FROM sqlite_master").fetchone()[0]
            owner = source.execute("PRAGMA application_id").fetchone()[0]
            if tables and owner != APPLICATION_ID:
                raise StoreError(f"{database}: is a SQLite file, but not a Tallyring database")
            target.execute("PRAGMA synchronous = OFF")  # the final file is synced later
            source.backup(target, pages=COPY_PAGES, progress=report, sleep=0)
            source.execute("COMMIT")  # the agent cannot checkpoint while this is open
            is_intact = target.execute("PRAGMA quick_check(1)").fetchone()[0] == "ok"
    except sqlite3.Error as error:
        raise StoreError(f"{database}: {describe_error(error, remedy)}") from error
    if not is_intact:
        # The check's output lists pages, which does not help an operator.
        raise StoreError(f"{database}: is corrupt (integrity check failed): {remedy}")


def _complete(copy: sqlite3.Connection, journal: Sequence[Segment]) -> str:
    """Replay a journal into a copy of its database.

    Returns why acknowledged writes may be missing from the copy; empty if none are.
    """
    copy.execute(f"PRAGMA cache_size = -{REPLAY_CACHE_KIB}")
    has_state = copy.execute("SELECT 1 FROM state").fetchone()
    return replay(copy, journal) if has_state else ""


def _without_identity(
    copy: Path, journal: Sequence[Segment], taken_ms: int, *, with_lists: bool
) -> tuple[Backup, Mapping[int, int]]:
    """Complete a copy and remove its identity; returns the backup's header and its vector."""
    with closing(open_writer(copy)) as connection:
        connection.execute("PRAGMA synchronous = OFF")  # or its checkpoint is one large sync
        problem = _complete(connection, journal)
        if problem:
            raise StoreError(
                f"the backup would lack acknowledged writes: {problem}; restart the agent,"
                " then back up again"
            )
        if not with_lists:  # in a backup of version 1, these rows mean that it has the lists
            connection.execute(
                "DELETE FROM finals"
                " WHERE (space, hash) NOT IN (SELECT space, hash FROM final_chunks)"
            )
        return _finish(connection, copy, taken_ms), Tables(connection).vv


def _forget_purges(copy: Path) -> None:
    """Make a restored agent purge again: lists that are stored apart may predate an erasure."""
    from agent.replica.checkpoints import Checkpoint  # noqa: PLC0415 -- it loads all scoring rules

    with closing(sqlite3.connect(copy)) as connection, connection:
        connection.execute("PRAGMA synchronous = OFF")
        stages = Checkpoint.CONFIRMED, Checkpoint.ATTESTED
        connection.execute("UPDATE cursors SET lsn = 0 WHERE log IN (?, ?)", stages)


def _finish(connection: sqlite3.Connection, copy: Path, taken_ms: int) -> Backup:
    """Remove a complete copy's dropped rows and its identity; returns the backup's header."""
    with connection:
        connection.execute("BEGIN")
        sweep(connection)
        purge_log(connection)
    backup = _describe(connection, copy, taken_ms)
    connection.execute(
        "UPDATE state SET inc = 0, log = 0, boot = 0, nonce = 0, clean = 0, burnt = '',"
        " seq = 0, complete = 0"
    )
    connection.execute("PRAGMA journal_mode = DELETE")  # this also empties the write-ahead log
    return replace(backup, database_bytes=copy.stat().st_size)


def _describe(connection: sqlite3.Connection, path: Path, taken_ms: int) -> Backup:
    row = connection.execute(
        "SELECT ring, agent, region, inc, seq, log, lsn, cells FROM state"
    ).fetchone()
    if row is None:
        raise StoreError(f"{path}: contains no data")
    return Backup(*row, taken_ms, path.stat().st_size)  # type: ignore[call-arg]  # 8 columns


def _assign_identity(
    connection: sqlite3.Connection,
    path: Path,
    backup: Backup,
    identity_above: Callable[[int], Identity],
    former_ring: str,
) -> Identity:
    """Give a restored database its new identity, in one transaction."""
    ring = Ring().with_rows(Tables(connection).rows_in(RING_SPACE))
    identity = identity_above(0)
    newest = ring.newest_inc(identity.agent)
    if identity.agent == backup.agent:
        newest = max(newest, backup.inc)
    if identity.inc <= newest:
        identity = identity_above(newest)
    if backup.ring != (former_ring or identity.ring):
        raise StoreError(
            f"{path}: belongs to ring {backup.ring!r}, but this agent is in {identity.ring!r}"
        )
    connection.execute("BEGIN IMMEDIATE")
    connection.execute(
        "UPDATE state SET ring = ?, agent = ?, region = ?, inc = ?, log = ?, boot = 0, nonce = 0,"
        " clean = 0, burnt = '', seq = 0, complete = 0",
        (identity.ring, identity.agent, identity.region, identity.inc, identity.log),
    )
    if backup.agent != identity.agent:
        # The backup has the peer's log up to this lsn. This agent's own former log needs no cursor,
        # because nothing writes to it any more.
        connection.execute(
            "REPLACE INTO cursors VALUES (?, ?, ?)", (backup.log, backup.agent, backup.lsn)
        )
    connection.execute("COMMIT")
    return identity


def _move_aside(database: Path) -> Path | None:
    """Keep a database under another name, after replaying its journal if possible."""
    if not database.exists():
        return None
    moved_to = before_restore_path(database)
    with suppress(sqlite3.Error, StoreError), closing(open_writer(database)) as connection:
        problem, journal = recover(connection, database)
        end_journal(journal, is_needed=bool(problem))
        connection.execute("PRAGMA wal_checkpoint(TRUNCATE)")
    for suffix in ("-wal", "-shm"):
        with suppress(FileNotFoundError):
            _append_suffix(database, suffix).rename(_append_suffix(moved_to, suffix))
    try:
        moved_to.hardlink_to(database)  # the original path stays valid until it is replaced
    except OSError:  # this file system has no hard links
        database.rename(moved_to)
    return moved_to


def _append_suffix(path: Path, suffix: str) -> Path:
    return path.with_name(path.name + suffix)


def _remove(path: Path) -> None:
    """Remove a temporary file and its SQLite auxiliary files."""
    for suffix in ("", "-wal", "-shm", "-journal"):
        _append_suffix(path, suffix).unlink(missing_ok=True)
