"""Backups, and copies for new agents: one consistent snapshot of a file, without its identity.

Rows, version vector, cursors, lsns and fingerprints are of one read transaction, so that what the
vector and the cursors claim is there (docs/internals/protocol.md, I2 and I3). Who wrote it is
information only: a file that is made from a backup gets a new incarnation and a new log, and counts
as incomplete until the other agents' logs were read. The same format carries an empty region's
first state from a seed.

The format is agent/store/backup_format.py's. A file appears under its name whole or not at all.
"""

from __future__ import annotations

import os
import sqlite3
from collections.abc import Callable, Iterator, Mapping, Sequence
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
    in_silence,
    pack,
    unpack,
    verify,
)
from agent.store.flush import end_journal, recover, replay
from agent.store.gradual_files import remove_gradually, sync_step
from agent.store.identity import Identity
from agent.store.journal import Segment, segments
from agent.store.lists.folder import RestoredLists, list_files, lists_folder
from agent.store.lock import give, sync_file, sync_folder
from agent.store.log_blocks import purge_log
from agent.store.runs import sweep
from agent.store.schema import (
    APPLICATION_ID,
    ELSEWHERE,
    checkpoint,
    damage,
    open_reader,
    open_writer,
)
from agent.store.scratch import scratch_folder
from agent.store.tables import Tables
from agent.store.writeback import write_out

SCHEDULED_FOLDER = "scheduled-backup"  # in the data directory, while one is being made
RESTORE_NOTE = "restore.note"  # in the data directory, from a restore until the next start
UNREADABLE = "its data cannot be imported"
REPLAY_CACHE_KIB = 32 * 1024
COPY_PAGES = 512  # 2 MiB a step: how often progress is reported, and a copy can be cancelled


class Adopted(NamedTuple):
    """A database from a backup: its new identity, where the former one is, and its vector."""

    backup: Backup
    identity: Identity
    moved_to: Path | None
    vv: Mapping[int, int]


def write_backup(  # noqa: PLR0913 -- independent keyword options
    database: Path,
    target: Path,
    taken_ms: int,
    *,
    progress: Progress = in_silence,
    overwrite: bool = False,
    with_lists: bool = True,
    gradually: bool = False,
    as_of: AsOf | None = None,
    on_vector: Callable[[Mapping[int, int]], object] = lambda _vv: None,
) -> Backup:
    """Back up an agent's file, also while the agent writes to it.

    Also the snapshot with which a new agent joins (agent/gossip/snapshots.py), which omits the
    lists of final standings. They are read last, because a list exists before its certificate.

    Args:
        gradually: use the disk in short steps, so that a running agent's writes do not wait.
        as_of: of the agent before this call, for the header.
        on_vector: called with the version vector of the copy.

    Raises:
        StoreError: `database` can't be read or is damaged, or `target` exists or can't be written.
            There is no new file then.
    """
    if target.exists() and not overwrite:
        raise StoreError(f"{target}: already exists; choose another file or use --force")
    copy, batch = _beside(target, ".copy"), _beside(target, ".part")

    def step(stage: str, done: int, total: int) -> None:
        if gradually:
            sync_step(copy, batch)
        progress(stage, done, total)

    try:
        with _copied(database, copy, step) as journal:
            backup, vv = _without_identity(copy, journal, taken_ms, with_lists=with_lists)
        on_vector(vv)
        backup = replace(backup, as_of=as_of)
        if gradually:
            with copy.open("rb") as file:
                write_out(file.fileno())  # the pages that the journal's commits changed
        pack(backup, copy, batch, step, list_files(lists_folder(database)) if with_lists else ())
        batch.replace(target)
        sync_folder(target.parent)
    except sqlite3.Error as error:  # the disk filled up beside the copy
        raise StoreError(f"{target}: cannot be written: {damage(error)}") from error
    except OSError as error:
        raise StoreError(f"{target}: cannot be written: {error.strerror or error}") from error
    finally:
        if gradually:
            remove_gradually(copy)
        _remove(copy)
        _remove(batch)
    return backup


def adopt(
    path: Path,
    database: Path,
    identity_above: Callable[[int], Identity],
    progress: Progress = in_silence,
    former_ring: str = "",
) -> Adopted:
    """Make an agent's database from a backup; an existing one is renamed, never deleted.

    The caller holds the folder's lock (agent/store/lock.py).

    Args:
        path: the backup, of this agent or of another one of its ring.
        database: the agent's `tallyring.db`.
        identity_above: the newest incarnation that the backup knows of this agent -> who the new
            file belongs to, with an incarnation above that one.
        former_ring: of the backup, where that is another ring than the identity's.

    Raises:
        StoreError: the backup can't be used, or the folder can't be written. The database is then
            as before.
    """
    backup, _ = verify(path, progress)
    fresh, lists = _beside(database, ".new"), RestoredLists(lists_folder(database))
    try:
        _remove(fresh)
        unpack(path, backup, fresh, progress, lists.path_for)
        with closing(open_writer(fresh)) as connection:
            identity = _take_over(connection, path, backup, identity_above, former_ring)
            vv = Tables(connection).vv
            checkpoint(connection, "TRUNCATE")  # closing would hide a failure
        with fresh.open("rb+") as file:
            sync_file(file.fileno())
        give(fresh, database if database.exists() else database.parent)
        moved_to = _move_aside(database)
        fresh.replace(database)
        sync_folder(database.parent)
        lists.publish()  # last: they may hold names that the replaced database had erased
    except sqlite3.Error as error:
        raise StoreError(f"{database}: cannot be written: {damage(error)}") from error
    except OSError as error:
        raise StoreError(f"{database}: cannot be written: {error.strerror or error}") from error
    finally:
        _remove(fresh)
        lists.discard()
    return Adopted(backup, identity, moved_to, vv)


