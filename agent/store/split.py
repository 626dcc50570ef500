"""Split: leaves a database with the members of one shard.

It is that of a shard with more members, made anew for this one (`adopt`). What all shards have in
common stays. Each agent does the same with its own file, so all come to the same: also finals are
parted, each with a hash of its own, as if the shard had always been one.
"""

from __future__ import annotations

import shutil
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from dataclasses import replace
from pathlib import Path

from agent.boards.final_rows import (
    CHUNK_ROWS,
    FinalHash,
    FinalRow,
    pack_chunk,
    split_chunk,
    unpack_chunk,
)
from agent.boards.finals import PASSING_KINDS, Final, order_of
from agent.config import SHARDS, Config
from agent.crdt.fingerprint import fingerprint
from agent.crdt.sketch import SKETCH_MEMBER
from agent.crdt.slot import Kind
from agent.crdt.space import MARKS_SPACE, PROFILES_SPACE
from agent.errors import ConfigError, StoreError
from agent.shards import config_of, shard_of
from agent.store.archive import Progress, in_silence
from agent.store.backup import adopt
from agent.store.identity import Identity
from agent.store.lock import DATABASE, make_folder, sync_folder
from agent.store.runs import forget_empty, sweep
from agent.store.schema import checkpoint, damage, open_reader, open_writer, summarize_runs
from agent.store.snapshot import view_of
from agent.store.tables import Tables

NEW = ".new"  # behind the name of a folder that is being made
_OF_BOARDS = "space IN (SELECT id FROM spaces WHERE substr(space, 2, 1) <> x'7e')"


def check_shards(config: Config) -> None:
    """Refuse to begin where a database of another number of shards has newer scores.

    Raises:
        ConfigError: `ring.shards` was changed without `tallyring ring split`, or changed back.
    """
    now = config.ring.shards
    for shard in config.served:
        mine = config_of(config, shard).agent.data_dir / DATABASE
        for shards in (count for count in SHARDS if count != now):
            former = replace(config, ring=replace(config.ring, shards=shards))
            for other in range(shard % min(now, shards), shards, min(now, shards)):
                database = config_of(former, other).agent.data_dir / DATABASE
                if database.exists() and (not mine.exists() or lacks_writes(mine, database)):
                    raise ConfigError(
                        "ring.shards",
                        f"shard {shard} of {now} would lack scores that are in {database}",
                        hint="run 'tallyring ring split' after doubling `ring.shards`; the shard"
                        " count cannot be reduced; move that file away if it is no longer needed",
                    )


def lacks_writes(shard: Path, source: Path) -> bool:
    """Whether the database that was split was written to after this shard was made of it.

    Of a file that can't be read, the start of its own shard says what is wrong.
    """
    with suppress(sqlite3.Error), closing(open_reader(shard)) as mine:
        known = dict(mine.execute("SELECT inc, seq FROM vv"))
        with closing(open_reader(source)) as other:
            vv = other.execute("SELECT inc, seq FROM vv")
            return any(seq > known.get(inc, 0) for inc, seq in vv)
    return False


def make_shard(
    backup: Path,
    database: Path,
    identity_above: Callable[[int], Identity],
    former_ring: str,
    part: tuple[int, int],
    progress: Progress = in_silence,
) -> int:
    """Make a shard's database, in a folder that is there whole or not at all.

    Args:
        backup: of the shard that is split.
        former_ring: the name of that shard's ring.
        part: the shard, and how many there are now.

    Returns how many cells it has.

    Raises:
        StoreError: the backup can't be used, or the folder can't be written.
    """
    folder = database.parent
    new = folder.with_name(folder.name + NEW)
    shutil.rmtree(new, ignore_errors=True)
    try:
        make_folder(new)
        adopt(backup, new / database.name, identity_above, progress, former_ring)
        with closing(open_writer(new / database.name)) as connection:
            cells = keep_shard(connection, *part)
            connection.execute("VACUUM")  # the names of others are gone from the file as well
            checkpoint(connection, "TRUNCATE")  # closing would hide a failure
        new.replace(folder)
        sync_folder(folder.parent)
    except sqlite3.Error as error:
        raise StoreError(f"{new}: cannot be written: {damage(error)}") from error
    except OSError as error:
        raise StoreError(f"{new}: cannot be written: {error.strerror or error}") from error
    return cells


def keep_shard(connection: sqlite3.Connection, shard: int, shards: int) -> int:
    """Delete the members of other shards, in one transaction; returns how many cells are left."""

    def is_mine(member: bytes) -> bool:
        return shard_of(member, shards) == shard

    connection.create_function("is_mine", 1, is_mine, deterministic=True)
    connection.execute("BEGIN IMMEDIATE")
    _part_finals(connection, shard, shards)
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
    sums = summarize_runs(connection)
    connection.execute("UPDATE state SET root = ?, cells = ?, facts = ?", sums)
    connection.execute("COMMIT")
    return sums.cells


