"""An agent's state apart from its cells, the data loaded for a batch, and a batch's outcome."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence, Set
from dataclasses import dataclass, field
from operator import is_not

import msgspec
from msgspec.structs import replace

from agent.boards.bans import Bans
from agent.boards.catalog import Catalog
from agent.boards.erasures import Erasures
from agent.boards.possible import Aside, aside_in
from agent.boards.rules.base import Standing
from agent.boards.rules.counting import Buckets, EntryKey, ReadSet
from agent.boards.windows.retention_marks import RetentionMarks, series_window_of
from agent.crdt.cell import Key, MemberKey, Row, SlotGroup
from agent.crdt.own_counter import (
    CHANGED,
    IMPLIED,
    NO_COUNTER_CHANGES,
    CounterChanges,
    Counters,
    own_counter,
    total_part,
)
from agent.crdt.slot import Kind
from agent.crdt.space import BANS_SPACE, ERASED_SPACE, MARKS_SPACE, board_name, decode_space
from agent.crdt.total import Total
from agent.replica.exchange import NO_BOOT, Boot, Reading, Times, VersionVector
from agent.replica.membership import Retirement, Ring

# An agent gets a new log ID after each incident. Cursors are kept for this many of its newest logs.
LOGS_OF_AGENT_MAX = 8
CHECKPOINT_KEYS = range(-1_000, 0)  # reserved keys in `State.cursors`: see checkpoints.py
# The field of `State` that holds each of these system spaces.
_FIELD_BY_SPACE = {MARKS_SPACE: "marks", BANS_SPACE: "bans", ERASED_SPACE: "erased"}
ASIDE_KEPT_MAX = 1_000  # quarantined values that are listed; further ones are only stored


@dataclass(frozen=True)
class State:
    """An agent's state apart from its cells. It is committed with them, unless noted otherwise.

    inc, seq: the current incarnation, and the number of its last commit.
    log, lsn: the log's ID, and the position of its last entry.
    hlc: the hybrid logical clock.
    vv: incarnation -> the seq up to which all of its writes are included.
    cursors: log ID -> how far that log was read.
    boot: the current process.
    retired_because: why `inc` was retired, or None. If set, the next write needs a new incarnation.
    seen: incarnation -> the highest seq of any received row, even if `vv` does not cover it.
    fences: incarnation -> its newest known process. Older processes are rejected.
    caught_up: False while a new or restored database has yet to read the peers' logs, and so may
        lack writes that this agent has acknowledged.
    records: the number of stored idempotency records.
    marks, bans, erased: the decoded retention marks, bans and erasures.
    aside: up to ASIDE_KEPT_MAX quarantined values that no operator has dismissed.
    shard: this shard's number; None on a ring without shards.

    These are kept only in memory:

    times: agent -> the time up to which all of its writes are included.
    expired_records: how many of the `records` are past their retention.
    disk_low: why there is no disk space for new records; empty if there is.
    numbered_lsn: the lsn at commit `seq`. A peer that covers that commit has the log up to here.
    touched, touched_floor: space -> the lsn of a closed window's last change. Unlisted closed
        windows have not changed after the floor.
    seated: (closed window, league) -> an lsn at which all of its members had the right seat.
    """

    agent: str
    inc: int
    log: int
    seq: int
    lsn: int
    hlc: int
    vv: VersionVector
    times: Times
    cursors: Mapping[int, Reading]
    catalog: Catalog
    ring: Ring
    boot: Boot = NO_BOOT
    retired_because: Retirement | None = None
    seen: VersionVector = field(default_factory=dict)
    fences: Mapping[int, Boot] = field(default_factory=dict)
    caught_up: bool = True
    records: int = 0
    expired_records: int = field(default=0, compare=False)
    disk_low: str = field(default="", compare=False)
    marks: RetentionMarks = field(default_factory=RetentionMarks)
    bans: Bans = field(default_factory=Bans)
    erased: Erasures = field(default_factory=Erasures)
    numbered_lsn: int = -1
    touched: Mapping[bytes, int] = field(default_factory=dict)
    touched_floor: int = 0
    aside: Mapping[Key, Aside] = field(default_factory=dict)
    shard: int | None = None
    seated: Mapping[tuple[bytes, str], int] = field(default_factory=dict, compare=False)

    def updated(self, **changes: object) -> State:
        """As `dataclasses.replace`, at a tenth of its cost: each commit makes several copies."""
        assert changes.keys() <= vars(self).keys()
        state = object.__new__(State)
        object.__setattr__(state, "__dict__", vars(self) | changes)
        return state

    @property
    def live_records(self) -> int:
        """How many records are within their retention."""
        return self.records - self.expired_records

    def records_left(self, records_max: int) -> int:
        """How many more records local writes may add."""
        return 0 if self.disk_low else records_max - self.live_records

    def as_of(self, now_ms: int) -> dict[str, int | None]:
        """Per region, the time (ms) up to which its writes are included; `now_ms` for our own."""
        return self.ring.as_of(self.times, self.agent, now_ms if self.caught_up else None)

    def times_at(self, now_ms: int) -> Times:
        """`times` with this agent's own time. `now_ms` must be no later than the state."""
        return {**self.times, self.agent: now_ms} if self.caught_up else self.times

    def awaited(self, read: Collection[str], seeds: Collection[str]) -> list[str]:
        """The agents or seeds that may have writes which a restored or new agent lacks.

        It has caught up once there are none.

        Args:
            read: the agents whose logs this process has read to the head.
            seeds: the seeds that may lead to unknown agents. They count until some peer has caught
                up, because agents that lost their databases together do not know the rest of the
                ring.
        """
        names = {peer.name for peer in self.ring.peers_of(self.agent)}
        # If no peer is known yet, the rest of a partly read log may still introduce some.
        senders = {reading.agent for reading in self.cursors.values()} - {self.agent}
        unread = names.difference(read) if names else senders - self.ring.agents.keys()
        return sorted(unread or (seeds if names.isdisjoint(self.times) else ()))

    def deletes_lists(self, space: bytes) -> bool:
        """Whether `keep_finals` or the deletion of its generation has deleted a window's lists."""
        board, place = self.catalog.find(board_name(space)), series_window_of(space)
        if place is None or (series := decode_space(place.series)) is None:
            return False
        if board is not None and board.has_deleted(series.generation):
            return True
        return "" < place.window <= self.marks.deleted(place.series)

    def copied(self, space: bytes) -> State:
        """The state with a private copy of one system space, which `note` may then change."""
        content = getattr(self, _FIELD_BY_SPACE[space])
        return self.updated(**{_FIELD_BY_SPACE[space]: content.copy()})

    def with_quarantined(self, row: Row) -> State:
        """The state after a change to a quarantine cell."""
        if row.key not in self.aside and len(self.aside) >= ASIDE_KEPT_MAX:
            return self
        value, kept = aside_in(row), dict(self.aside)
        kept.pop(row.key, None)
        if value is not None and not value.dismissed and len(kept) < ASIDE_KEPT_MAX:
            kept[row.key] = value
        return self.updated(aside=kept)

    def note(self, row: Row) -> None:
        """Apply a row of a system space in place. Call this only on a result of `copied`."""
        getattr(self, _FIELD_BY_SPACE[row.space]).take(row)