@contextmanager
def opened(path: Path, progress: Progress = in_silence) -> Iterator[tuple[Backup, Tables]]:
    """The state in a backup or a `tallyring.db`, read from a private copy.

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


def where_aside(database: Path) -> Path:
    """The name that a database would be moved to: the first one that is free."""
    number = 1
    while (aside := _beside(database, f".before-restore-{number}")).exists():
        number += 1
    return aside


@contextmanager
def _copied(
    database: Path, copy: Path, progress: Progress, remedy: str = ELSEWHERE
) -> Iterator[Sequence[Segment]]:
    """Copy a database that may be in use, as of one read transaction; its journal, open.

    Args:
        remedy: what to do where it is damaged.
    """
    if not database.is_file():
        raise StoreError(f"{database}: no such file")
    _remove(copy)
    journal = segments(database)  # first: what is flushed from now on is in the tables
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
            # An open transaction of its own keeps the copy to this snapshot: without one it would
            # begin anew with each commit in between.
            source.execute("BEGIN")
            tables = source.execute("SELECT count(*) FROM sqlite_master").fetchone()[0]
            owner = source.execute("PRAGMA application_id").fetchone()[0]
            if tables and owner != APPLICATION_ID:
                raise StoreError(f"{database}: is a SQLite file, but not a Tallyring database")
            target.execute("PRAGMA synchronous = OFF")  # the final file is synced later
            source.backup(target, pages=COPY_PAGES, progress=report, sleep=0)
            source.execute("COMMIT")  # the agent cannot checkpoint while this is open
            whole = target.execute("PRAGMA quick_check(1)").fetchone()[0] == "ok"
    except sqlite3.Error as error:
        raise StoreError(f"{database}: {damage(error, remedy)}") from error
    if not whole:
        # What the check says is several lines about pages, of no use to an operator.
        raise StoreError(f"{database}: is corrupt (integrity check failed): {remedy}")


def _complete(copy: sqlite3.Connection, journal: Sequence[Segment]) -> str:
    """Bring the commits of a journal into a copy of its database.

    Returns why acknowledged writes may be missing from the copy; empty if none are.
    """
    copy.execute(f"PRAGMA cache_size = -{REPLAY_CACHE_KIB}")
    has_state = copy.execute("SELECT 1 FROM state").fetchone()
    return replay(copy, journal) if has_state else ""


def _without_identity(
    copy: Path, journal: Sequence[Segment], taken_ms: int, *, with_lists: bool
) -> tuple[Backup, Mapping[int, int]]:
    """Remove the identity from a copy; returns the backup's header and its version vector."""
    with closing(open_writer(copy)) as connection:
        connection.execute("PRAGMA synchronous = OFF")  # or its checkpoint is one large sync
        damage_found = _complete(connection, journal)
        if damage_found:
            raise StoreError(
                f"the backup would lack acknowledged writes: {damage_found}; restart the agent,"
                " then back up again"
            )
        with connection:
            connection.execute("BEGIN")
            sweep(connection)
            purge_log(connection)
        if not with_lists:  # an older version would take these rows to mean that it has the lists
            connection.execute(
                "DELETE FROM finals"
                " WHERE (space, hash) NOT IN (SELECT space, hash FROM final_chunks)"
            )
        backup, vv = _describe(connection, copy, taken_ms), Tables(connection).vv
        connection.execute(
            "UPDATE state SET inc = 0, log = 0, boot = 0, nonce = 0, clean = 0, burnt = '',"
            " seq = 0, complete = 0"
        )
        connection.execute("PRAGMA journal_mode = DELETE")
    return replace(backup, database_bytes=copy.stat().st_size), vv


def _describe(connection: sqlite3.Connection, path: Path, taken_ms: int) -> Backup:
    row = connection.execute(
        "SELECT ring, agent, region, inc, seq, log, lsn, cells FROM state"
    ).fetchone()
    if row is None:
        raise StoreError(f"{path}: contains no data")
    return Backup(*row, taken_ms, path.stat().st_size)  # type: ignore[call-arg]  # 8 of 10 are its


def _take_over(
    connection: sqlite3.Connection,
    path: Path,
    backup: Backup,
    identity_above: Callable[[int], Identity],
    former_ring: str,
) -> Identity:
    """Give a database that came from a backup its new owner, in one transaction."""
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
        # All of that log's rows are here. No process writes to the agent's own former log any more.
        connection.execute(
            "REPLACE INTO cursors VALUES (?, ?, ?)", (backup.log, backup.agent, backup.lsn)
        )
    connection.execute("COMMIT")
    return identity


def _move_aside(database: Path) -> Path | None:
    """Give a database another name, once all of its commits are in it, where that can be done."""
    if not database.exists():
        return None
    aside = where_aside(database)
    with suppress(sqlite3.Error, StoreError), closing(open_writer(database)) as connection:
        trouble, journal = recover(connection, database)
        end_journal(journal, is_needed=bool(trouble))
        connection.execute("PRAGMA wal_checkpoint(TRUNCATE)")
    for suffix in ("-wal", "-shm"):
        with suppress(FileNotFoundError):
            _beside(database, suffix).rename(_beside(aside, suffix))
    try:
        aside.hardlink_to(database)  # it stays there until the new one replaces it
    except OSError:  # this file system has no links
        database.rename(aside)
    return aside


def _beside(path: Path, suffix: str) -> Path:
    return path.with_name(path.name + suffix)


def _remove(path: Path) -> None:
    """Remove a temporary file and what SQLite may have left beside it."""
    for suffix in ("", "-wal", "-shm", "-journal"):
        _beside(path, suffix).unlink(missing_ok=True)
