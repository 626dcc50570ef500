"""Snapshot: reads one consistent state from the tables and the memtables.

The tables hold a consistent earlier state. A `View` (memtable.py) has the commits since then, and
takes precedence. Code that reads only a file, such as a backup, needs only tables.py.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from itertools import chain, groupby, islice, takewhile
from operator import itemgetter
from typing import Any

from agent.boards.bans import Ban, Bans, bans_in
from agent.boards.catalog import Catalog
from agent.boards.erasures import Erasures
from agent.boards.possible import ASIDE_PREFIX, Aside, aside_in
from agent.boards.rules.counting import ReadSet
from agent.boards.windows.retention_marks import RetentionMarks
from agent.crdt.cell import Key, MemberKey, Row, Value, row_of
from agent.crdt.fingerprint import fingerprint, is_row, is_value
from agent.crdt.slot import COUNTER_KINDS, TALLIED_KINDS, Kind
from agent.crdt.space import (
    BANS_SPACE,
    BOARDS_SPACE,
    MARKS_SPACE,
    RING_SPACE,
    holds_pairs,
    is_own,
)
from agent.crdt.total import Total, contribution
from agent.errors import DamagedCell
from agent.replica.exchange import Boot, Reading
from agent.replica.log_stamps import LogStamps
from agent.replica.membership import Ring, unpack_retirement
from agent.replica.state import ASIDE_KEPT_MAX, State, WorkingSet
from agent.shards import shard_in
from agent.store.key_index import KeyIndex
from agent.store.log_blocks import Entry, blocks_after
from agent.store.lookup import (
    BLOB,
    CELLS,
    SCORES,
    TOTALS,
    above,
    checked,
    look_up,
    look_up_members,
    total_in,
    truncated_vector,
)
from agent.store.memtable import Version, View
from agent.store.own_spaces import intact_rows, load_bans, load_erasures
from agent.store.recent import SHORT_ROWS
from agent.store.stored_log import logged_cells
from agent.store.tables import CELL_COLUMNS, UNFLUSHED, VALUE_COLUMNS, Cell, Tables, find_cell
from agent.store.total_fold import add_up
from agent.store.working_set import load

_STORED_TOTALS = "SELECT member, score, reached_ms, rose, slots FROM totals WHERE space = ?"

COUNTED_AT_ONCE = 250  # members in one statement


def _is_superseded(newest: Version | None, lsn: int) -> bool:
    """Whether a cell has changed since its row in the tables, which a memtable may still have."""
    return newest is not None and newest.lsn != lsn


class SqliteSnapshot(Tables):
    """One consistent state. Valid only inside the transaction in which it was created.

    Args:
        view: the state and its unflushed changes; by default, the state in the tables.
    """

    def __init__(
        self,
        connection: sqlite3.Connection,
        view: View | None = None,
        index: KeyIndex | None = None,
        stamps: LogStamps | None = None,
    ) -> None:
        super().__init__(connection, () if view is None else view.dropped_runs())
        self._index = index
        self.stamps = stamps or LogStamps()
        self._tables_lsn: int
        self._tables_lsn, commits, root = connection.execute(
            "SELECT lsn, commits, root FROM state"
        ).fetchone()
        self._view = view_of(connection) if view is None else view
        self.state = self._view.state
        self.newest_lsn = self.state.lsn
        # The XOR of all fingerprints. With unflushed commits it is 0, which peers read as unknown.
        self.root: int = root if commits >= self._view.number else 0

    def tables(self) -> SqliteSnapshot:
        """A snapshot of only the tables and their stored sums, in the same transaction."""
        records, cells = self._db.execute("SELECT facts, cells FROM state").fetchone()
        state = replace(self.state, records=records, lsn=self._tables_lsn)
        return SqliteSnapshot(self._db, View(state, 0, cells))

    # --- the state ------------------------------------------------------------------------------

    @property
    def view(self) -> View:
        """The state and its unflushed changes."""
        return self._view

    @property
    def vv(self) -> Mapping[int, int]:
        """The version vector, truncated to fit a peer message."""
        return truncated_vector(self.state.vv, self.state.inc)

    def read_to(self, log: int) -> int | None:
        """How far a peer's log was read; None if not at all."""
        reading = self.state.cursors.get(log)
        return None if reading is None else reading.lsn

    def collects(self, space: bytes) -> bool:
        """Whether a space is collected, so that its remaining cells are being deleted."""
        return self.state.marks.collects(space)

    # --- the log --------------------------------------------------------------------------------

    def log_after(self, lsn: int, limit: int) -> Iterator[tuple[int, Row | None]]:
        """At most `limit` log entries above `lsn`, in order; None for a superseded one.

        Raises:
            DamagedCell: a cell is corrupt, and must not be sent to peers.
        """
        return ((at, row) for at, row, _ in self._log(lsn, limit))

    def rows_to_send_after(self, lsn: int, limit: int) -> Iterator[tuple[int, Row | None]]:
        """As `log_after`, with None for cells that peers derive from idempotency records."""
        if (news := self._view.recent.rows_to_send_after(lsn, limit)) is not None:
            yield from news
            return
        omits = not any(memtable.lacks_records for memtable in self._view.memtables)
        for at, row, is_implied in self._log(lsn, limit):
            yield at, None if omits and is_implied else row

    def _log(self, lsn: int, limit: int) -> Iterator[tuple[int, Row | None, bool]]:
        """As `log_after`, adding whether an idempotency record implies each value."""
        count = 0
        for at, row, mark in logged_cells(self._runs, self._stored_entries(lsn, limit)):
            count += 1
            if row is None:
                yield at, None, False
                continue
            if not is_row(row):  # the fingerprint does not cover the stamp
                raise DamagedCell(row.key)
            version = self._view.cell(checked(row, mark)[:3])
            is_implied = version is not None and version.implied
            yield at, None if _is_superseded(version, at) else row, is_implied
        for at, key, version in islice(
            self._view.log_after(max(lsn, self._tables_lsn)), limit - count
        ):
            yield (
                (at, None, False) if version is None else (at, version.row(key[0]), version.implied)
            )

    def changes_after(self, lsn: int, limit: int) -> Iterator[tuple[int, Row | None, Total | None]]:
        """As `log_after`, with the member's total for cells of tallied kinds."""
        count, entries = 0, self._stored_entries(lsn, limit)
        for at, row, columns in logged_cells(self._runs, entries, with_totals=True):
            count += 1
            if row is None:
                yield at, None, None
                continue
            kind = row[2][0]
            newer = self._view.total(row[:2])
            if _is_superseded(self._view.cell(row[:3]), at) or not is_row(row):
                yield at, None, None  # repair replaces the cell later, as a new change
            elif kind not in TALLIED_KINDS or is_own(row[0]):
                yield at, row, None
            elif newer is not None:
                yield at, row, newer.total
            elif columns is not None:
                total = intact_total(columns)
                yield at, None if total is None else row, total
            elif kind in COUNTER_KINDS:  # its only tallied cell: see agent.crdt.total.Total
                yield at, row, contribution(kind, row[3:6])
            else:
                yield at, row, None
        newer_log = self._view.log_after(max(lsn, self._tables_lsn))
        for at, key, version in islice(newer_log, limit - count):
            if version is None:
                yield at, None, None
            elif key[2][0] in TALLIED_KINDS and not is_own(key[0]):
                newer = self._view.total(key[:2])
                total = newer.total if newer else self.totals_of([key[:2]]).get(key[:2])
                yield at, version.row(key[0]), total
            else:
                yield at, version.row(key[0]), None

    def _stored_entries(self, lsn: int, limit: int) -> Iterator[Entry]:
        blocks = blocks_after(self._db, lsn) if lsn < self._tables_lsn else ()
        return islice(chain.from_iterable(blocks), limit)

    # --- spaces ---------------------------------------------------------------------------------

    def spaces_of(self, prefix: bytes) -> list[bytes]:
        """The spaces that begin with `prefix`, in the order of their bytes."""
        stored = {*super().spaces_of(prefix)}
        changed = {*takewhile(lambda each: each.startswith(prefix), self._view.spaces_from(prefix))}
        # These spaces may be empty: their cells may all be deleted, or newer than this snapshot.
        unsure = (changed - stored) | self._view.emptied(stored)
        return sorted(stored - unsure | {space for space in unsure if self._has_cells(space)})

    def _has_cells(self, space: bytes) -> bool:
        return self._view.has_cell(space) or any(self._cells(space, (b"", b"")))

    def locate(self, members: Collection[bytes], prefix: bytes = b"") -> set[MemberKey]:
        """Each (space, member) that has a cell, among all spaces with a prefix, even own ones."""
        names = set(members)
        changed = self._changed_members(names, prefix)
        return super().locate(names, prefix) - changed | {*filter(self._has_member, changed)}

    def _family_spaces(self, prefix: bytes) -> set[bytes]:
        changed = (space for space in self._view.spaces() if space.startswith(prefix))
        return super()._family_spaces(prefix).union(filter(holds_pairs, changed))

    def locate_slots(self, members: Collection[bytes], prefix: bytes) -> set[Key]:
        """The keys of the members' cells whose slots have a prefix, in all spaces."""
        keys = super().locate_slots(members, prefix)
        for space, member in self._changed_members(set(members), b""):
            for slot in self._view.slots(space, member):
                key = space, member, slot
                if not slot.startswith(prefix) or (version := self._view.cell(key)) is None:
                    continue
                if version.lsn > 0:
                    keys.add(key)
                else:
                    keys.discard(key)
        return keys

    def _changed_members(self, names: set[bytes], prefix: bytes) -> set[MemberKey]:
        """Each (space, member) that may have unflushed changes, among the spaces with a prefix."""
        return {
            (space, member)
            for memtable in self._view.memtables
            for space, changes in memtable.spaces.copy().items()
            if space.startswith(prefix)
            for member in changes.members.keys() & names
        }

    def _has_member(self, key: MemberKey) -> bool:
        versions = (self._view.cell((*key, slot)) for slot in self._view.slots(*key))
        return any(each and each.lsn > 0 for each in versions) or any(self._cells_of(*key))

    def marked(self, kinds: Iterable[Kind], prefix: bytes = b"", first: bytes = b"") -> list[bytes]:
        """The spaces with a prefix and marks of some kinds, in order, from `first` on."""
        kind_set = frozenset(kinds)
        cells = self._cells(MARKS_SPACE, (max(prefix, first), b""), (above(prefix), b""))
        return list(dict.fromkeys(cell[0] for cell in cells if cell[1][0] in kind_set))

    def space_after(self, space: bytes) -> bytes | None:
        """The next space in the order of their bytes."""
        following: bytes | None = space
        while following is not None:
            (stored,) = self._db.execute(
                "SELECT min(space) FROM spaces WHERE space > ?", (following,)
            ).fetchone()
            changed = {*islice(self._view.spaces_from(following + b"\0"), 1)}
            following = min(changed | ({stored} - {None}), default=None)
            if following is not None and self._has_cells(following):
                break
        return following

    def late(self) -> set[bytes]:
        """The closed windows that may have changed since the tables were written."""
        return self._view.late()

    # --- cells in order -------------------------------------------------------------------------

    def _cells(
        self,
        space: bytes,
        first: tuple[bytes, bytes],
        before: tuple[bytes, bytes] | None = None,
        page: int = 0,
        columns: str = CELL_COLUMNS,
    ) -> Iterator[Cell]:
        """The cells with (member, slot) in [first, before); None means no upper bound."""
        stored = super()._cells(space, first, before, page, columns)
        changed = self._changed(space, first, before)
        following = next(changed, None)
        return stored if following is None else _merged(stored, following, changed)

    def _changed(
        self, space: bytes, first: tuple[bytes, bytes], before: tuple[bytes, bytes] | None
    ) -> Iterator[tuple[tuple[bytes, bytes], Cell | None]]:
        """The unflushed changes in a range of cells; None for a deleted cell."""
        view = self._view
        is_one_member = before is not None and before <= (first[0] + b"\0", b"")
        for member in first[:1] if is_one_member else view.members(space, first[0]):
            if before is not None and (member, b"") >= before:
                return
            for slot in sorted(view.slots(space, member)):
                place = (member, slot)
                if place < first or (before is not None and place >= before):
                    continue
                version = view.cell((space, member, slot))
                if version is not None:
                    row = version.row(space)
                    yield place, None if row is None else (*row[1:], UNFLUSHED, version.lsn)

    def page_after(self, after: Key, limit: int) -> tuple[list[Cell], Key | None]:
        """Up to `limit` unverified cells of a space, and where to continue; None at its end.

        Sorting a member's unflushed slots blocks other threads. So the page ends before a further
        member that has more than `limit` of them, whose cells the caller can look up instead.
        """
        space, first = after[0], (after[1], after[2] + b"\0")
        stored = [*islice(super()._cells(space, first, None, limit), limit)]
        last = stored[-1][:2] if len(stored) == limit else None
        layers = self._view.changes_in(space)
        for member in islice(self._view.members(space, after[1] + b"\0"), limit):
            if last and member > last[0]:
                break
            entries = (changes.members.get(member) for changes in layers)
            if sum(len(each) for each in entries if isinstance(each, dict)) > limit:
                stored, last = [cell for cell in stored if cell[0] < member], (member, b"")
                break
        changed = self._changed(space, first, last and (last[0], last[1] and last[1] + b"\0"))
        cells = [*islice(_merged(iter(stored), next(changed, None), changed), limit)]
        last = cells[-1][:2] if len(cells) == limit else last
        return cells, last and (space, *last)

    def members_after(
        self, space: bytes, member: bytes, cells_max: int
    ) -> list[tuple[bytes, list[tuple[bytes, Value]]]]:
        """The next members of a space by name, each with all of its cells.

        About `cells_max` cells are read, and at least one member; an empty list ends the scan.
        """
        members: list[tuple[bytes, list[tuple[bytes, Value]]]] = []
        name: bytes | None = None
        slots: list[tuple[bytes, Value]] = []
        cells_left = cells_max
        # A plain loop, because this is the hot path of Redis rebuilds.
        for cell in self._cells(space, (member + b"\0", b""), columns=VALUE_COLUMNS):
            owner = cell[0]
            if owner != name:
                if cells_left <= 0:
                    break
                name, slots = owner, []
                members.append((owner, slots))
            slots.append((cell[1], cell[2:5]))
            cells_left -= 1
        return members

    def cells_between(
        self, space: bytes, after: bytes, last: bytes
    ) -> Iterator[tuple[bytes, bytes, Value]]:
        """The member, slot and value of each cell of the members in (after, last]."""
        bounds = (after + b"\0", b""), (last + b"\0", b"")
        return (
            (it[0], it[1], it[2:5]) for it in self._cells(space, *bounds, columns=VALUE_COLUMNS)
        )

    def unflushed_members(self, space: bytes) -> int:
        """An upper bound on how many members of a space are newer than the tables."""
        return sum(len(changes.names) for changes in self._view.changes_in(space))

    def count_members(self, space: bytes, limit: int) -> int:
        """How many members a space has, counted up to `limit`."""
        run = self._runs.first(space)
        changed = [*self._view.members(space, b"")]
        cursor = self._db.execute(
            "SELECT count(*) FROM (SELECT DISTINCT member FROM cells WHERE space = ? LIMIT ?)",
            (run, limit + len(changed)),
        )
        count = int(cursor.fetchone()[0])
        for start in range(0, len(changed), COUNTED_AT_ONCE):
            part = changed[start : start + COUNTED_AT_ONCE]
            cursor = self._db.execute(
                "SELECT count(DISTINCT member) FROM cells WHERE space = ?"  # noqa: S608 -- constants
                f" AND member IN ({', '.join('?' * len(part))})",
                (run, *part),
            )
            count -= int(cursor.fetchone()[0])
            count += sum(self._exists(space, name) for name in part)
        return min(count, limit)

    def _exists(self, space: bytes, member: bytes) -> bool:
        """Whether a member that has changed has cells."""
        view = self._view
        versions = (view.cell((space, member, slot)) for slot in view.slots(space, member))
        if any(version is not None and version.lsn > 0 for version in versions):
            return True
        return next(self._cells_of(space, member), None) is not None

    # --- the cells of one member ----------------------------------------------------------------

    def _cells_of(
        self, space: bytes, member: bytes, first: bytes = b"", before: bytes | None = None
    ) -> Iterator[Cell]:
        """A member's cells with a slot in [first, before); None means no upper bound."""
        return self._cells(
            space, (member, first), (member + b"\0", b"") if before is None else (member, before)
        )

    def slots_of(self, space: bytes, member: bytes) -> list[tuple[bytes, Value]]:
        """All cells of one member, as (slot, value)."""
        return [(cell[1], cell[2:5]) for cell in self._cells_of(space, member)]

    def bans_of(self, member: bytes) -> list[Ban]:
        """A member's active bans, by board."""
        return bans_in(cell for cell in self.slots_of(BANS_SPACE, member) if is_value(cell[1]))

    def slots_from(
        self, space: bytes, member: bytes, prefix: bytes, after: bytes, limit: int
    ) -> list[tuple[bytes, Value]]:
        """The next of a member's cells whose slots begin with `prefix`, as (slot, value).

        At most `limit`, in the order of their slots; `after` is the last slot of the page before,
        or empty.
        """
        first = after + b"\0" if after else prefix
        cells = self._cells_of(space, member, first, above(prefix))
        return [(cell[1], cell[2:5]) for cell in islice(cells, limit)]

    def rows_of_member(self, space: bytes, member: bytes, limit: int) -> list[Row]:
        """A member's cells with their stamps, at most `limit`, in the order of their slots."""
        return [row_of((space, *cell[:7])) for cell in islice(self._cells_of(space, member), limit)]

    def retracted(self, space: bytes, member: bytes) -> frozenset[bytes]:
        """The keys of a member's retracted results: their slots without the kind byte."""
        first = bytes([Kind.RETRACTION])
        return frozenset(cell[1][1:] for cell in self._cells_of(space, member, first, above(first)))

    def computed_total(self, space: bytes, member: bytes, without: bytes = b"") -> Total | None:
        """Compute a member's total from its cells, excluding the slot `without`."""
        cells = (cell[1:5] for cell in self._cells_of(space, member))
        return add_up(member, cells, lambda name: self.retracted(space, name), without)

    def cell(self, key: Key) -> tuple[Row, int] | None:
        """One cell and its stored fingerprint; None if it does not exist."""
        version = self._view.cell(key)
        if version is not None:
            row = version.row(key[0])
            return None if row is None else (row, fingerprint(row))
        stored = find_cell(self._runs, key)
        return None if stored is None else stored[1:]

    # --- batch lookups --------------------------------------------------------------------------

    def load(self, reads: ReadSet) -> WorkingSet:
        """Read cells, totals and groups: see `load`."""
        return load(self._view, self._runs, self._index, reads)

    def values_of(self, keys: Iterable[Key]) -> dict[Key, Value]:
        """The values of the cells that exist, in few statements. Omits wrongly typed values."""
        values: dict[Key, Value] = {}
        lookups = []
        for key in keys:
            version = self._view.cell(key)
            if version is None:
                lookups += [(key, run) for run in self._runs.holding(key[0], key[2])]
            elif version.lsn > 0:
                values[key] = (version.major, version.minor, version.body)
        for at, columns in look_up(self._db, CELLS, [(run, *key[1:]) for key, run in lookups]):
            values[lookups[at][0]] = (columns[2], columns[3], bytes.fromhex(columns[4]))
        return {key: value for key, value in values.items() if is_value(value)}

    def totals_of(self, members: Iterable[MemberKey]) -> dict[MemberKey, Total]:
        """The totals of those board members that have tallied cells, omitting corrupt totals.

        Lookups are batched, because each statement releases the interpreter lock.
        """
        totals: dict[MemberKey, Total] = {}
        keys, probes = [], []
        for space, owners in groupby(dict.fromkeys(members), itemgetter(0)):
            run, layers = self._runs.first(space), self._view.changes_in(space)
            for key in () if is_own(space) else owners:
                for changes in layers:
                    if key[1] in changes.members and (version := self._view.total(key)):
                        if total := version.total:
                            totals[key] = total
                        break
                else:
                    if run is not None:
                        keys.append(key)
                        probes.append((run, BLOB + key[1]))
        stored: dict[MemberKey, Total | None] = {}
        for at, (_, kind, major, minor, total_columns) in look_up(self._db, SCORES, probes):
            key = keys[at]
            if total_columns is None:  # this slot is the member's only tallied cell
                is_intact = type(major) is type(minor) is int
                stored[key] = contribution(kind, (major, minor, b"")) if is_intact else None
            else:
                stored[key] = intact_total(total_columns)
        if len(stored) < len(keys):
            others = [key for key in keys if key not in stored]
            for key, columns in look_up_members(self._runs, TOTALS, others):
                stored[key] = intact_total(columns[1:])
        return totals | {key: total for key, total in stored.items() if total is not None}

    def total_checked(self, member: MemberKey) -> Total | None:
        """A member's total. If it comes from a single counter slot, that cell is verified.

        Raises:
            DamagedCell: the cell is corrupt, or the stored total is missing or corrupt.
        """
        total = self.totals_of([member]).get(member)
        if total is None or total.slots == 1:
            for slot, _ in self.slots_of(*member):
                cell = self.cell((*member, slot)) if slot[0] in COUNTER_KINDS else None
                if cell is not None:
                    checked(*cell)
                if total is None and slot[0] in TALLIED_KINDS:
                    raise DamagedCell((*member, b""))
        return total

    # --- totals in order ------------------------------------------------------------------------

    def stored_totals(
        self, space: bytes, first: bytes, before: bytes | None = None
    ) -> Iterator[tuple[bytes, Total]]:
        """The stored totals of the members in [first, before), in order, omitting corrupt ones.

        A member with a single counter slot has no stored total: see agent.crdt.total.Total.
        """
        bound = "" if before is None else " AND member < ?"
        stored = self._db.execute(
            f"{_STORED_TOTALS} AND member >= ?{bound} ORDER BY member",
            (self._runs.first(space), first, *(() if before is None else (before,))),
        )
        read = ((name, intact_total(columns)) for name, *columns in stored)
        kept = ((name, total) for name, total in read if total is not None)
        changed = self._changed_totals(space, first, before)
        following = next(changed, None)
        return kept if following is None else _merged(kept, following, changed)

    def _changed_totals(
        self, space: bytes, first: bytes, before: bytes | None
    ) -> Iterator[tuple[tuple[bytes], tuple[bytes, Total] | None]]:
        for member in self._view.members(space, first) if self._view.memtables else ():
            if before is not None and member >= before:
                return
            version = self._view.total((space, member))
            if version is not None:
                total = version.total
                kept = total is not None and total.slots > 1
                yield (member,), (member, total) if kept and total is not None else None

    def totals_after(self, space: bytes, member: bytes, limit: int) -> list[tuple[bytes, Total]]:
        """Up to `limit` stored totals after `member`, in name order."""
        return list(islice(self.stored_totals(space, member + b"\0"), limit))

    def count_totals(self, space: bytes, without_ms: int) -> int:
        """Count a space's stored totals, except those whose `reached_ms` is `without_ms`."""
        run = self._runs.first(space)
        cursor = self._db.execute(
            "SELECT count(*) FROM totals WHERE space = ? AND reached_ms <> ?",
            (run, without_ms),
        )
        count = int(cursor.fetchone()[0])
        changed = [*self._changed_totals(space, b"", None)]
        count += sum(new is not None and new[1].reached_ms != without_ms for _, new in changed)
        if run is not None:
            keys = [(space, *name) for name, _ in changed]
            before = look_up_members(self._runs, TOTALS, keys)
            count -= sum(columns[2] != without_ms for _, columns in before)
        return count


