"""Holds the rows of all files of an import in a temporary database while they are reshaped."""

from __future__ import annotations

import json
import sqlite3
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from itertools import starmap
from typing import NamedTuple

from cluster.commands.transfer.problems import Problems
from cluster.commands.transfer.spool import Row
from cluster.tables.errors import InputError

CACHE_KIB = 4 * 1024  # each sort of a query takes as much again, and rows are read in order
_ROW_COLUMNS = ", ".join(Row._fields)


class Reading(NamedTuple):
    """What a record says, even if it is invalid, as a row of totals often is.

    row: with `problems`, only its `line`, `source` and `time_text` are set.
    label: the member's cell.
    numbers: one per score column; None for an empty or unreadable cell.
    rounded: how many of them `--round` changed.
    """

    row: Row
    label: str = ""
    numbers: Sequence[float | None] = (None,)
    rounded: int = 0
    problems: Sequence[InputError] = ()


class StagedRow(NamedTuple):
    """A valid row, and its `position` in the stage."""

    position: int
    row: Row


class Stage:
    """The table `rows` of an empty database, with what the steps have found so far.

    Besides the fields of `Row`, the table has `position`, which orders the rows as they were read,
    and `label`, `amount` (the first number), `rounded` and `problems` from `Reading`. A row's
    problems do not count if it is removed because it `is_total`.

    `names` has the name of each source, by its index. `left_out` is as in `Source`, by that index.
    `problems` has those that belong to no single row.
    """

    def __init__(self, database: sqlite3.Connection) -> None:
        self.database = database
        self.names: dict[int, str] = {}
        self.left_out = defaultdict[int, Counter[str]](Counter)
        self.problems = Problems()
        self.warnings: list[str] = []
        database.execute(f"PRAGMA cache_size = -{CACHE_KIB}")
        database.execute(
            f"CREATE TABLE rows (position INTEGER PRIMARY KEY, {_ROW_COLUMNS},"
            " label, amount, rounded, is_total, problems)"
        )
        self._insert = f"INSERT INTO rows VALUES (NULL{', ?' * (len(Row._fields) + 5)})"  # noqa: S608

    def add(self, reading: Reading, *, is_total: bool) -> None:
        """Append a row."""
        row, label, numbers, rounded, problems = reading
        encoded = json.dumps([[str(each), each.answers] for each in problems]) if problems else None
        self.database.execute(self._insert, (*row, label, numbers[0], rounded, is_total, encoded))

    def reject(self, message: str, answers: Sequence[str] = ()) -> None:
        """Add to `problems`."""
        self.problems.add(InputError(message, answers))

    def has_invalid_rows(self) -> bool:
        """Whether any row has problems."""
        query = "SELECT 1 FROM rows WHERE problems IS NOT NULL LIMIT 1"
        return self.database.execute(query).fetchone() is not None

    def leave_out(self, reason: str, condition: str) -> None:
        """Delete the rows that meet an SQL condition, and count them in `left_out`."""
        counts = f"SELECT source, count(*) FROM rows WHERE {condition} GROUP BY source"  # noqa: S608
        for source, count in self.database.execute(counts).fetchall():
            self.left_out[source][reason] += count
        self.database.execute(f"DELETE FROM rows WHERE {condition}")  # noqa: S608

    def sorted_rows(self, order: str, condition: str = "TRUE") -> Iterator[StagedRow]:
        """Yield the rows that meet an SQL condition. All rows must be valid."""
        query = f"SELECT position, {_ROW_COLUMNS} FROM rows WHERE {condition} ORDER BY {order}"  # noqa: S608
        for position, *values in self.database.execute(query):
            yield StagedRow(position, Row(*values))

    def change_scores(self, scores: Iterable[tuple[int, int | None]], reason: str) -> None:
        """Set the scores at some positions. None leaves the row out, for that reason."""
        self.database.execute("CREATE TABLE changes (position INTEGER PRIMARY KEY, score)")
        self.database.executemany("INSERT INTO changes VALUES (?, ?)", scores)
        self.leave_out(reason, "position IN (SELECT position FROM changes WHERE score IS NULL)")
        self.database.execute(
            "UPDATE rows SET score = (SELECT score FROM changes WHERE position = rows.position)"
            " WHERE position IN (SELECT position FROM changes)"
        )
        self.database.execute("DROP TABLE changes")

    def count(self, source: int) -> int:
        """The number of a source's rows and problems."""
        query = "SELECT count(*) FROM rows WHERE source = ?"
        return int(self.database.execute(query, (source,)).fetchone()[0])

    def rounded(self) -> int:
        """The number of values in the remaining rows that `--round` changed."""
        return int(self.database.execute("SELECT total(rounded) FROM rows").fetchone()[0])

    def rows(self, source: int) -> Iterator[Row | InputError]:
        """Yield a source's rows and problems, in the order of the file."""
        query = f"SELECT problems, {_ROW_COLUMNS} FROM rows WHERE source = ? ORDER BY position"  # noqa: S608
        for problems, *values in self.database.execute(query, (source,)):
            yield from starmap(InputError, json.loads(problems)) if problems else [Row(*values)]

    def place(self, row: Row) -> str:
        """The file and the line of a row."""
        return f"{self.names[row.source]}:{row.line}"
