"""Tables: reads the cells in SQLite's tables, in the order of their keys."""

from __future__ import annotations

import sqlite3
from collections.abc import Collection, Container, Iterator, Mapping
from heapq import merge
from itertools import islice, product
from typing import TypeAlias

from agent.crdt.cell import Key, MemberKey, Row, row_of
from agent.crdt.fingerprint import Stored, fingerprint
from agent.crdt.space import holds_pairs, is_own
from agent.pairs import WILDCARD
from agent.store.lookup import RUNS_WITH, SLOTS_IN_RUNS, above, fetch_all, look_up
from agent.store.runs import Runs, stored_sums

VALUE_COLUMNS = "member, slot, major, minor, body"
CELL_COLUMNS = f"{VALUE_COLUMNS}, inc, seq, print, lsn"
MERGED_RUNS_MAX = 64  # in one statement; SQLite allows 500
UNFLUSHED = 2**64 + 1  # no fingerprint yet; SQLite cannot return this, even from a corrupt row

Cell: TypeAlias = tuple[bytes, bytes, int, int, bytes, int, int, int, int]
"""(member, slot, major, minor, body, inc, seq, fingerprint or UNFLUSHED, lsn)."""


class Tables:
    """The cells in the tables. Valid only inside the transaction in which it was created.

    This suffices to read a backup. snapshot.py adds a running agent's unflushed changes.
    """

    def __init__(self, connection: sqlite3.Connection, dropped: Container[int] = ()) -> None:
        self._db = self.connection = connection
        self._runs = self.runs = Runs(connection, dropped)

    @property
    def vv(self) -> Mapping[int, int]:
        """The version vector."""
        return dict(self._db.execute("SELECT inc, seq FROM vv"))

    def spaces(self) -> list[bytes]:
        """All spaces, in the order of their bytes."""
        return self.spaces_of(b"")

    def spaces_of(self, prefix: bytes) -> list[bytes]:
        """The spaces that begin with `prefix`, in the order of their bytes."""
        rows = self._db.execute(
            "SELECT DISTINCT space FROM spaces WHERE space >= ? AND space < ? ORDER BY space",
            (prefix, above(prefix)),
        )
        return [space for (space,) in rows]

    def spaces_with(self, member: bytes, prefix: bytes = b"") -> list[bytes]:
        """The boards' spaces with a prefix in which a member has a cell, in order of bytes."""
        return sorted(space for space, _ in self.locate([member], prefix) if not is_own(space))

    def locate(self, members: Collection[bytes], prefix: bytes = b"") -> set[MemberKey]:
        """Each (space, member) that has a cell, among all spaces with a prefix, even own ones.

        In a family's spaces, it returns each pair of the members instead.
        This probes the primary key per space and member. An index would slow down every write.
        """
        keys = [(prefix, above(prefix), member) for member in members]
        located = {
            (bytes.fromhex(space), keys[at][2])
            for at, (_, run, space) in look_up(self._db, RUNS_WITH, keys)
            if run not in self._runs.dropped
        }
        for space, member in product(self._family_spaces(prefix), members):
            bounds = (member + b"\0", b""), (member + b"\1", b"")
            cells = self._cells(space, *bounds, columns=VALUE_COLUMNS)
            located.update((space, cell[0]) for cell in cells)
        return located

    def _family_spaces(self, prefix: bytes) -> set[bytes]:
        """The spaces with a prefix that hold pairs. SQLite first discards nearly all others."""
        rows = self._db.execute(
            "SELECT space FROM spaces WHERE space >= ? AND space < ? AND instr(space, ?)",
            (prefix, above(prefix), WILDCARD.encode()),
        )
        return {space for (space,) in rows if holds_pairs(space)}

    def locate_slots(self, members: Collection[bytes], prefix: bytes) -> set[Key]:
        """The keys of the members' cells whose slots have a prefix, in all spaces.

        Like `locate`, this probes the primary key per space and member.
        """
        keys = [(member, prefix, above(prefix)) for member in members]
        return {
            (bytes.fromhex(space), keys[at][0], bytes.fromhex(slot))
            for at, (_, run, space, slot) in look_up(self._db, SLOTS_IN_RUNS, keys)
            if run not in self._runs.dropped
        }

    def stored_cells(self, space: bytes) -> int:
        """How many cells the tables have in a space."""
        return stored_sums(self._db, self._runs[space]).cells

    def _cells(
        self,
        space: bytes,
        first: tuple[bytes, bytes],
        before: tuple[bytes, bytes] | None = None,
        page: int = 0,
        columns: str = CELL_COLUMNS,
    ) -> Iterator[Cell]:
        """The cells with (member, slot) in [first, before); None means no upper bound.

        Args:
            page: how many to fetch at once, which is faster under load (lookup.py); 0 streams them.
            columns: when streaming, the leading columns that the caller needs.
        """
        runs = self._runs[space]
        bound = "" if before is None else " AND (member, slot) < (?3, ?4)"
        cells = f"FROM cells WHERE (member, slot) >= (?1, ?2){bound}"
        cursors: list[Iterator[Cell]] = []
        for start in range(0, len(runs), MERGED_RUNS_MAX):
            part = runs[start : start + MERGED_RUNS_MAX]
            # SQLite merges the sorted runs as they are read.
            sources = (f"{cells} AND space = ?{5 + i}" for i in range(len(part)))
            source = f" UNION ALL SELECT {columns} ".join(sources) + " ORDER BY member, slot"
            values = (*(before or (None, None)), *part)
            cursors.append(
                self._pages(source, first, values, page)
                if page
                else self._db.execute(f"SELECT {columns} {source}", (*first, *values))
            )
        return cursors[0] if len(cursors) == 1 else iter(merge(*cursors, key=lambda cell: cell[:2]))

    def _pages(
        self, source: str, first: tuple[bytes, bytes], values: tuple[object, ...], size: int
    ) -> Iterator[Cell]:
        while True:
            cells = fetch_all(
                self._db, CELL_COLUMNS, f"{source} LIMIT ?", (*first, *values, size + 1)
            )
            yield from cells[:size]
            if len(cells) <= size:
                return
            first = cells[size][:2]

    def stored_after(
        self, space: bytes, after: tuple[bytes, bytes], upto: tuple[bytes, bytes] | None, limit: int
    ) -> list[Stored]:
        """Up to `limit` cells with (member, slot) in (after, upto]; None means no upper bound.

        They are in key order, and are not verified.
        """
        before = None if upto is None else _next(upto)
        cells = self._cells(space, _next(after), before, limit)
        rows = ((row_of((space, *cell[:7])), *cell[7:]) for cell in islice(cells, limit))
        return [
            Stored(row, fingerprint(row) if mark == UNFLUSHED else mark, lsn)
            for row, mark, lsn in rows
        ]

    def cells_after(
        self, space: bytes, member: bytes, slot: bytes, limit: int
    ) -> list[tuple[Row, int]]:
        """The next cells of a space by (member, slot), with their stored fingerprints.

        The caller must verify the rows against their fingerprints.
        """
        return [cell[:2] for cell in self.stored_after(space, (member, slot), None, limit)]

    def rows_in(self, space: bytes) -> list[Row]:
        """All rows of one of the agents' own spaces (`~boards`, `~ring`): these are small."""
        return [row_of((space, *cell[:7])) for cell in self._cells(space, (b"", b""))]


def find_cell(runs: Runs, key: Key) -> tuple[int, Row, int] | None:
    """A cell in the tables, unchecked: its run, its row and its stored fingerprint."""
    candidates = runs.holding(key[0], key[2])
    row = runs.db.execute(
        "SELECT space, major, minor, body, inc, seq, print FROM cells"
        " WHERE space IN (SELECT value FROM json_each(?)) AND member = ? AND slot = ?",
        (str(candidates), *key[1:]),
    ).fetchone()
    return None if row is None else (row[0], row_of((*key, *row[1:6])), row[6])


def _next(place: tuple[bytes, bytes]) -> tuple[bytes, bytes]:
    """The smallest (member, slot) greater than `place`."""
    return place[0], place[1] + b"\0"
