"""In-memory store: holds what was committed, which is what a crash leaves.

It passes the same conformance suite as the SQLite store (tests/integration/store/test_store.py).
"""

from __future__ import annotations

import sqlite3
from bisect import bisect_right
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence, Set
from dataclasses import replace
from functools import reduce
from itertools import islice
from operator import xor

from agent.boards.bans import Bans, board_in
from agent.boards.catalog import Catalog
from agent.boards.erasures import Erasures
from agent.boards.possible import ASIDE_PREFIX, aside_in, is_possible
from agent.boards.rules.counting import ReadSet
from agent.boards.windows.retention_marks import RetentionMarks
from agent.crdt.cell import Key, MemberKey, Row, SlotGroup, Value
from agent.crdt.fingerprint import Stored, fingerprint, fits
from agent.crdt.slot import COUNTER_KINDS, Kind
from agent.crdt.space import (
    BANS_SPACE,
    BOARDS_SPACE,
    ERASED_SPACE,
    MARKS_SPACE,
    RING_SPACE,
    board_prefix,
    holds_pairs,
    is_own,
)
from agent.crdt.total import Total, total_of
from agent.errors import DamagedCell, StoreError
from agent.pairs import member_of
from agent.replica.exchange import Boot
from agent.replica.final_marks import MarkUnchanged
from agent.replica.log_stamps import LogStamps
from agent.replica.membership import Retirement, Ring
from agent.replica.received import SumsFix
from agent.replica.state import Outcome, State, WorkingSet
from agent.shards import shard_in
from agent.store.identity import Identity, LastProcess
from agent.store.reads import Snapshot
from agent.store.repair import flips_of

SPAN_ENTRIES, SPANS_MAX = 2, 8  # small, so that short logs have spans, also combined ones


