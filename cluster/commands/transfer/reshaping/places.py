"""Detects a file whose places order equal scores differently than the board will."""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Iterator

from agent.boards.definition import TIMED_TIES, Definition
from cluster.commands.terminal import plural
from cluster.commands.transfer.file_options import PLACE
from cluster.commands.transfer.spool import Row
from cluster.tables.records import Record

_NUMBER = re.compile(r"\d{1,9}")
_THOUSANDS = re.compile(r"(?<=\d)[,.' ](?=\d{3})")


class Places:
    """The places that a file gives its rows, in an empty database."""

    def __init__(self, database: sqlite3.Connection, definition: Definition) -> None:
        self._database = database
        self._definition = definition
        database.execute("CREATE TABLE places (score, place, at_ms, member, line)")

    def add(self, record: Record, row: Row) -> None:
        """Remember a row's place, such as `3`, `3rd` or `T3`, if it has one."""
        if place := _NUMBER.search(_THOUSANDS.sub("", str(record.values.get(PLACE, "")))):
            at_ms = row.at_ms if self._definition.tie_order in TIMED_TIES else None
            values = row.score, int(place[0]), at_ms, row.member, row.line
            self._database.execute("INSERT INTO places VALUES (?, ?, ?, ?, ?)", values)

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
