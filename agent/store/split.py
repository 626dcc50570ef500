"""Split: reduces a database to the members of one shard.

Each new shard starts as a restored copy of its parent (`adopt`), and keeps the data that all shards
share. Every agent splits its own file in the same way, so the results agree. Final standings are
not divided: shard 0 keeps their marks, and their lists do not move (lists/folder.py).
"""

from __future__ import annotations

import shutil
import sqlite3
from collections.abc import Callable, Iterable
from contextlib import closing, suppress
from dataclasses import replace
from pathlib import Path

from agent.boards.erasures import Erasures
from agent.boards.finals.protocol import FINAL_KINDS, SHARDED_KINDS
from agent.config import SHARDS, Config
from agent.crdt.fingerprint import fingerprint
from agent.crdt.sketch import SKETCH_MEMBER
from agent.crdt.slot import Kind
from agent.crdt.space import MARKS_SPACE, PROFILES_SPACE
from agent.errors import ConfigError, StoreError
from agent.replica.checkpoints import Checkpoint
from agent.replica.exchange import Cursor
from agent.shards import folder_of, shard_of
from agent.store import manual_clock
from agent.store.backup import RESTORE_NOTE, adopt, opened
from agent.store.identity import Identity
from agent.store.lists.folder import ListFolder, lists_folder
from agent.store.lists.list_file import chunk_count, rows_in, unpaced
from agent.store.lists.marks import certified_spaces, final_in
from agent.store.lists.old_rows import old_chunk, old_copies, old_spaces
from agent.store.lock import DATABASE, sync_folder
from agent.store.log_blocks import rebuild_log
from agent.store.runs import forget_empty, sweep
from agent.store.schema import checkpoint, describe_error, open_reader, open_writer, summarize_runs
from agent.store.snapshot import SqliteSnapshot
from agent.store.tables import Tables

NEW = ".new"  # the suffix of a folder that is being built
_OF_BOARDS = "space IN (SELECT id FROM spaces WHERE substr(space, 2, 1) <> x'7e')"


def check_shards(config: Config) -> None:
    """Fail at startup if a database with another shard count has newer scores.

    Raises:
        ConfigError: `ring.shards` was changed without `tallyring ring split`, or changed back.
    """
    shard_count = config.ring.shards
    for shard in config.served:
        if database := newer_database(config, shard, SHARDS):
            raise ConfigError(
                "ring.shards",
                f"shard {shard} of {shard_count} would lack scores that are in {database}",
                hint="run 'tallyring ring split' with --to after raising `ring.shards`; the"
                " shard count cannot be reduced; move that file away if it is no longer needed",
            )


def newer_database(config: Config, shard: int, counts: Iterable[int]) -> Path | None:
    """Find a database of one of these other shard counts with writes that the shard lacks."""
    shard_count, own_database = config.ring.shards, database_of(config, shard)
    for shards in (count for count in counts if count != shard_count):
        for other in range(shard % min(shard_count, shards), shards, min(shard_count, shards)):
            database = folder_of(config.agent.data_dir, other, shards) / DATABASE
            is_newer = database.exists() and (
                not own_database.exists() or lacks_writes(own_database, database)
            )
            if is_newer and not is_joining(database):
                return database
    return None


def is_joining(database: Path) -> bool:
    """Whether a database started empty and never joined, so that it has accepted no writes."""
    query = "SELECT cursors.lsn FROM cursors JOIN state USING (agent) WHERE cursors.log = ?"
    has_log = database.with_name(f"{database.name}-wal").exists()  # or a reader would create one
    uri = f"{database.resolve().as_uri()}?{'mode=ro' if has_log else 'immutable=1'}"
    with suppress(sqlite3.Error, StoreError), closing(sqlite3.connect(uri, uri=True)) as db:
        if Tables(db).vv and db.execute(query, (Checkpoint.JOINING,)).fetchone() != (1,):
            return False
        with opened(database) as (_, tables):  # with the commits in its journal
            return bool(tables.connection.execute(query, (Checkpoint.JOINING,)).fetchone() == (1,))
    return False


def missing_lists(database: Path) -> int:
    """How many current lists of final standings a shard has yet to fetch from its peers."""
    with (
        suppress(sqlite3.Error),  # the split reports a file that cannot be read
        closing(open_reader(database)) as db,
        closing(ListFolder(lists_folder(database), lambda _: 0)) as lists,
    ):
        snapshot = SqliteSnapshot(db)
        if old_spaces(db) or not snapshot.state.ring.peers_of(snapshot.state.agent):
            return 0
        return sum(
            current.hash not in lists.of(space)
            for space in certified_spaces(snapshot)
            for current in final_in(snapshot, space).kept_lists[:1]
        )
    return 0


def with_shards(config: Config, shards: int) -> Config:
    """The same configuration with another shard count."""
    return replace(config, ring=replace(config.ring, shards=shards))


def database_of(config: Config, shard: int) -> Path:
    """The path of a shard's database on this machine, which need not exist."""
    return folder_of(config.agent.data_dir, shard, config.ring.shards) / DATABASE


def lacks_writes(shard: Path, source: Path) -> bool:
    """Whether `source` has writes that `shard` lacks, such as writes made after the split.

    Returns False if a file is unreadable; its own shard reports that at startup.
    """
    with suppress(sqlite3.Error), closing(open_reader(shard)) as shard_db:
        known = dict(shard_db.execute("SELECT inc, seq FROM vv"))
        with closing(open_reader(source)) as source_db:
            vv = source_db.execute("SELECT inc, seq FROM vv")
            return any(seq > known.get(inc, 0) for inc, seq in vv)
    return False