class MemoryStore:
    """Cells, log and state in memory.

    A flush drops what the SQLite store forgets with one.
    """

    def __init__(self, identity: Identity) -> None:
        self._rows: dict[Key, Row] = {}
        self._lsns: dict[Key, int] = {}
        self._log: dict[int, Key | None] = {}  # in order; None for a superseded entry
        self._prints: dict[Key, int] = {}
        self._totals: dict[MemberKey, Total] = {}
        self._implied: set[Key] = set()  # see Outcome
        self._lacks_records = False  # see Memtable
        self._changed_totals: set[MemberKey] = set()  # since the last flush
        self._stamps = LogStamps(SPAN_ENTRIES, SPANS_MAX)
        self._tables_lsn = 0  # of the newest change at the last flush
        self._state = State(
            agent=identity.agent,
            inc=identity.inc,
            log=identity.log,
            seq=0,
            lsn=0,
            hlc=0,
            vv={},
            times={},
            cursors={},
            catalog=Catalog(),
            ring=Ring(),
            caught_up=False,
            shard=shard_in(identity.ring),
        )
        self.clean = False
        # (space, hash) of the lists that the live standings are known to equal
        self.unchanged: set[tuple[bytes, bytes]] = set()

    @property
    def life(self) -> LastProcess:
        """The last process that wrote to the store."""
        state = self._state
        boot, nonce = state.boot
        return LastProcess(
            state.inc,
            state.log,
            boot,
            nonce,
            self.clean,
            state.retired_because,
            state.seq,
            state.lsn,
        )

    def begin(
        self,
        nonce: int,
        new_log: int | None = None,
        retired_because: Retirement | None = None,
        above: int = 0,
        new_inc: int | None = None,
        incomplete: bool = False,
    ) -> Boot:
        """Begin a process with the durable state: see SqliteStore.begin."""
        self.reread()
        self._stamps = LogStamps(SPAN_ENTRIES, SPANS_MAX)
        boot = Boot(max(self._state.boot.number, above) + 1, nonce)
        state = self._state
        self._state = replace(
            state,
            boot=boot,
            inc=state.inc if new_inc is None else new_inc,
            log=state.log if new_log is None else new_log,
            retired_because=retired_because,
            caught_up=state.caught_up and not incomplete,
        )
        self.clean = False
        return boot

    def state(self) -> State:
        """The state as it is durable."""
        return self._state

    def corruption_error(self, error: sqlite3.Error) -> StoreError | None:  # noqa: ARG002 -- see Store
        """Memory does not decay."""
        return None

    @property
    def cells(self) -> int:
        """How many cells are stored."""
        return len(self._rows)

    def load(self, reads: ReadSet) -> WorkingSet:
        """Read cells, totals and groups; None for those never written."""
        loaded, bulk = self._load(reads), ReadSet(counters=reads.counters, keys=reads.keys)
        if bulk.counters or bulk.keys:
            loaded.derive(bulk, self._load(bulk.expanded()))
        return loaded

    def _load(self, reads: ReadSet) -> WorkingSet:
        totals = {key: self._totals.get(key) for key in reads.totals}
        # A total that was flushed may be the value of a counter slot, and so is looked up there.
        flushed = totals.keys() - self._changed_totals
        counters = [key for key in self._keys_of(flushed) if key[2][0] in COUNTER_KINDS]
        for key in sorted(counters, key=lambda key: ([*totals].index(key[:2]), key)):
            self._checked(key)
        cells_loaded = {key: self._checked(key) for key in reads.cells}
        found_groups: dict[SlotGroup, tuple[Row, ...]] = dict.fromkeys(reads.groups, ())
        slots: dict[MemberKey, list[bytes]] = {group[:2]: [] for group in found_groups}
        for key in self._keys_of(slots):
            slots[key[:2]].append(key[2])
        for group in sorted(found_groups):
            of_group = sorted(slot for slot in slots[group[:2]] if slot.startswith(group[2]))
            rows = {(*group[:2], slot): self._checked((*group[:2], slot)) for slot in of_group}
            cells_loaded.update(rows)
            found_groups[group] = tuple([row for row in rows.values() if row is not None])
        return WorkingSet(cells_loaded, totals, groups=found_groups)

    def _keys_of(self, members: Collection[MemberKey]) -> list[Key]:
        names = {name for _, name in members}
        return (
            [key for key in self._rows if key[1] in names and key[:2] in members] if names else []
        )

    def _checked(self, key: Key) -> Row | None:
        row = self._rows.get(key)
        if row is not None and not fits(row, self._prints[key]):
            raise DamagedCell(key)
        return row

    def changed_after(self, lsn: int) -> Iterable[Key] | None:  # noqa: ARG002 -- see Store
        """Not known here, so each write that was counted beforehand is counted again."""
        return None

    def commit(self, before: State, outcome: Outcome) -> None:
        """Make an outcome durable."""
        outcome = outcome.expanded()
        assert before.lsn == self._state.lsn == outcome.state.lsn - len(outcome.rows)
        assert outcome.new_cells == sum(row[:3] not in self._rows for row in outcome.rows)
        written = {row[:3] for row in outcome.rows}
        for key in [row[:3] for row in outcome.deleted if row[:3] not in written]:
            self._lacks_records |= self._lsns.get(key, 0) > self._tables_lsn
            self._supersede(key)
            self._rows.pop(key, None)
            self._prints.pop(key, None)
        self._implied -= {row[:3] for row in (*outcome.rows, *outcome.deleted)}
        self._implied |= outcome.implied
        for lsn, row in enumerate(outcome.rows, before.lsn + 1):
            self._put(row, lsn)
        self._stamps.add(before.lsn, outcome.state.lsn, outcome.rows, 0, 0)
        self._changed_totals.update(outcome.totals)
        for member, total in outcome.totals.items():
            if total is None:
                self._totals.pop(member, None)
            else:
                self._totals[member] = total
        if outcome.deleted:
            held = {key[0] for key in self._rows}
            self._totals = {key: total for key, total in self._totals.items() if key[0] in held}
        changed = {*outcome.late}
        for name, scope in outcome.state.bans.lifted(before.bans, outcome.rows):
            prefix = board_prefix(board_in(scope))
            changed |= {
                key[0] for key in self._rows if key[1] == name and key[0].startswith(prefix)
            }
        self.unchanged = {each for each in self.unchanged if each[0] not in changed}
        self._state = outcome.state

    def record_counts(self) -> Iterable[tuple[bytes, int]]:
        """How many records each space has."""
        return Counter(key[0] for key in self._rows if key[2][0] == Kind.RECORD).items()

    def index_keys(self, added: Collection[bytes], removed: Collection[bytes]) -> None:
        """Do nothing: all records are in memory."""

    def drop_spaces(self, spaces: Sequence[bytes]) -> int:
        """Remove whole spaces: see SqliteStore.drop_spaces."""
        keys = [key for key in self._rows if key[0] in spaces]
        if any(self._lsns[key] > self._tables_lsn for key in keys):
            self.flush()
        for key in keys:
            self._supersede(key)
            del self._rows[key], self._prints[key]
        self._totals = {key: total for key, total in self._totals.items() if key[0] not in spaces}
        records = sum(key[2][0] == Kind.RECORD for key in keys)
        self._state = replace(self._state, records=self._state.records - records)
        return len(keys)

    def _put(self, row: Row, lsn: int) -> None:
        """Write a cell, as a change at the end of the log."""
        key = row[:3]
        self._supersede(key)
        self._rows[key], self._prints[key] = row, fingerprint(row)
        self._lsns[key], self._log[lsn] = lsn, key

    def _supersede(self, key: Key) -> None:
        lsn = self._lsns.pop(key, None)
        if lsn is not None:
            self._log[lsn] = None

    def flush(self) -> None:
        """Forget superseded changes, and which values follow from records."""
        self._log = {lsn: key for key, lsn in self._lsns.items()}
        self._implied, self._lacks_records, self._changed_totals = set(), False, set()
        self._tables_lsn = self._state.lsn

    def reread(self) -> None:
        """Flush, and read the state from the cells: without damaged ones."""
        self.flush()
        rows: dict[bytes, list[Row]] = {}
        for key, row in self._rows.items():
            if fits(row, self._prints[key]) and is_possible(row):
                rows.setdefault(key[0], []).append(row)
        values = {
            row.key: aside_in(row) for s in rows for row in rows[s] if s.startswith(ASIDE_PREFIX)
        }
        self._state = replace(
            self._state,
            times={},
            catalog=Catalog().with_rows(rows.get(BOARDS_SPACE, ())),
            ring=Ring().with_rows(rows.get(RING_SPACE, ())),
            marks=RetentionMarks().with_rows(rows.get(MARKS_SPACE, ())),
            bans=Bans().with_rows(rows.get(BANS_SPACE, ())),
            erased=Erasures().with_rows(rows.get(ERASED_SPACE, ())),
            aside={key: its for key, its in values.items() if its and not its.dismissed},
            numbered_lsn=-1,
            touched={},
            touched_floor=self._state.lsn,
        )

    def repair(self, rows: Sequence[Row], fix: SumsFix | None = None) -> int:
        """Put rows in the place of damaged cells: see SqliteStore.repair.

        There are no sums to correct: the root is added up at each read.
        """
        self.flush()
        changed = 0
        for row in rows:
            key = row[:3]
            stands = self._rows.get(key)
            flips = flips_of(row, None if stands is None else (stands, self._prints[key]))
            if flips is None:
                continue
            changed += 1
            self._state = replace(self._state, lsn=self._state.lsn + 1)
            self._put(row, self._state.lsn)
            total = MemoryStore.snapshot(self).totals_of([row[:2]]).get(row[:2])
            if total is not None:
                self._totals[row[:2]] = total
        if fix is not None:
            state = self._state
            self._state = replace(state, records=state.records + fix.records)
            for key in fix.dropped:
                self._drop(key)
        self.reread()
        return changed

    def _drop(self, key: Key) -> None:
        """Delete a cell if it is still damaged."""
        if key not in self._rows or fits(self._rows[key], self._prints[key]):
            return
        self._supersede(key)
        del self._rows[key], self._prints[key]
        total = MemoryStore.snapshot(self).totals_of([key[:2]]).get(key[:2])
        self._totals = {owner: its for owner, its in self._totals.items() if owner != key[:2]}
        self._totals |= {} if total is None else {key[:2]: total}
        records = self._state.records - (key[2][0] == Kind.RECORD)
        self._state = replace(self._state, records=records)

    def mark_unchanged(self, mark: MarkUnchanged) -> bool:
        """Record that a window's live standings are those of a list."""
        self.flush()
        self.unchanged.add((mark.space, mark.hash))
        return True

    def snapshot(self) -> Snapshot:
        """One consistent state, which later commits do not change."""
        implied = frozenset() if self._lacks_records else frozenset(self._implied)
        rows, log, prints = self._rows.copy(), self._log.copy(), self._prints.copy()
        return MemorySnapshot(rows, log, prints, self._state, implied, self._stamps)

    def close(self) -> None:
        """Nothing to close."""


