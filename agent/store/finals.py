"""Copies of finals: store the standings of closed windows in chunks of rows.

They are no cells: a copy is what an agent made of its own cells, or fetched and checked against a
certificate's hash, and never changes but for the names of the erased. It is complete once its row
in `finals` is there, which is written with its last chunk.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Collection, Iterable, Iterator
from typing import NamedTuple

from agent.boards.final_rows import FinalRow, unpack_chunk
from agent.boards.finals import Final, final_of
from agent.crdt.slot import Kind
from agent.crdt.space import MARKS_SPACE, NO_SHAPE
from agent.replica.final_marks import DeleteFinalChunks, StoreFinalChunks
from agent.store.lookup import above
from agent.store.reads import Snapshot
from agent.store.snapshot import SqliteSnapshot


class Held(NamedTuple):
    """A complete copy."""

    space: bytes
    hash: bytes
    members: int


def keep_or_discard(
    db: sqlite3.Connection, operation: StoreFinalChunks | DeleteFinalChunks
) -> bool:
    """Keep chunks or remove copies, within the writer's transaction; whether that changed any."""
    space = operation.space
    if isinstance(operation, DeleteFinalChunks):
        kept = {*operation.kept}
        hashes = hashes_of(db, space) - kept
        keys = [(space, each) for each in sorted(hashes)]
        db.executemany("DELETE FROM final_chunks WHERE space = ? AND hash = ?", keys)
        db.executemany("DELETE FROM finals WHERE space = ? AND hash = ?", keys)
        return bool(hashes)
    db.executemany(
        "REPLACE INTO final_chunks VALUES (?, ?, ?, ?)",
        [(space, operation.hash, number, chunk) for number, chunk in operation.chunks],
    )
    if operation.members is not None:
        db.execute(
            "REPLACE INTO finals VALUES (?, ?, ?, ?)",
            (space, operation.hash, operation.members, operation.late),
        )
    return True


def final_in(snapshot: Snapshot, space: bytes) -> Final:
    """What is said about the final of the window in a space."""
    return final_of(snapshot.slots_of(MARKS_SPACE, space))


def certified_versions(snapshot: Snapshot, spaces: Iterable[bytes]) -> dict[tuple[bytes, int], int]:
    """By window and version, the time of its first certificate."""
    first_ms: dict[tuple[bytes, int], int] = {}
    for space in spaces:
        for (version, _), (at_ms, _) in final_in(snapshot, space).certificates.items():
            first_ms[space, version] = min(at_ms, first_ms.get((space, version), at_ms))
    return first_ms


def held_of(snapshot: SqliteSnapshot, space: bytes) -> list[Held]:
    """The complete copies of a window."""
    return _held(snapshot, "WHERE space = ?", space)


def held_late(snapshot: SqliteSnapshot) -> list[Held]:
    """The complete copies from which the live standings may differ.

    Of bans that were lifted only the tables say it.
    """
    changed = [held for space in snapshot.late() for held in held_of(snapshot, space)]
    return sorted({*_held(snapshot, "WHERE late"), *changed})


def _held(snapshot: SqliteSnapshot, which: str, *values: bytes) -> list[Held]:
    rows = snapshot.connection.execute(
        f"SELECT space, hash, members FROM finals {which}",  # noqa: S608 -- constants
        values,
    )
    return [Held(*row) for row in rows]


def hashes_of(db: sqlite3.Connection, space: bytes) -> set[bytes]:
    """The hashes of all copies of a window, complete or not."""
    rows = db.execute(
        "SELECT DISTINCT hash FROM final_chunks WHERE space = ?"
        " UNION SELECT hash FROM finals WHERE space = ?",
        (space, space),
    )
    return {each for (each,) in rows}


def finals_lacking(
    snapshot: SqliteSnapshot, names: Collection[str], spaces: Iterable[bytes] | None = None
) -> dict[bytes, list[str]]:
    """By window, the agents that have not certified the final whose rows are here.

    An agent certifies only once it has the rows itself. `spaces`: all where None.
    """
    lacking = {}
    for space in snapshot.marked([Kind.CERTIFICATE]) if spaces is None else spaces:
        final = final_in(snapshot, space)
        told = final.in_force
        if told is None or told.hash not in {held.hash for held in held_of(snapshot, space)}:
            continue
        behind = [name for name in names if (told.version, name) not in final.certificates]
        if behind:
            lacking[space] = behind
    return lacking


def rows_of(snapshot: SqliteSnapshot, space: bytes, hash_: bytes) -> Iterator[FinalRow]:
    """All rows of a copy, in order.

    Raises:
        ValueError: a chunk can't be read.
    """
    rows = snapshot.connection.execute(
        "SELECT body FROM final_chunks WHERE space = ? AND hash = ? ORDER BY number",
        (space, hash_),
    )
    for (chunk,) in rows:
        yield from unpack_chunk(chunk)


def shapes_said(snapshot: SqliteSnapshot, prefix: bytes) -> list[bytes]:
    """The prefixes of a generation's spaces, one for each shape that has marks of finals.

    Shapes are few, and their windows may be very many: so one look-up each.
    """
    prefixes: list[bytes] = []
    after, end = prefix, above(prefix)
    while after < end:
        marks = snapshot.stored_after(MARKS_SPACE, (after, b""), (end, b""), 1)
        if not marks:
            break
        prefixes.append(marks[0].row.member[: len(prefix) + len(NO_SHAPE)])
        after = above(prefixes[-1])
    return prefixes


def chunk_of(snapshot: SqliteSnapshot, space: bytes, hash_: bytes, number: int) -> bytes | None:
    """One chunk of a copy; None if it is not stored."""
    row = snapshot.connection.execute(
        "SELECT body FROM final_chunks WHERE space = ? AND hash = ? AND number = ?",
        (space, hash_, number),
    ).fetchone()
    return None if row is None else bytes(row[0])


def chunks_after(
    snapshot: SqliteSnapshot, rowid: int, limit: int
) -> list[tuple[int, bytes, bytes, int, bytes]]:
    """The next chunks of all copies, as (rowid, space, hash, number, body)."""
    rows = snapshot.connection.execute(
        "SELECT rowid, space, hash, number, body FROM final_chunks WHERE rowid > ?"
        " ORDER BY rowid LIMIT ?",
        (rowid, limit),
    )
    return [(at, space, hash_, n, bytes(body)) for at, space, hash_, n, body in rows]
