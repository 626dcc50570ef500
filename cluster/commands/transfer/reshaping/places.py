"""Compares the ranks in a file with those that the board will give."""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Iterator

from agent.boards.definition import TIMED_TIES, Definition
from cluster.commands.common.terminal import plural
from cluster.commands.transfer.file_options import PLACE
from cluster.commands.transfer.spool import Row
from cluster.tables.errors import InputError
from cluster.tables.records import Record

_NUMBER = re.compile(r"\d{1,9}")
_THOUSANDS = re.compile(r"(?<=\d)[,.' ](?=\d{3})")


class Places:
    """The places that a file gives its rows. They replace those of the previous file."""

    def __init__(self, database: sqlite3.Connection, definition: Definition) -> None:
        self._database = database
        self._definition = definition
        database.execute("DROP TABLE IF EXISTS places")
        database.execute("CREATE TABLE places (score, place, at_ms, member, line)")

    def add(self, record: Record, row: Row) -> None:
        """Remember a row's place, such as `3`, `3rd` or `T3`, if it has one."""
        if place := _NUMBER.search(_THOUSANDS.sub("", str(record.values.get(PLACE, "")))):
            at_ms = row.at_ms if self._definition.tie_order in TIMED_TIES else None
            values = row.score, int(place[0]), at_ms, row.member, row.line
            self._database.execute("INSERT INTO places VALUES (?, ?, ?, ?, ?)", values)

    def problems(self, name: str) -> Iterator[InputError]:
        """Reject a place whose scores all beat those of the place before it.

        A place has several scores in a file with the rankings of several groups.
        """
        sign = -1 if self._definition.low else 1
        contradiction = self._database.execute(
            "SELECT line, place, place_before FROM ("
            " SELECT min(line) AS line, place, min(:sign * score) AS worst,"
            " lag(place) OVER ranks AS place_before,"
            " lag(max(:sign * score)) OVER ranks AS best_before"
            " FROM places GROUP BY place WINDOW ranks AS (ORDER BY place))"
            " WHERE worst > best_before LIMIT 1",
            {"sign": sign},
        ).fetchone()
        if contradiction:
            line, place, place_before = contradiction
            order, other = ("low", "high") if self._definition.low else ("high", "low")
            yield InputError(
                f"{name}:{line}: rank {place} would come before rank {place_before}, because"
                f" {order} scores win on this board; use a board with --order {other}, select"
                " another --score-column, or pass --no-ranks to ignore the file's ranks",
                ["--score-column COLUMN", "--no-ranks"],
            )

    def warnings(self) -> Iterator[str]:
        """Compare rows of equal score and time, which the board orders by ID or ranks equally."""
        ties, is_low = self._definition.tie_order, self._definition.low
        count, line = self._database.execute(
            "SELECT count(*), min(line) FROM ("
            " SELECT *, lag(place) OVER tie AS place_before, lag(member) OVER tie AS member_before"
            " FROM places WINDOW tie AS (PARTITION BY score, at_ms ORDER BY place, line))"
            " WHERE place > place_before AND member != member_before"
            " AND (? OR (member < member_before) = ?)",
            (ties == "shared", is_low),
        ).fetchone()
        if not count:
            return
        outcome = "gives them one rank" if ties == "shared" else "orders them by member ID"
        times = "later" if ties == "last" else "earlier"
        define = "" if ties in TIMED_TIES else "use a board with --ties first, and "
        yield (
            f"the file's order of equal scores is lost in {plural(count, 'row')}, first in line"
            f" {line}: the board {outcome}. To keep it, {define}add a column `at` with {times}"
            " times for better places, a minute apart within the window"
        )