class MemorySnapshot:
    """One consistent state of a MemoryStore: an implementation of `Snapshot`."""

    def __init__(
        self,
        rows: dict[Key, Row],
        log: dict[int, Key | None],
        prints: dict[Key, int],
        state: State,
        implied: Set[Key] = frozenset(),
        stamps: LogStamps | None = None,
    ) -> None:
        self.stamps = stamps or LogStamps()
        self._rows = rows
        self._prints = prints
        self._implied = implied
        self._log = log
        self.state = state
        self.newest_lsn = state.lsn

    @property
    def vv(self) -> Mapping[int, int]:
        """The version vector of this state."""
        return self.state.vv

    @property
    def root(self) -> int:
        """The fingerprint of all cells."""
        return reduce(xor, self._prints.values(), 0)

    def read_to(self, log: int) -> int | None:
        """How far a peer's log was read; None if not at all."""
        reading = self.state.cursors.get(log)
        return None if reading is None else reading.lsn

    def spaces(self) -> list[bytes]:
        """All spaces, in the order of their bytes."""
        return sorted({key[0] for key in self._rows})

    def spaces_of(self, prefix: bytes) -> list[bytes]:
        """The spaces that begin with `prefix`, in the order of their bytes."""
        return [space for space in self.spaces() if space.startswith(prefix)]

    def spaces_with(self, member: bytes, prefix: bytes = b"") -> list[bytes]:
        """The boards' spaces with a prefix in which a member has a cell, in order of bytes."""
        return sorted(space for space, _ in self.locate([member], prefix) if not is_own(space))

    def locate(self, members: Collection[bytes], prefix: bytes = b"") -> set[MemberKey]:
        """Each (space, member) that has a cell, among all spaces with a prefix, even own ones.

        In a family's spaces, it returns each pair of the members instead.
        """
        return {
            (space, stored)
            for space, stored, _ in self._rows
            if stored in members or (holds_pairs(space) and member_of(stored) in members)
            if space.startswith(prefix)
        }

    def marked(self, kinds: Iterable[Kind], prefix: bytes = b"", first: bytes = b"") -> list[bytes]:
        """The spaces with a prefix and marks of some kinds, in order, from `first` on."""
        wanted = {*kinds}
        marked = {m for s, m, slot in self._rows if s == MARKS_SPACE and slot[0] in wanted}
        return sorted(space for space in marked if space.startswith(prefix) and space >= first)

    def space_after(self, space: bytes) -> bytes | None:
        """The next space in the order of their bytes."""
        return next((known for known in self.spaces() if known > space), None)

    def collects(self, space: bytes) -> bool:
        """Whether a space is collected: the rest of it is being deleted."""
        return self.state.marks.collects(space)

    def cells_after(
        self, space: bytes, member: bytes, slot: bytes, limit: int
    ) -> list[tuple[Row, int]]:
        """The next cells of a space by (member, slot), each with its stored fingerprint."""
        return [cell[:2] for cell in self.stored_after(space, (member, slot), None, limit)]

    def stored_after(
        self, space: bytes, after: tuple[bytes, bytes], upto: tuple[bytes, bytes] | None, limit: int
    ) -> list[Stored]:
        """The cells of a space above one (member, slot), up to another or the end."""
        lsns = {key: lsn for lsn, key in self._log.items() if key is not None}
        keys = sorted(key for key in self._rows if key[0] == space and key[1:] > after)
        if upto is not None:
            keys = [key for key in keys if key[1:] <= upto]
        return [Stored(self._rows[key], self._prints[key], lsns[key]) for key in keys[:limit]]

    def cell(self, key: Key) -> tuple[Row, int] | None:
        """One cell and its stored fingerprint; None if it does not exist."""
        row = self._rows.get(key)
        return None if row is None else (row, self._prints[key])

    def log_after(self, lsn: int, limit: int) -> Iterator[tuple[int, Row | None]]:
        """At most `limit` log entries above `lsn`, in order; None for a superseded one."""
        start = bisect_right([*self._log], lsn)
        for at, key in islice(self._log.items(), start, start + limit):
            row = None if key is None else self._rows[key]
            if row is not None and not fits(row, self._prints[row[:3]]):
                raise DamagedCell(row[:3])
            yield at, row

    def rows_to_send_after(self, lsn: int, limit: int) -> Iterator[tuple[int, Row | None]]:
        """As `log_after`, without cells whose values follow from records that peers get."""
        for at, row in self.log_after(lsn, limit):
            yield at, None if row is not None and row[:3] in self._implied else row

    def rows_in(self, space: bytes) -> list[Row]:
        """All rows of a space, by member and slot."""
        return sorted(row for key, row in self._rows.items() if key[0] == space)

    def slots_of(self, space: bytes, member: bytes) -> list[tuple[bytes, Value]]:
        """All cells of one member, as (slot, value)."""
        return [(row.slot, row.value) for row in self._rows_of(space, member)]

    def rows_of_member(self, space: bytes, member: bytes, limit: int) -> list[Row]:
        """The first cells of one member, by slot."""
        return self._rows_of(space, member)[:limit]

    def _rows_of(self, space: bytes, member: bytes) -> list[Row]:
        return sorted(
            [self._rows[key] for key in self._rows if key[1] == member and key[0] == space]
        )

    def slots_from(
        self, space: bytes, member: bytes, prefix: bytes, after: bytes, limit: int
    ) -> list[tuple[bytes, Value]]:
        """The next of a member's cells whose slots begin with `prefix`."""
        slots = self.slots_of(space, member)
        return [cell for cell in slots if cell[0].startswith(prefix) and cell[0] > after][:limit]

    def values_of(self, keys: Iterable[Key]) -> dict[Key, Value]:
        """The values of those cells that exist."""
        return {key: self._rows[key].value for key in keys if key in self._rows}

    def totals_of(self, members: Iterable[MemberKey]) -> dict[MemberKey, Total]:
        """The totals of these members, added up from their cells."""
        totals = {}
        for key in members:
            total = None if is_own(key[0]) else total_of(self.slots_of(*key))
            if total is not None:
                totals[key] = total
        return totals

    def totals_after(self, space: bytes, member: bytes, limit: int) -> list[tuple[bytes, Total]]:
        """The next totals of a space in the order of their members' names."""
        names = sorted({row.member for row in self.rows_in(space) if row.member > member})
        totals = self.totals_of([(space, name) for name in names[:limit]])
        return [(name, total) for (_, name), total in sorted(totals.items())]

    def members_after(
        self, space: bytes, member: bytes, cells_max: int
    ) -> list[tuple[bytes, list[tuple[bytes, Value]]]]:
        """The next members of a space by name, each with all of its cells."""
        names = sorted({row.member for row in self.rows_in(space) if row.member > member})
        return [(name, self.slots_of(space, name)) for name in names[:cells_max]]

    def count_members(self, space: bytes, limit: int) -> int:
        """How many members a space has, counted up to `limit`."""
        return min(limit, len({row.member for row in self.rows_in(space)}))
