"""The rows of final standings that versions up to 0.3 stored in the main database.

They stay in the table `final_chunks` until agent/finals/conversion has made their lists.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable
from typing import NamedTuple

import msgspec
import zstandard

from agent.boards.finals.rows import CHUNK_BYTES_MAX, split_chunk, without_names
from agent.store.lists.list_file import StoredList

DELETED_CHUNKS_MAX = 200  # in one transaction
_ORIGINS_MARKER = b"origins1"
_decode_origins = msgspec.msgpack.Decoder(list[dict[int, int] | None]).decode


class OldChunk(NamedTuple):
    """A row of the table."""

    rowid: int
    space: bytes
    body: bytes


def old_spaces(db: sqlite3.Connection) -> list[bytes]:
    """The windows with rows."""
    query, spaces = "SELECT min(space) FROM final_chunks WHERE space > ?", [b""]
    while (space := db.execute(query, spaces[-1:]).fetchone()[0]) is not None:
        spaces.append(space)
    return spaces[1:]


def old_copies(db: sqlite3.Connection, space: bytes) -> list[StoredList]:
    """The complete copies of a window."""
    rows = db.execute(
        "SELECT space, hash, members FROM finals AS f WHERE space = ?"
        " AND EXISTS (SELECT 1 FROM final_chunks WHERE (space, hash) = (f.space, f.hash))",
        (space,),
    )
    return [StoredList(*row) for row in rows]


def old_chunk(db: sqlite3.Connection, space: bytes, hash_: bytes, number: int) -> bytes | None:
    """One chunk; None if it is missing or corrupt."""
    row = db.execute(
        "SELECT body FROM final_chunks WHERE (space, hash, number) = (?, ?, ?)",
        (space, hash_, number),
    ).fetchone()
    try:
        split_chunk(chunk := b"" if row is None else row[0])
    except ValueError:
        return None
    return chunk


def old_chunk_after(db: sqlite3.Connection, rowid: int) -> OldChunk | None:
    """The next chunk of any window."""
    row = db.execute(
        "SELECT rowid, space, body FROM final_chunks WHERE rowid > ? ORDER BY rowid LIMIT 1",
        (rowid,),
    ).fetchone()
    return None if row is None else OldChunk(*row)


def _trailer(chunk: bytes) -> bytes:
    """What a split appended to a chunk: a zstd frame, its length and a marker."""
    if not chunk.endswith(_ORIGINS_MARKER):
        return b""
    end = len(chunk) - len(_ORIGINS_MARKER) - 4
    return chunk[end - int.from_bytes(chunk[end : end + 4]) :]


def origins_in(chunk: bytes) -> list[dict[int, int] | None]:
    """For each row, its number before each split, by former shard count. Empty without splits."""
    if not (trailer := _trailer(chunk)):
        return []
    try:
        packed = zstandard.ZstdDecompressor().decompress(trailer, max_output_size=CHUNK_BYTES_MAX)
    except zstandard.ZstdError as error:
        raise ValueError(f"cannot read a chunk of the final standings: {error}") from error
    return _decode_origins(packed)


def remove_names(db: sqlite3.Connection, chunk: OldChunk, erased: Callable[[bytes], bool]) -> None:
    """Rewrite a chunk without the erased names, within a transaction."""
    if (kept := without_names(chunk.body, erased)) is not None:
        query = "UPDATE final_chunks SET body = ? WHERE rowid = ?"
        db.execute(query, (kept + _trailer(chunk.body), chunk.rowid))


def delete_chunks(db: sqlite3.Connection, space: bytes) -> bool:
    """Delete some chunks of a window, within a transaction; returns whether more may remain."""
    deleted = db.execute(
        "DELETE FROM final_chunks WHERE rowid IN"
        " (SELECT rowid FROM final_chunks WHERE space = ? LIMIT ?)",
        (space, DELETED_CHUNKS_MAX),
    )
    return deleted.rowcount == DELETED_CHUNKS_MAX
