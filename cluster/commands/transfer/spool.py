"""Holds validated rows in a temporary SQLite database, so that memory use stays constant."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from hashlib import sha256
from typing import NamedTuple

CACHE_KIB = 32 * 1024


class Row(NamedTuple):
    """A score or result. `score` is the stored integer, `data` is JSON, `line` is 0 for Redis."""

    line: int
    member: str
    score: int
    at_ms: int | None = None
    key: str = ""
    data: str | None = None


def temporary_database() -> sqlite3.Connection:
    """Open a private on-disk database that disappears even if the process is killed."""
    database = sqlite3.connect("")
    database.execute(f"PRAGMA cache_size = -{CACHE_KIB}")
    return database


class Spool:
    """Rows, unique by member and key.

    With `content_keys`, identical rows are separate results. Their keys depend on content and
    occurrence but not on row order. Boards store these keys: a change to their derivation would
    count repeated imports twice.
    """

    def __init__(self, *, content_keys: bool) -> None:
        self._content_keys = content_keys
        self._database = temporary_database()
        self._database.execute(
            "CREATE TABLE rows (line, member, score, at_ms, key, data, copies,"
            " PRIMARY KEY (member, key)) WITHOUT ROWID"
        )
        self.added = 0

    def add(self, row: Row) -> int | None:
        """Store a row, or return the line of an earlier row that contradicts it."""
        if self._content_keys:
            content = f"{row.member}\0{row.score}\0{row.data or ''}".encode()
            row = row._replace(key=f"import-{row.at_ms}-{sha256(content).hexdigest()[:16]}")
        self.added += 1
        stored = self._database.execute(
            "INSERT INTO rows VALUES (?, ?, ?, ?, ?, ?, 1)"
            " ON CONFLICT (member, key) DO UPDATE SET copies = copies + 1"
            " WHERE (score, at_ms, data) IS (excluded.score, excluded.at_ms, excluded.data)",
            row,
        )
        if stored.rowcount:
            return None
        query = "SELECT line FROM rows WHERE member = ? AND key = ?"
        return int(self._database.execute(query, (row.member, row.key)).fetchone()[0])

    def __len__(self) -> int:
        if self._content_keys:
            return self.added
        return int(self._database.execute("SELECT count(*) FROM rows").fetchone()[0])

    def __iter__(self) -> Iterator[Row]:
        return self._select("SELECT * FROM rows ORDER BY member, key")

    def newest(self) -> Row:
        """Return the row with the latest time."""
        return next(self._select("SELECT * FROM rows ORDER BY at_ms DESC LIMIT 1"))

    def close(self) -> None:
        """Delete the database."""
        self._database.close()

    def _select(self, query: str) -> Iterator[Row]:
        for *values, copies in self._database.execute(query):
            row = Row(*values)
            if self._content_keys:
                yield from (row._replace(key=f"{row.key}-{n + 1}") for n in range(copies))
            else:
                yield row