class BeyondTail(Exception):
    """A `TailSnapshot` cannot serve a read."""


class TailSnapshot:
    """The newest log entries of one state, for an exchange. It does no I/O.

    Raises:
        BeyondTail: the view has no recent batches. Only then can the tables be current, and have
            the fingerprint that an exchange compares.
    """

    root = 0

    def __init__(self, view: View, stamps: LogStamps) -> None:
        if not view.recent.batches:
            raise BeyondTail
        self._view = view
        self.stamps = stamps
        self.newest_lsn = view.state.lsn
        self.vv = truncated_vector(view.state.vv, view.state.inc)

    def read_to(self, log: int) -> int | None:
        """How far a peer's log was read; None if not at all."""
        reading = self._view.state.cursors.get(log)
        return None if reading is None else reading.lsn

    def rows_to_send_after(self, lsn: int, limit: int) -> Iterator[tuple[int, Row | None]]:
        """As in `SqliteSnapshot`; raises BeyondTail unless `lsn` is near the head."""
        is_near = self.newest_lsn - lsn <= SHORT_ROWS
        news = self._view.recent.rows_to_send_after(lsn, limit) if is_near else None
        if news is None:
            raise BeyondTail
        return iter(news)


def intact_total(columns: Sequence[Any]) -> Total | None:
    """The total in a row of `totals`; None if the row is corrupt, until a recount corrects it."""
    try:
        total = total_in(*columns)
    except (TypeError, ValueError):
        return None
    return total if type(total.reached_ms) is type(total.slots) is int else None


