"""Reads, sums, sorts and compares the standings of a window.

Standings are sorted in a private temporary SQLite database, which spills to disk by itself.
Everything here runs on a reader's thread; `pace` is called between pages, so that other threads run
beside a large window.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing
from functools import partial
from typing import NamedTuple

from agent.boards.catalog import BoardWindow
from agent.boards.final_rows import (
    SUM_MODULUS,
    FinalHash,
    FinalRow,
    ranked_rows,
    standing_digest,
)
from agent.boards.rules.base import Standing
from agent.crdt.slot import KINDS_OF_REPLICA, Kind
from agent.replica.state import State
from agent.store.reads import Snapshot

PAGE_CELLS = 250
LATE_SHOWN_MAX = 1_000
WRITER_CELLS_MAX = 100_000  # examined per member, which can have millions of likes


Paced = Callable[[], None]
"""Called after each page."""


def standings(
    snapshot: Snapshot, placed: BoardWindow, state: State, pace: Paced
) -> Iterator[tuple[bytes, Standing]]:
    """Read every member of a window with its standing, by name; without erased ones.

    Of no window of a `trend` board: its members have no cells of their own.
    """
    rule, space, erased = placed.board.scoring, placed.space, state.erased.closed
    after = b""
    while True:
        page: list[tuple[bytes, Standing | None]]
        if rule.many_cells:
            totals = snapshot.totals_after(space, after, PAGE_CELLS)
            page = [(name, rule.standing(total)) for name, total in totals]
        else:
            cells = snapshot.members_after(space, after, PAGE_CELLS)
            page = [(name, rule.standing_of(slots)) for name, slots in cells]
        if not page:
            return
        for name, standing in page:
            if standing is not None and not erased(name):
                yield name, standing
        after = page[-1][0]
        pace()


class Summed(NamedTuple):
    """The sum over the digests of all standings, as of a snapshot; and how many there are."""

    total: int
    members: int
    lsn: int


def summed(snapshot: Snapshot, placed: BoardWindow, state: State, pace: Paced) -> Summed:
    """The sum over the digests of a window's standings."""
    total, members = 0, 0
    for name, standing in standings(snapshot, placed, state, pace):
        total += standing_digest(name, standing)
        members += 1
    return Summed(total % SUM_MODULUS, members, snapshot.newest_lsn)


class Ordered:
    """The sorted standings of a window, best first, on disk until `close`.

    Banned members are not among the rows, but in the sum.
    """

    def __init__(self, snapshot: Snapshot, placed: BoardWindow, state: State, pace: Paced) -> None:
        self._db = sqlite3.connect("", isolation_level=None, check_same_thread=False)
        self._placed = placed
        self.summed = Summed(0, 0, snapshot.newest_lsn)
        try:
            self._fill(snapshot, state, pace)
        except BaseException:  # whatever ended it: the database goes with it
            self._db.close()
            raise

    def _fill(self, snapshot: Snapshot, state: State, pace: Paced) -> None:
        db, encoding, board = self._db, self._placed.encoding, self._placed.board.name
        db.execute("CREATE TABLE rows (score INTEGER, tie INTEGER, reached INTEGER, member BLOB)")
        db.execute("BEGIN")
        total, members = 0, 0
        for name, standing in standings(snapshot, self._placed, state, pace):
            total += standing_digest(name, standing)
            if not state.bans.hides(name, board):
                members += 1
                tie = encoding.composite(0, standing.reached_ms)
                row = (standing.score, tie, standing.reached_ms, name)
                db.execute("INSERT INTO rows VALUES (?, ?, ?, ?)", row)
        db.execute("COMMIT")
        self.summed = Summed(total % SUM_MODULUS, members, snapshot.newest_lsn)

    def rows(self, key: bytes, pace: Paced = lambda: None) -> Iterator[FinalRow]:
        """The rows of the final, best first."""
        placed = self._placed
        way = "ASC" if placed.encoding.low else "DESC"
        rows = self._db.execute(
            f"SELECT score, reached, member FROM rows ORDER BY score {way}, tie {way}, member {way}"  # noqa: S608 -- constants
        )
        shared = placed.encoding.ties == "shared"
        for number, row in enumerate(ranked_rows(rows, placed.space, key, shared=shared), 1):
            yield row
            if number % PAGE_CELLS == 0:
                pace()

    def hash(self, key: bytes, pace: Paced) -> bytes:
        """The hash of the final."""
        digest = FinalHash(self._placed.space)
        for row in self.rows(key, pace):
            digest.add(row)
        return digest.digest()

    def close(self) -> None:
        """Remove the database."""
        self._db.close()


class Late(NamedTuple):
    """A member whose live score differs from its final one; None where it has none."""

    member: bytes
    final_score: int | None
    live_score: int | None
    reached_ms: int | None


class LateList(NamedTuple):
    """The members whose live scores differ from a final: their number, and the first by name.

    writers: the incarnations that wrote entries for those members.
    """

    members: int
    shown: tuple[Late, ...]
    lsn: int
    writers: frozenset[int] = frozenset()


NOTHING_LATE = LateList(0, (), 0)


def differences(
    snapshot: Snapshot,
    placed: BoardWindow,
    state: State,
    rows: Iterable[FinalRow],
    pace: Paced,
    writers_of: Callable[[bytes], Iterable[int]] = lambda _member: (),
) -> LateList:
    """Compare the live standings of a window with the rows of its final.

    Members that are banned now are shown beside the final, not here.
    """
    hides, erased = partial(state.bans.hides, board=placed.board.name), state.erased.closed
    with closing(sqlite3.connect("", isolation_level=None)) as db:
        db.execute(
            "CREATE TABLE rows (member BLOB PRIMARY KEY, score INTEGER, reached INTEGER)"
            " WITHOUT ROWID"
        )
        db.execute("BEGIN")
        for at, row in enumerate(rows):
            if row.member is not None and not erased(row.member):
                values = (row.member, row.score, row.reached_ms)
                db.execute("INSERT INTO rows VALUES (?, ?, ?)", values)
            if at % PAGE_CELLS == 0:
                pace()
        changed: list[Late] = []
        writers: set[int] = set()
        count = 0
        for name, standing in standings(snapshot, placed, state, pace):
            was = db.execute("SELECT score FROM rows WHERE member = ?", (name,)).fetchone()
            db.execute("DELETE FROM rows WHERE member = ?", (name,))
            score = None if was is None else was[0]
            if score == standing.score or hides(name):
                continue
            count += 1
            writers.update(writers_of(name))
            if len(changed) < LATE_SHOWN_MAX:
                changed.append(Late(name, score, standing.score, standing.reached_ms))
        gone = db.execute("SELECT member, score FROM rows ORDER BY member").fetchall()
        db.execute("COMMIT")
    absent = [Late(name, score, None, None) for name, score in gone if not hides(name)]
    count += len(absent)
    shown = sorted(changed + absent)[:LATE_SHOWN_MAX]
    return LateList(count, tuple(shown), snapshot.newest_lsn, frozenset(writers))


def entry_writers(snapshot: Snapshot, space: bytes, member: bytes) -> Iterator[int]:
    """Yield the incarnations that wrote a member's entries; later adjustments are not entries."""
    for row in snapshot.rows_of_member(space, member, WRITER_CELLS_MAX):
        if row.slot[0] in KINDS_OF_REPLICA:
            yield int.from_bytes(row.slot[1:9])  # an import changes the stamp, but not the slot
        elif row.slot[0] not in (Kind.COMPENSATION, Kind.RETRACTION):
            yield row.inc
