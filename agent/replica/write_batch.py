"""Write batch: the loaded cells with the changes so far on top. Pure.

Operations read from it and write to it; `outcome` is what the store commits.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace

from agent.boards.finals import PASSING_KINDS
from agent.boards.possible import ASIDE
from agent.boards.rules.base import ReadSet, Writer
from agent.crdt import idempotency_record
from agent.crdt.cell import Key, MemberKey, Row, SlotGroup, Value, row_of
from agent.crdt.idempotency_record import IdempotencyRecord
from agent.crdt.slot import COUNTER_KINDS, Kind
from agent.crdt.space import BANS_SPACE, BOARDS_SPACE, ERASED_SPACE, MARKS_SPACE, RING_SPACE
from agent.crdt.total import Total
from agent.replica.exchange import NO_BOOT, Boot
from agent.replica.membership import Cause, Retirement
from agent.replica.state import Alarms, Outcome, State, WorkingSet

_RESULT, _RETRACTION, _RECORD = bytes([Kind.RESULT]), bytes([Kind.RETRACTION]), int(Kind.RECORD)
_POLICY_SPACES = frozenset({BOARDS_SPACE, RING_SPACE})
_GROUPED = frozenset({Kind.RECORD, Kind.RESULT, Kind.RETRACTION})


@dataclass(slots=True)
class WriteBatch:
    """The state and the cells as this batch has changed them so far.

    own_seq: the number of this batch's own rows. Each record has one of its own below it, so that
        the value of a slot after it and the slot's newest value never have the same stamp.
    incs: all incarnations known, those of the batch's rows among them.
    records_max: how many idempotency records are stored at the most.
    load: reads what was not loaded before, once it is met.
    rows, deleted, totals: what has changed.
    wrote: whether any of the rows is this agent's own.
    accepted: whether a client's operation was accepted, also if it changed nothing.
    copied: the own spaces of which `state` holds this batch's own copy.
    implied: changed cells whose values follow from records of this batch.
    """

    state: State
    loaded: WorkingSet
    now_ms: int
    own_seq: int
    incs: Sequence[int]
    records_max: int
    load: Callable[[ReadSet], WorkingSet] = lambda _: WorkingSet({}, {})
    rows: dict[Key, Row] = field(default_factory=dict)
    deleted: dict[Key, Row] = field(default_factory=dict)
    totals: dict[MemberKey, Total | None] = field(default_factory=dict)
    alarms: Alarms = field(default_factory=Alarms)
    wrote: bool = False
    accepted: bool = False
    records_written: int = 0
    more_records: int = 0
    grouped: dict[SlotGroup, dict[bytes, Row]] = field(default_factory=dict)
    copied: set[bytes] = field(default_factory=set)
    implied: set[Key] = field(default_factory=set)

    # --- reading ---------------------------------------------------------------------------

    def row(self, key: Key) -> Row | None:
        """The newest row of a cell."""
        row = self.rows.get(key)
        if row is not None or (self.deleted and key in self.deleted):
            return row
        try:
            return self.loaded.cells[key]
        except KeyError:
            if (key[0], key[1], key[2][:-8]) in self.loaded.groups:
                return None  # a loaded group lists all of its cells
            return self._load_more(ReadSet({key})).cells[key]

    def value(self, key: Key) -> Value | None:
        """The newest value of a cell."""
        row = self.row(key)
        return None if row is None else row[3:6]

    def total(self, key: MemberKey) -> Total | None:
        """The newest total of a member."""
        try:
            return self.totals[key] if key in self.totals else self.loaded.totals[key]
        except KeyError:
            return self._load_more(ReadSet(totals={key})).totals[key]

    def rows_of(self, group: SlotGroup) -> Sequence[Row]:
        """The newest rows of a group of slots."""
        try:
            loaded = self.loaded.groups[group]
        except KeyError:
            loaded = self._load_more(ReadSet(groups={group})).groups[group]
        changed = self.grouped.get(group)
        if not changed and not self.deleted:
            return loaded
        rows = {row.slot: row for row in loaded}
        rows.update(changed or {})
        return [row for _, row in sorted(rows.items()) if row[:3] not in self.deleted]

    def records(self, groups: Sequence[SlotGroup]) -> list[tuple[int, IdempotencyRecord]]:
        """The records in these groups of slots, by incarnation."""
        records = []
        for group in groups:
            if self.loaded.groups.get(group) == () and group not in self.grouped:
                continue
            for row in self.rows_of(group):
                record = idempotency_record.unpack(row.value)
                if record is not None:
                    records.append((int.from_bytes(row.slot[-8:]), record))
        return records

    def _load_more(self, reads: ReadSet) -> WorkingSet:
        """Load what `read_set` did not name."""
        more = self.load(reads)
        self.know(more)
        return more

    def know(self, more: WorkingSet) -> None:
        """Take over what was loaded elsewhere."""
        self.loaded.cells.update(more.cells)
        self.loaded.totals.update(more.totals)
        self.loaded.groups.update(more.groups)

    def erased(self, name: bytes) -> bool:
        """Whether a name was erased."""
        return self.state.erased.closed(name)

    def writer(self) -> Writer:
        """The writer of entries, for the boards' rules."""
        state = self.state
        return Writer(
            agent=state.agent,
            inc=state.inc,
            now_ms=self.now_ms,
            marks=state.marks,
            incs=self.incs,
            records_max=self.records_max,
            records_left=self.records_max - state.records - self.more_records,
            records_held_by=lambda series: state.marks.held_by(
                series, state.agent, state.ring.names()
            ),
        )

    # --- writing ---------------------------------------------------------------------------

    def put(self, row: Row) -> None:
        """Change a cell. A change moves its row to the end of the batch (rule B)."""
        key = row[:3]
        if self.deleted:
            self.deleted.pop(key, None)
        self.rows.pop(key, None)
        self.rows[key] = row
        if row[2][0] in COUNTER_KINDS:
            self.implied.discard(key)
            return
        if row.slot[0] in _GROUPED:
            prefix = row.slot[:1] if row.slot[0] != _RECORD else row.slot[:-8]
            group = (row.space, row.member, prefix)
            if group in self.grouped:
                self.grouped[group][row.slot] = row
            else:
                self.grouped[group] = {row.slot: row}
        elif row.space in (MARKS_SPACE, BANS_SPACE, ERASED_SPACE):
            self.own(row.space).note(row)  # what comes next in the batch looks at it
        elif row.slot[0] == ASIDE:
            self.state = self.state.with_aside(row)

    def own(self, space: bytes) -> State:
        """The state, whose copy of what an own space says this batch may change."""
        if space not in self.copied:
            self.copied.add(space)
            self.state = self.state.copied(space)
        return self.state

    def write(self, key: Key, value: Value) -> None:
        """Change a cell as this agent's own write."""
        self.put(row_of((*key, *value, self.state.inc, self.own_seq)))
        self.wrote = True

    def write_all(self, values: Mapping[Key, Value]) -> None:
        """As `write`, for several cells of a board."""
        stamp, rows = (self.state.inc, self.own_seq), self.rows
        for key, value in values.items():
            if key in rows or self.deleted or key[2][0] in _GROUPED:
                self.put(row_of(key + value + stamp))
            else:
                rows[key] = row_of(key + value + stamp)
        self.wrote = self.wrote or bool(values)

    def replace(self, key: Key, value: Value) -> None:
        """As `write`, for a cell that was not read before: its old value has to be loaded."""
        self.value(key)
        self.write(key, value)

    def delete(self, row: Row) -> None:
        """Delete a cell that holds this row."""
        key = row[:3]
        self.rows.pop(key, None)
        self.deleted[key] = row
        self.more_records -= row.slot[0] == _RECORD

    def write_record(self, key: Key, value: Value) -> None:
        """Change the cell of an idempotency record: it gets a number of its own (rule O)."""
        self.records_written += 1
        seq = self.state.seq + self.records_written
        assert seq < self.own_seq
        self.put(row_of((*key, *value, self.state.inc, seq)))
        self.wrote = True

    # --- what is known of agents, windows and names ----------------------------------------

    def retire(self, cause: Cause, detail: str) -> None:
        """Retire this agent's incarnation, unless it is retired already."""
        if self.state.retired_because is None:
            self.state = replace(self.state, retired_because=Retirement(cause, detail))

    def fence(self, inc: int, boot: Boot) -> bool:
        """Remember the newest process of an incarnation; returns whether this is newer."""
        if boot <= self.state.fences.get(inc, NO_BOOT):
            return False
        self.state = replace(self.state, fences={**self.state.fences, inc: boot})
        return True

    def keeps_out(self, row: Row) -> bool:
        """Whether a cell may not exist any more: its window is collected, or its name erased."""
        state = self.state
        space = row[0]
        if space == MARKS_SPACE and row.slot[0] in PASSING_KINDS:
            space = row.member
        return state.marks.collects(space) or state.erased.forbids(row)

    def outcome(self) -> Outcome:
        """Everything that the batch changes, with the state after it."""
        state = self.state
        rows = list(self.rows.values())
        lsn = state.lsn + len(rows)
        # A client's position is this agent's newest commit. Where its write changed nothing, what
        # stands instead may have come from a peer since: that gets into a new commit.
        if self.wrote or (self.accepted and state.numbered_lsn < lsn):
            seq = self.own_seq
            vv = {**state.vv, state.inc: seq}
            state = replace(state, seq=seq, vv=vv, numbered_lsn=lsn)
        cells = self.loaded.cells
        deleted = [row for key in self.deleted if (row := cells.get(key)) is not None]
        if rows or deleted:
            policy = [row for row in rows if row[0] in _POLICY_SPACES]
            state = replace(
                state,
                records=state.records + self.more_records,
                lsn=lsn,
                catalog=state.catalog.with_rows(policy),
                ring=state.ring.with_rows(policy),
            )
        new_cells = [*map(cells.get, self.rows)].count(None)
        return Outcome(state, rows, self.totals, self.alarms, new_cells, deleted, self.implied)
