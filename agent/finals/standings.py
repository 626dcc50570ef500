"""Reads, sums, sorts and compares the standings of a window.

Standings are sorted in a private temporary SQLite database, which spills to disk by itself.
Everything here runs as a scan (scans.py), and calls `pace` after each page of cells.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import closing
from functools import partial
from typing import NamedTuple

import msgpack

from agent.boards.catalog import BoardWindow
from agent.boards.finals.rows import NO_SCORE_MS, SUM_MODULUS, FinalRow, Ranked, standing_digest
from agent.boards.groupings import Grouping, groups_in
from agent.boards.rules.base import Standing
from agent.crdt.cell import MemberKey, Value
from agent.crdt.past_sums import is_past_sum
from agent.crdt.slot import KINDS_OF_REPLICA, Kind
from agent.projection.groups import erased_seat_holders
from agent.replica.state import State
from agent.store.lists.list_file import Paced
from agent.store.reads import Snapshot
from agent.store.scratch import temporary_database

PAGE_CELLS = 64
LATE_SHOWN_MAX = 1_000
WRITER_CELLS_MAX = 100_000  # examined per member, which can have millions of likes


def standings(
    snapshot: Snapshot, board_window: BoardWindow, state: State, pace: Paced
) -> Iterator[tuple[bytes, Standing, dict[str, str] | None]]:
    """Read every member of a window with its standing and groups, except for erased ones.

    A member that has a seat in a league but no score gets the time NO_SCORE_MS. This does not read
    `trend` boards, whose members have no cells of their own.
    """
    rule, space, erased = (
        board_window.board.scoring,
        board_window.space,
        state.erased.in_space(board_window.space).closed,
    )
    groupings = board_window.definition.groups
    leagues, after = {each.name for each in groupings or () if each.tiers}, b""
    if rule.many_cells and groupings and leagues:  # the loop reads only members with totals
        for name in erased_seat_holders(snapshot, space):
            if groups := _groups_of(snapshot, (space, name), groupings, None):
                yield name, Standing(0, NO_SCORE_MS), groups
            pace()
    while True:
        page: list[tuple[bytes, Standing | None, list[tuple[bytes, Value]] | None]]
        if rule.many_cells:
            totals = snapshot.totals_after(space, after, PAGE_CELLS)
            page = [(name, rule.standing(total), None) for name, total in totals]
        else:
            cells = snapshot.members_after(space, after, PAGE_CELLS)
            page = [(name, rule.standing_of(slots), slots) for name, slots in cells]
        if not page:
            return
        for name, standing, slots in page:
            if (standing is None and not leagues) or erased(name):
                continue
            groups = _groups_of(snapshot, (space, name), groupings, slots) if groupings else None
            if standing is not None or not leagues.isdisjoint(groups or ()):
                yield name, standing or Standing(0, NO_SCORE_MS), groups
        after = page[-1][0]
        pace()


def _groups_of(
    snapshot: Snapshot,
    member: MemberKey,
    groupings: tuple[Grouping, ...],
    slots: list[tuple[bytes, Value]] | None,
) -> dict[str, str] | None:
    """A member's groups as in a FinalRow. `slots` are its cells, if they were read already."""
    if slots is None:
        cells = (snapshot.cell((*member, grouping.slot)) for grouping in groupings)
        slots = [(cell[0].slot, cell[0].value) for cell in cells if cell is not None]
    values = sorted(groups_in(groupings, slots).items())
    return {name: value.decode(errors="replace") for name, value in values} or None


class Summed(NamedTuple):
    """The sum over the digests of all standings, as of a snapshot; and how many there are."""

    total: int
    members: int
    lsn: int


def summed(snapshot: Snapshot, board_window: BoardWindow, state: State, pace: Paced) -> Summed:
    """The sum over the digests of a window's standings."""
    total, members = 0, 0
    for name, standing, groups in standings(snapshot, board_window, state, pace):
        total += standing_digest(name, standing, groups)
        members += 1
    return Summed(total % SUM_MODULUS, members, snapshot.newest_lsn)