class WorkingSet(msgspec.Struct, frozen=True):
    """The cells and totals that were loaded for a batch, with None for those that do not exist.

    groups: (space, member, prefix) -> the cells whose slot has that prefix, sorted by slot. They
        are also in `cells`.
    counters, keys: as in `ReadSet`. The keys' idempotency records are also in `cells`.
    """

    cells: dict[Key, Row | None]
    totals: dict[MemberKey, Total | None]
    groups: dict[SlotGroup, tuple[Row, ...]] = {}
    counters: Counters = {}
    keys: dict[Buckets, dict[EntryKey, tuple[Row, ...]]] = {}

    def update(self, other: WorkingSet) -> None:
        """Add what another load has read from the same state."""
        self.cells.update(other.cells)
        self.totals.update(other.totals)
        self.groups.update(other.groups)
        for column, counters in other.counters.items():
            self.counters.setdefault(column, {}).update(counters)
        for buckets, keys in other.keys.items():
            self.keys.setdefault(buckets, {}).update(keys)

    def derive(self, reads: ReadSet, expanded: WorkingSet) -> None:
        """Add the counters and keys of `reads`, given the result of `reads.expanded()`."""
        for (space, slot), members in reads.counters.items():
            counters = self.counters.setdefault((space, slot), {})
            for member in members:
                row, total = expanded.cells[space, member, slot], expanded.totals[space, member]
                counters[member] = own_counter(total, None if row is None else row[3:6])
        for buckets, keys in reads.keys.items():
            records = self.keys.setdefault(buckets, {})
            for key in keys:
                records[key] = sum([expanded.groups[space, *key] for space in buckets], ())
                self.cells.update({row[:3]: row for row in records[key]})

    def total(self, owner: MemberKey) -> Total | None:
        """A member's total, whether it was loaded alone or in a counter."""
        for (space, _), counters in self.counters.items():
            if space == owner[0] and owner[1] in counters:
                return total_part(counters[owner[1]])
        return self.totals.get(owner)

    def depends_on(self, changed: Iterable[Key]) -> bool:
        """Whether changes to these cells may have made any of the loaded data stale."""
        counted = {space: counters for (space, _), counters in self.counters.items()}
        for space, member, slot in changed:
            if (
                (space, member, slot) in self.cells
                or (space, member) in self.totals
                or (space, member, slot[:-8]) in self.groups
                or member in counted.get(space, ())
            ):
                return True
            for buckets, keys in self.keys.items() if slot[0] == Kind.RECORD else ():
                if space in buckets and (member, slot[:-8]) in keys:
                    return True
        return False