def _merged(
    stored: Iterator[Any],
    following: tuple[Sequence[bytes], Any] | None,
    changed: Iterator[tuple[Sequence[bytes], Any]],
) -> Iterator[Any]:
    """Merge sorted changes into sorted stored rows.

    Args:
        following, changed: the first change and the remaining ones. Each is (the row's leading key
            columns, the new row or None to delete it).
    """
    for row in stored:
        if following is None or row[0] < following[0][0]:  # most rows, so avoid the slices below
            yield row
            continue
        while following is not None and following[0] < row[: len(following[0])]:
            if following[1] is not None:
                yield following[1]
            following = next(changed, None)
        if following is not None and following[0] == row[: len(following[0])]:
            if following[1] is not None:
                yield following[1]
            following = next(changed, None)
        else:
            yield row
    while following is not None:
        if following[1] is not None:
            yield following[1]
        following = next(changed, None)


def view_of(
    db: sqlite3.Connection, bans: Bans | None = None, erased: Erasures | None = None
) -> View:
    """The state that the tables hold. `times` start empty: they are learned again.

    Args:
        bans, erased: the stored values, if already loaded; loading millions takes seconds.
    """
    row = db.execute(
        "SELECT agent, inc, log, seq, lsn, hlc, boot, nonce, burnt, complete, facts, cells,"
        " commits, ring FROM state"
    ).fetchone()

    cursors = db.execute("SELECT log, agent, lsn FROM cursors ORDER BY rowid")
    state = State(
        agent=row[0],
        inc=row[1],
        log=row[2],
        seq=row[3],
        lsn=row[4],
        hlc=row[5],
        vv=truncated_vector(dict(db.execute("SELECT inc, seq FROM vv")), row[1]),
        times={},
        cursors={log: Reading(agent, lsn) for log, agent, lsn in cursors},
        catalog=Catalog().with_rows([*intact_rows(db, BOARDS_SPACE)]),
        ring=Ring(shard=shard_in(row[13])).with_rows([*intact_rows(db, RING_SPACE)]),
        boot=Boot(row[6], row[7]),
        retired_because=unpack_retirement(row[8]),
        seen=dict(db.execute("SELECT inc, seq FROM seen")),
        fences={
            inc: Boot(boot, nonce)
            for inc, boot, nonce in db.execute("SELECT inc, boot, nonce FROM fences")
        },
        caught_up=bool(row[9]),
        records=row[10],
        touched_floor=row[4],
        marks=RetentionMarks().with_rows([*intact_rows(db, MARKS_SPACE)]),
        bans=load_bans(db) if bans is None else bans,
        erased=load_erasures(db) if erased is None else erased,
        aside=_load_quarantined(db),
        shard=shard_in(row[13]),
    )
    return View(state, row[12], row[11])


def _load_quarantined(db: sqlite3.Connection) -> dict[Key, Aside]:
    """Up to ASIDE_KEPT_MAX quarantined values that no operator has dismissed."""
    values: dict[Key, Aside] = {}
    for columns in db.execute(
        "SELECT s.space, c.member, c.slot, c.major, c.minor, c.body, c.inc, c.seq FROM spaces AS s"
        " JOIN cells AS c ON c.space = s.id WHERE s.space >= ? AND s.space < ? AND c.major = 0"
        " LIMIT ?",
        (ASIDE_PREFIX, above(ASIDE_PREFIX), ASIDE_KEPT_MAX),
    ):
        row = row_of(columns)
        value = aside_in(row)
        if value is not None and not value.dismissed:
            values[row.key] = value
    return values