class Ordered:
    """The sorted standings of a window in one shard, including banned members.

    They stay on disk until `close`.
    """

    def __init__(
        self, snapshot: Snapshot, board_window: BoardWindow, state: State, pace: Paced
    ) -> None:
        self._db = temporary_database()
        try:
            self.summed = self._fill(snapshot, board_window, state, pace)
            way = "ASC" if board_window.encoding.low else "DESC"
            self._rows = self._db.execute(
                f"SELECT * FROM rows ORDER BY score {way}, tie {way}, member {way}"  # noqa: S608 -- constants
            )
        except BaseException:
            self._db.close()
            raise

    def _fill(
        self, snapshot: Snapshot, board_window: BoardWindow, state: State, pace: Paced
    ) -> Summed:
        composite, total = board_window.encoding.exact().composite, 0

        def rows() -> Iterator[Ranked]:
            nonlocal total
            for name, standing, groups in standings(snapshot, board_window, state, pace):
                total += standing_digest(name, standing, groups)
                reached_ms, packed = standing.reached_ms, msgpack.packb(groups) if groups else None
                yield standing.score, composite(0, reached_ms), name, reached_ms, packed

        self._db.execute("CREATE TABLE rows (score, tie, member, reached, groups)")
        self._db.execute("BEGIN")
        members = self._db.executemany("INSERT INTO rows VALUES (?, ?, ?, ?, ?)", rows()).rowcount
        self._db.execute("COMMIT")
        return Summed(total % SUM_MODULUS, members, snapshot.newest_lsn)

    def page(self, limit: int) -> list[Ranked]:
        """The next members, best first; fewer than `limit` at the end."""
        return self._rows.fetchmany(limit)

    def close(self) -> None:
        """Remove the database."""
        self._db.close()


class Late(NamedTuple):
    """A member whose live score or groups differ from its final ones. A missing score is None.

    groups: its final and its live groups, if they differ.
    """

    member: bytes
    final_score: int | None
    live_score: int | None
    reached_ms: int | None
    groups: tuple[dict[str, str], dict[str, str]] | None = None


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
    board_window: BoardWindow,
    state: State,
    rows: Iterable[FinalRow],
    pace: Paced,
    writers_of: Callable[[bytes], Iterable[int]] = lambda _member: (),
    groupings: Collection[str] = (),
) -> LateList:
    """Compare the live standings of a window with the rows of its final.

    Members that are banned now are shown beside the final, not here.

    Args:
        groupings: those of the final. One that the board no longer has is not compared, nor are
            seats, which a revision keeps.
    """
    plain = (each.name for each in board_window.definition.groups or () if each.size is None)
    compared = [name for name in plain if name in groupings]

    def packed(groups: dict[str, str] | None) -> bytes | None:
        if not compared:
            return None
        data: bytes = msgpack.packb(
            {key: groups[key] for key in compared if groups and key in groups}
        )
        return data

    hides, erased = (
        partial(state.bans.hides, scope=board_window.scope),
        state.erased.in_space(board_window.space).closed,
    )
    with closing(temporary_database()) as db:
        db.execute(
            "CREATE TABLE rows (member BLOB PRIMARY KEY, score INTEGER, groups BLOB) WITHOUT ROWID"
        )
        db.execute("BEGIN")
        for at, row in enumerate(rows):
            if row.member is not None and not erased(row.member):
                values = (row.member, row.score, packed(row.groups))
                db.execute("INSERT INTO rows VALUES (?, ?, ?)", values)
            if at % PAGE_CELLS == 0:
                pace()
        changed: list[Late] = []
        writers: set[int] = set()
        count = 0
        for name, standing, groups in standings(snapshot, board_window, state, pace):
            if standing.reached_ms == NO_SCORE_MS:
                continue
            was = db.execute("SELECT score, groups FROM rows WHERE member = ?", (name,)).fetchone()
            db.execute("DELETE FROM rows WHERE member = ?", (name,))
            score = None if was is None else was[0]
            has_moved = was is not None and was[1] != packed(groups)
            if (score == standing.score and not has_moved) or hides(name):
                continue
            count += 1
            writers.update(writers_of(name))
            if len(changed) < LATE_SHOWN_MAX:
                moved = (
                    (msgpack.unpackb(was[1]), msgpack.unpackb(packed(groups)))
                    if has_moved
                    else None
                )
                changed.append(Late(name, score, standing.score, standing.reached_ms, moved))
        gone = db.execute("SELECT member, score FROM rows ORDER BY member").fetchall()
        db.execute("COMMIT")
    absent = [Late(name, score, None, None) for name, score in gone if not hides(name)]
    count += len(absent)
    shown = sorted(changed + absent)[:LATE_SHOWN_MAX]
    return LateList(count, tuple(shown), snapshot.newest_lsn, frozenset(writers))


def entry_writers(snapshot: Snapshot, space: bytes, member: bytes) -> Iterator[int]:
    """Yield the incarnations that wrote a member's entries; later adjustments are not entries."""
    for row in snapshot.rows_of_member(space, member, WRITER_CELLS_MAX):
        if row.slot[0] in KINDS_OF_REPLICA and not is_past_sum(row.slot):
            yield int.from_bytes(row.slot[1:9])  # an import changes the stamp, but not the slot
        elif row.slot[0] not in (Kind.COMPENSATION, Kind.RETRACTION, Kind.SLIDING):
            yield row.inc
