"""Holds validated rows in a temporary SQLite database, so that memory use stays constant."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from hashlib import sha256
from itertools import count, groupby
from operator import itemgetter
from typing import NamedTuple

from cluster.commands.transfer.spellings import similar_groups, similar_members

CACHE_KIB = 32 * 1024
MINUTE_MS = 60_000


class Row(NamedTuple):
    """A score or result. `score` is the stored integer, `data` and `groups` are JSON.

    In an import into a family, `member` is the `row_name`, which includes the board.
    `line` is 0 for Redis, and `source` is the index of the row's source.
    `read_ms` is `at_ms` before a date was moved into its windows, and `named_data` is `data` if
    `--data-column` selected it. They identify a result, and are what version 0.2.0 stored.
    A row without `at_ms` has in `read_ms` the time of a column that is not imported, if any.
    `calendar_ms` is the time that version 0.3.0 stored. `time_text` is the cell, for messages.
    """

    line: int
    member: str
    score: int
    at_ms: int | None = None
    key: str = ""
    data: str | None = None
    read_ms: int | None = None
    named_data: str | None = None
    groups: str | None = None
    calendar_ms: int | None = None
    source: int = 0
    time_text: str = ""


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
            "CREATE TABLE rows (line, member, score, at_ms, key, data, read_ms, named_data,"
            " groups, calendar_ms, source, time_text, copies, position, part,"
            " PRIMARY KEY (member, key, part)) WITHOUT ROWID"
        )
        self.added = 0

    def add(self, row: Row, *, may_repeat: bool = True) -> Row | None:
        """Store a row, or return an earlier row that contradicts it or that it may not repeat."""
        part = ""  # separates results that differ only in data that is not part of their key
        if self._content_keys:
            content = f"{row.member}\0{row.score}\0{row.named_data or ''}".encode()
            row = row._replace(key=f"import-{row.read_ms}-{sha256(content).hexdigest()[:16]}")
            part = f"{row.at_ms} {row.data} {row.groups}"
        self.added += 1
        stored = self._database.execute(
            "INSERT INTO rows VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, 1, ?, ?)"
            " ON CONFLICT (member, key, part) DO UPDATE"
            " SET copies = copies + 1, position = iif(part = '', position, excluded.position)"
            " WHERE (score, at_ms, data) IS (excluded.score, excluded.at_ms, excluded.data)"
            " AND groups IS excluded.groups AND ?",
            (*row, self.added, part, may_repeat),
        )
        if stored.rowcount:
            return None
        query = "SELECT * FROM rows WHERE member = ? AND key = ?"
        earlier = self._database.execute(query, (row.member, row.key)).fetchone()
        return Row(*earlier[: len(Row._fields)])

    def replace(self, row: Row) -> None:
        """Store a row that `add` did not, in place of the earlier one."""
        changed = row.line, row.score, row.at_ms, row.data, row.groups, row.source, row.time_text
        self._database.execute(
            "UPDATE rows SET line = ?, score = ?, at_ms = ?, data = ?, groups = ?, source = ?,"
            " time_text = ? WHERE member = ? AND key = ?",
            (*changed, row.member, row.key),
        )

    def __len__(self) -> int:
        if self._content_keys:
            return self.added
        return int(self._database.execute("SELECT count(*) FROM rows").fetchone()[0])

    def __iter__(self) -> Iterator[Row]:
        rows = self._database.execute("SELECT * FROM rows ORDER BY member, key, source, line")
        for _, group in groupby(rows, itemgetter(1, 4)):
            numbers = count(1)
            for *values, copies, _, _ in group:
                row = Row(*values)
                if self._content_keys:
                    yield from (
                        row._replace(key=f"{row.key}-{next(numbers)}") for _ in range(copies)
                    )
                else:
                    yield row

    def last_of_each_time(self) -> Iterator[Row]:
        """Yield the last of each member's rows with one time, for a `latest` board.

        The board breaks ties by score. So the row gains a millisecond per row that it follows, and
        also wins if those were imported earlier. It stays in its minute, and thus in its windows,
        and before the member's next time.
        """
        groups = self._database.execute(
            "SELECT line, member, score, at_ms, key, data, NULL, NULL, groups, NULL, source,"
            " time_text, sum(iif(?, copies, 1)),"
            " lead(at_ms) OVER (PARTITION BY member ORDER BY at_ms),"
            " max(position)"  # selects the row that the plain columns come from
            " FROM rows GROUP BY member, at_ms",
            (self._content_keys,),
        )
        for *values, tied, next_ms, _ in groups:
            row = Row(*values)
            assert row.at_ms is not None
            end_ms = row.at_ms - row.at_ms % MINUTE_MS + MINUTE_MS
            end_ms = end_ms if next_ms is None else min(end_ms, next_ms)
            yield row._replace(at_ms=min(row.at_ms + tied, end_ms) - 1)

    def warnings(self) -> list[str]:
        """Name members and groups that occur in two spellings."""
        return [*similar_members(self._database, "rows"), *similar_groups(self._database, "rows")]

    def largest_sums(self, count: int) -> list[tuple[str, int]]:
        """The members whose rows add up to the most, with those sums."""
        sums = self._database.execute(
            "SELECT member, total(score * iif(?, copies, 1)) AS sum FROM rows GROUP BY member"
            " ORDER BY sum DESC, member LIMIT ?",
            (self._content_keys, count),
        )
        return [(member, int(total)) for member, total in sums]

    def newest(self) -> Row:
        """Return the row with the latest time."""
        newest = self._database.execute("SELECT * FROM rows ORDER BY at_ms DESC LIMIT 1")
        return Row(*newest.fetchone()[: len(Row._fields)])

    def close(self) -> None:
        """Delete the database."""
        self._database.close()
