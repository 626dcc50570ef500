"""Lists of final standings on simulated disks: the product's databases, as bytes in memory."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager
from functools import lru_cache

from agent.boards.erasures import Erasures
from agent.boards.finals.rows import FinalRow, ListHeader
from agent.store.lists.list_file import (
    ListReader,
    StoredList,
    chunk_count,
    rows_in,
    unpaced,
    write_list,
)

CHUNK_ROWS = 2  # so that a list of a few rows is sent in parts


def _memory() -> closing[sqlite3.Connection]:
    return closing(sqlite3.connect(":memory:", isolation_level=None))


def written(
    space: bytes, header: ListHeader, rows: Iterable[FinalRow], erased: Erasures
) -> tuple[StoredList, bytes]:
    """A new list without the erased names, and its database."""
    kept = (row.erased() if row.member and erased.closed(row.member) else row for row in rows)
    with _memory() as db:
        return write_list(db, space, header, kept, chunk_rows=CHUNK_ROWS), db.serialize()


@contextmanager
def opened(database: bytes) -> Iterator[ListReader]:
    """Read a list."""
    with _memory() as db:
        db.deserialize(database)
        yield ListReader(db)


@lru_cache(maxsize=256)
def chunks_of(database: bytes) -> tuple[bytes, ...]:
    """A list's chunks, as peers fetch them."""
    with opened(database) as reader:
        return tuple(map(reader.chunk, range(chunk_count(reader.summary.members, CHUNK_ROWS))))


def content_of(database: bytes) -> tuple[ListHeader, list[FinalRow]]:
    """A list's header and rows."""
    header, rows = rows_in(chunks_of(database))
    return header, [*rows]


def without_erased(database: bytes, erased: Erasures) -> bytes:
    """A list after the purge of erased names; the same object if it holds none."""
    with opened(database) as reader, _memory() as target:
        if not (chunks := reader.erased_chunks(erased.closed, None, unpaced)):
            return database
        reader.copy_without(target, erased.closed, chunks, unpaced)
        return target.serialize()