def _part_finals(connection: sqlite3.Connection, shard: int, shards: int) -> None:
    """Leave the finals with the members of this shard, and their certificates with new hashes."""
    erased = view_of(connection).state.erased

    def is_mine(row: FinalRow) -> bool:
        if row.member is None or erased.closed(row.member):  # a peer may lack the name
            return 2 * shard < shards
        return shard_of(row.member, shards) == shard

    parted: dict[tuple[bytes, bytes], tuple[bytes, int]] = {}
    finals = connection.execute("SELECT space, hash, late FROM finals").fetchall()
    for space, old, late in finals:
        rows = _rows_left(connection, space, old, is_mine, shards // 2)
        first = connection.execute(
            "SELECT body FROM final_chunks WHERE (space, hash, number) = (?, ?, 0)", (space, old)
        ).fetchone()
        rewards = None if first is None else split_chunk(first[0])[0]
        hash_, chunks, chunk = FinalHash(space, rewards), list[bytes](), list[FinalRow]()
        for row in rows:
            hash_.add(row)
            chunk.append(row)
            if len(chunk) == CHUNK_ROWS:
                chunks.append(pack_chunk(chunk, None if chunks else rewards))
                chunk.clear()
        if chunk or not chunks:  # a peer fetches one chunk even of a list without rows
            chunks.append(pack_chunk(chunk, None if chunks else rewards))
        connection.execute("DELETE FROM final_chunks WHERE space = ? AND hash = ?", (space, old))
        connection.execute("DELETE FROM finals WHERE space = ? AND hash = ?", (space, old))
        parted[space, old] = new, members = hash_.digest(), hash_.members
        # Also without rows: an uncertified shard would add its late entries to this version.
        connection.execute("REPLACE INTO finals VALUES (?, ?, ?, ?)", (space, new, members, late))
        connection.executemany(
            "REPLACE INTO final_chunks VALUES (?, ?, ?, ?)",
            [(space, new, number, each) for number, each in enumerate(chunks)],
        )
    _part_certificates(connection, parted)


def _rows_left(
    connection: sqlite3.Connection,
    space: bytes,
    hash_: bytes,
    is_mine: Callable[[FinalRow], bool],
    former_shards: int,
) -> Iterator[FinalRow]:
    """The rows of this shard, with their ranks among themselves; equal ranks stay equal.

    Args:
        former_shards: the shard count under which each row keeps its former number.
    """
    chunks = connection.execute(
        "SELECT body FROM final_chunks WHERE space = ? AND hash = ? ORDER BY number", (space, hash_)
    ).fetchall()
    number, rank, before = 0, 0, None
    for former, row in enumerate(row for (chunk,) in chunks for row in unpack_chunk(chunk)):
        if is_mine(row):
            number += 1
            rank = rank if row.rank == before else number
            before = row.rank
            origins = {**(row.origins or {}), former_shards: former}
            yield row._replace(rank=rank, origins=origins)


def _part_certificates(
    connection: sqlite3.Connection, parted: dict[tuple[bytes, bytes], tuple[bytes, int]]
) -> None:
    """Replace the finals' hashes in the certificates; unfinished certifications start again."""
    marks = connection.execute("SELECT id FROM spaces WHERE space = ?", (MARKS_SPACE,)).fetchone()
    if marks is None:
        return
    catalog = view_of(connection).state.catalog
    cells = connection.execute(
        "SELECT member, slot, major, minor, body FROM cells WHERE space = ?", marks
    ).fetchall()
    for space, slot, major, minor, content in cells:
        key = (*marks, space, slot)
        final = Final()
        final.take(slot, (major, minor, content))
        certificates = [certificate for _, certificate in final.certificates.values()]
        if slot[0] not in PASSING_KINDS and not certificates:
            continue
        new, members = b"", 0
        for certificate in certificates:
            new, members = parted.get((space, certificate.hash), (b"", 0))
        if not new:
            connection.execute("DELETE FROM cells WHERE (space, member, slot) = (?, ?, ?)", key)
            continue
        (old,) = certificates
        placed = catalog.placed(space)
        order = old.order or (None if placed is None else order_of(placed.encoding))
        body = old._replace(hash=new, members=members, order=order).packed()
        mark = fingerprint((MARKS_SPACE, space, slot, major, minor, body, 0, 0))
        connection.execute(
            "UPDATE cells SET body = ?, print = ? WHERE (space, member, slot) = (?, ?, ?)",
            (body, mark, *key),
        )