class Alarms(msgspec.Struct):
    """Counts of invariant violations, each with a metric that should stay 0.

    covered_changed: rows that changed a cell although the vector or cursor had passed them.
    forked: signs that two processes write as one incarnation.
    peer_ahead: signs that a peer has commits of this incarnation that are missing here.
    late_facts: entries that arrived after their idempotency keys had expired.
    """

    covered_changed: int = 0
    forked: int = 0
    peer_ahead: int = 0
    late_facts: int = 0

    def add(self, other: Alarms) -> None:
        """Add another batch's counts."""
        self.covered_changed += other.covered_changed
        self.forked += other.forked
        self.peer_ahead += other.peer_ahead
        self.late_facts += other.late_facts


class Outcome(msgspec.Struct, frozen=True):
    """Everything that one batch changed.

    state: the state after the batch.
    rows: the changed cells in log order. Row i gets the previous state's lsn + 1 + i.
    totals: the new totals; None for a member that no longer has cells.
    new_cells: how many of the changed cells did not exist before.
    deleted: the last rows of the deleted cells.
    implied: the cells that peers derive from idempotency records in `rows`, and need not be sent.
    late: for each changed window that some agent has closed, the change in the sum of its
        standings' digests, or None if that is unknown.
    standings: see agent/replica/adjusted_standings.py.
    spaces: the spaces of the rows and counters.
    counters: changed local counters in compact form, which follow `rows` in the log.
    """

    state: State
    rows: list[Row]
    totals: dict[MemberKey, Total | None]
    alarms: Alarms
    new_cells: int = 0
    deleted: list[Row] = []
    implied: Set[Key] = frozenset()
    late: Mapping[bytes, int | None] = {}
    standings: Mapping[Row, Standing | None] = {}
    spaces: Set[bytes] = frozenset()
    counters: CounterChanges = NO_COUNTER_CHANGES

    def expanded(self) -> Outcome:
        """The same changes, with the counters as rows and totals."""
        if not self.counters.columns:
            return self
        rows, totals, implied = [*self.rows], {**self.totals}, {*self.implied}
        for key, counter in self.counters.cells():
            totals[key[:2]] = total_part(counter)
            if counter[6] >= CHANGED:
                rows.append(self.counters.row(key, counter))
            if counter[6] == IMPLIED:
                implied.add(key)
        return replace(self, rows=rows, totals=totals, implied=implied, counters=NO_COUNTER_CHANGES)

    def durable_change(self, before: State) -> bool:
        """Whether the outcome needs a commit. A change to `times` alone does not."""
        now = self.state
        return bool(self.rows or self.deleted or self.counters.columns) or not (
            now.vv is before.vv
            and now.cursors is before.cursors
            and now.seen is before.seen
            and now.fences is before.fences
            and now.hlc == before.hlc
            and now.retired_because == before.retired_because
            and now.caught_up == before.caught_up
        )


def advance_cursor(
    cursors: Mapping[int, Reading], log: int, reading: Reading
) -> Mapping[int, Reading]:
    """Return the cursors with a new position in `log`, which becomes the last item.

    Only an agent's newest logs are kept. The bridge's cursors, whose keys are negated log IDs, are
    kept until an ordinary exchange with their agent.
    """
    logs = (key for key in cursors if key != log and key not in CHECKPOINT_KEYS)
    agent_logs = [key for key in logs if cursors[key].agent == reading.agent]
    newest = [key for key in agent_logs if key > 0][1 - LOGS_OF_AGENT_MAX :]
    forgotten = {*agent_logs} - {*newest} if log > 0 else ()
    kept = {key: at for key, at in cursors.items() if key != log and key not in forgotten}
    return {**kept, log: reading}


def advance_seen(seen: VersionVector, rows: Sequence[Row]) -> VersionVector:
    """Raise each incarnation's highest seq to include these rows."""
    raised: dict[int, int] = {}
    for row in rows:
        if row[7] > seen.get(row[6], 0) and row[7] > raised.get(row[6], 0):
            raised[row[6]] = row[7]
    return {**seen, **raised} if raised else seen


class Watch:
    """Detects that commits have replaced some parts of the state."""

    def __init__(self, state: State, parts_of: Callable[[State], tuple[object, ...]]) -> None:
        self._parts_of, self._parts = parts_of, parts_of(state)

    def has_changed(self, state: State) -> bool:
        """Whether any part has changed since the last call."""
        before, self._parts = self._parts, self._parts_of(state)
        return any(map(is_not, before, self._parts))