def make_shard(
    backup: Path,
    former_folder: Path,
    database: Path,
    identity_above: Callable[[int], Identity],
    former_ring: str,
    part: tuple[int, int, int],
) -> int:
    """Create a shard's database. Its folder appears atomically.

    Args:
        backup: a backup of the shard that is split.
        former_folder: that shard's folder.
        former_ring: the name of that shard's ring.
        part: the last arguments of `keep_shard`.

    Returns how many cells it has.

    Raises:
        StoreError: the backup can't be used, or the folder can't be written.
    """
    folder = database.parent
    new = folder.with_name(folder.name + NEW)
    shutil.rmtree(new, ignore_errors=True)
    try:
        new.mkdir(parents=True, exist_ok=True)
        parent = adopt(backup, new / database.name, identity_above, former_ring=former_ring).backup
        with closing(open_writer(new / database.name)) as connection:
            cells = keep_shard(connection, Cursor(parent.log, parent.lsn), *part)
            connection.execute("VACUUM")  # also removes other shards' member names from the file
            checkpoint(connection, "TRUNCATE")  # closing would hide a failure
        for name in (manual_clock.FILE, RESTORE_NOTE):
            with suppress(FileNotFoundError):
                shutil.copy(former_folder / name, new)
        new.replace(folder)
        sync_folder(folder.parent)
    except sqlite3.Error as error:
        raise StoreError(f"{new}: cannot be written: {describe_error(error)}") from error
    except OSError as error:
        raise StoreError(f"{new}: cannot be written: {error.strerror or error}") from error
    return cells


def keep_shard(
    connection: sqlite3.Connection, parent: Cursor, shard: int, shards: int, factor: int = 2
) -> int:
    """Delete the members of other shards, in one transaction; returns how many cells are left.

    Args:
        parent: the end of the log of the shard that is split.
        shards: the new shard count, which is `factor` times the previous one.
    """

    def is_mine(member: bytes) -> bool:
        return shard_of(member, shards) == shard

    connection.create_function("is_mine", 1, is_mine, deterministic=True)
    connection.execute("BEGIN IMMEDIATE")
    _keep_final_marks(connection, shard, is_first_split=shards == factor)
    connection.executemany(
        "REPLACE INTO cursors SELECT ?, agent, ? FROM state",
        [(Checkpoint.PARENT_LOG, parent.log), (Checkpoint.PARENT_LSN, parent.lsn)],
    )
    sketch, top = SKETCH_MEMBER, bytes([Kind.TOP])
    connection.execute(
        f"DELETE FROM cells WHERE {_OF_BOARDS} AND CASE WHEN member <> ? THEN NOT is_mine(member)"  # noqa: S608 -- constants
        " ELSE substr(slot, 1, 1) = ? AND body <> x'' AND NOT is_mine(body) END",
        (sketch, top),
    )
    connection.execute(
        "DELETE FROM cells WHERE space IN (SELECT id FROM spaces WHERE space = ?)"
        " AND NOT is_mine(member)",
        (PROFILES_SPACE,),
    )
    connection.execute(f"DELETE FROM totals WHERE {_OF_BOARDS} AND NOT is_mine(member)")  # noqa: S608
    forget_empty(connection, Tables(connection).spaces())
    sweep(connection)
    rebuild_log(connection)
    sums = summarize_runs(connection)
    connection.execute("UPDATE state SET root = ?, cells = ?, facts = ?", sums)
    connection.execute("COMMIT")
    return sums.cells


def convert_before_split(database: Path, shards: int, *, dry_run: bool) -> None:
    """Move the final standings that an older version stored out of a stopped agent's database.

    Raises:
        StoreError: they belong to several shards, which only running agents can convert.
    """
    try:
        with (
            closing(open_reader(database)) as db,
            closing(ListFolder(lists_folder(database), lambda _: 0)) as lists,  # no disk reserve
        ):
            spaces = old_spaces(db)
            if spaces and shards > 1:
                raise StoreError(
                    f"{database}: holds final standings of an older version; run all agents of this"
                    f" version with ring.shards = {shards} until they log finals_converted"
                )
            for held in (held for space in spaces for held in old_copies(db, space)):
                if not dry_run and held.hash not in lists.of(held.space):
                    numbers = range(chunk_count(held.members))
                    chunks = (old_chunk(db, *held[:2], number) or b"" for number in numbers)
                    with suppress(ValueError):  # a corrupt list is fetched from a peer
                        lists.add(
                            held.space,
                            *rows_in(chunks),
                            Erasures,
                            unpaced,
                            members=held.members,
                            expected=held.hash,
                        )
    except sqlite3.Error as error:
        raise StoreError(f"{database}: {describe_error(error)}") from error


def _keep_final_marks(connection: sqlite3.Connection, shard: int, *, is_first_split: bool) -> None:
    """Leave the marks of final standings only in shard 0, under the kinds of a sharded ring."""
    connection.execute("DELETE FROM final_chunks")
    if shard:
        connection.execute("DELETE FROM final_feed")
    cells = connection.execute(
        "SELECT space, member, slot, major, minor, body FROM cells"
        " WHERE space IN (SELECT id FROM spaces WHERE space = ?)",
        (MARKS_SPACE,),
    ).fetchall()
    for run, space, slot, major, minor, body in cells:
        key, renamed = (run, space, slot), SHARDED_KINDS.get(slot[0])
        if not shard and renamed is not None and is_first_split:
            new = renamed.to_bytes() + slot[1:]
            mark = fingerprint((MARKS_SPACE, space, new, major, minor, body, 0, 0))
            connection.execute(
                "UPDATE cells SET slot = ?, print = ? WHERE (space, member, slot) = (?, ?, ?)",
                (new, mark, *key),
            )
        elif renamed is not None or (shard and slot[0] in FINAL_KINDS):
            connection.execute("DELETE FROM cells WHERE (space, member, slot) = (?, ?, ?)", key)
