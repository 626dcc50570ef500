"""State of an agent beside its cells, and the outcome of a batch. Pure."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence, Set
from dataclasses import dataclass, field, replace
from operator import is_not

import msgspec

from agent.boards.bans import Bans
from agent.boards.catalog import Catalog
from agent.boards.erasures import Erasures
from agent.boards.possible import Aside, aside_in
from agent.boards.rules.base import Buckets, EntryKey, ReadSet, Standing
from agent.boards.windows.retention_marks import RetentionMarks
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
from agent.crdt.space import BANS_SPACE, ERASED_SPACE, MARKS_SPACE
from agent.crdt.total import Total
from agent.replica.exchange import NO_BOOT, Boot, Reading, Times, VersionVector
from agent.replica.membership import Retirement, Ring

# A log is renewed with each incident; a reader keeps its place in the newest ones of each agent.
LOGS_OF_AGENT_MAX = 8
CHECKPOINT_KEYS = range(-1_000, 0)  # among the cursors: see checkpoints.py
_OWN = {MARKS_SPACE: "marks", BANS_SPACE: "bans", ERASED_SPACE: "erased"}  # fields of `State`
ASIDE_KEPT_MAX = 1_000  # impossible values that are named; the others only stored


@dataclass(frozen=True)
class State:
    """The state of an agent beside its cells; durable with them, except `times`.

    boot: this process.
    retired_because: why `inc` writes no more: the next own write begins another one. None while it
        is in use.
    vv: incarnation -> seq: every write up to it is included.
    seen: incarnation -> the greatest seq of any row that was ever stored, in `vv` or not.
    fences: incarnation -> its newest known process; older ones are refused.
    cursors: log id -> how far that log was read.
    caught_up: whether everything that this agent ever acknowledged is included: not while a new or
        restored file still has to read the peers' logs.
    records: how many records are stored.
    expired_records: how many of them are past their retention. Not stored.
    disk_low: why there is no disk space for new records; empty if there is. Not stored.
    marks, bans, erased: what the agents' own spaces say of windows and of members.
    aside: the impossible values that no operator has dismissed yet, at most ASIDE_KEPT_MAX.
    numbered_lsn: how much of the log `seq` includes: to have that commit is to have all up to here.
        Not stored.
    touched, touched_floor: the lsns at which closed windows have changed; all others have not
        changed above the floor. Not stored.
    seated: by closed window and league, an lsn at which all of its members had the right seat. Not
        stored.
    shard: which shard of its region this is; None on a ring without shards.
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
        """By region, the time up to which this state, no older than `now_ms`, includes it (ms)."""
        return self.ring.as_of(self.times, self.agent, now_ms if self.caught_up else None)

    def times_at(self, now_ms: int) -> Times:
        """The times of this state and its own; `now_ms` must be no later than the state."""
        return {**self.times, self.agent: now_ms} if self.caught_up else self.times

    def awaited(self, read: Collection[str], seeds: Collection[str]) -> list[str]:
        """The agents or seeds that may have writes which a restored or new agent lacks.

        It has caught up once there are none.

        Args:
            read: the agents whose logs this process has read to the head.
            seeds: those that may lead to unknown agents. They count until a peer has caught up
                itself, because agents that lost their files at once know nothing of the others.
        """
        names = {peer.name for peer in self.ring.peers_of(self.agent)}
        # Without peers, a log that was read in part may still name some.
        met = {reading.agent for reading in self.cursors.values()} - {self.agent}
        unread = names.difference(read) if names else met - self.ring.agents.keys()
        return sorted(unread or (seeds if names.isdisjoint(self.times) else ()))

    def copied(self, space: bytes) -> State:
        """The same state with a copy of one own space's content, which `note` may change."""
        content = getattr(self, _OWN[space])
        return self.updated(**{_OWN[space]: content.copy()})

    def with_aside(self, row: Row) -> State:
        """The same state after a cell changed that keeps an impossible value."""
        if row.key not in self.aside and len(self.aside) >= ASIDE_KEPT_MAX:
            return self
        value, kept = aside_in(row), dict(self.aside)
        kept.pop(row.key, None)
        if value is not None and not value.dismissed and len(kept) < ASIDE_KEPT_MAX:
            kept[row.key] = value
        return self.updated(aside=kept)

    def note(self, row: Row) -> None:
        """Apply a changed cell of an own space in place: only to a copy that `copied` made."""
        getattr(self, _OWN[row.space]).take(row)


class WorkingSet(msgspec.Struct, frozen=True):
    """The cells and totals that the operations need, as loaded; None for those never written.

    groups: by (space, member, prefix), all cells whose slot begins with the prefix, in the order of
        their slots. They are in `cells` as well.
    counters, keys: as in `ReadSet`. The records of keys are in `cells` as well.
    """

    cells: dict[Key, Row | None]
    totals: dict[MemberKey, Total | None]
    groups: dict[SlotGroup, tuple[Row, ...]] = {}
    counters: Counters = {}
    keys: dict[Buckets, dict[EntryKey, tuple[Row, ...]]] = {}

    def update(self, more: WorkingSet) -> None:
        """Add what another load has read from the same state."""
        self.cells.update(more.cells)
        self.totals.update(more.totals)
        self.groups.update(more.groups)
        for column, counters in more.counters.items():
            self.counters.setdefault(column, {}).update(counters)
        for buckets, keys in more.keys.items():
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
        """Whether changes of these cells may have outdated anything here."""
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
    """Counts of invariant violations, each with a metric that should stay 0."""

    covered_changed: int = 0
    forked: int = 0
    peer_ahead: int = 0
    late_facts: int = 0

    def add(self, more: Alarms) -> None:
        """Count those of another batch as well."""
        self.covered_changed += more.covered_changed
        self.forked += more.forked
        self.peer_ahead += more.peer_ahead
        self.late_facts += more.late_facts


@dataclass(frozen=True, slots=True)
class Outcome:
    """Everything that one batch changed. The row at index i gets the lsn `state.lsn + 1 + i`.

    totals: new totals; None for a member that has no cells any more.
    new_cells: how many of the rows are cells that did not exist before.
    deleted: cells that cease to exist, as they were.
    implied: cells whose values follow from records among the rows (rule V): peers need the records
        alone.
    late: by space of a window that some agent has closed and that changed all the same: what that
        adds to the sum of its standings' digests; None where that is not known.
    standings: see agent/replica/adjusted_standings.py.
    spaces: those of the rows and counters.
    counters: further changes, which follow the rows in the log.
    """

    state: State
    rows: list[Row]
    totals: dict[MemberKey, Total | None]
    alarms: Alarms
    new_cells: int = 0
    deleted: list[Row] = field(default_factory=list)
    implied: Set[Key] = frozenset()
    late: Mapping[bytes, int | None] = field(default_factory=dict)
    standings: Mapping[Row, Standing | None] = field(default_factory=dict)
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
        """Whether there is anything to write (`times` alone is not)."""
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


def read_further(
    cursors: Mapping[int, Reading], log: int, reading: Reading
) -> Mapping[int, Reading]:
    """The cursors after a log was read further, with that log last.

    Only an agent's newest logs are kept. The bridge's cursors, whose keys are negated log IDs, are
    kept until an ordinary exchange with their agent.
    """
    logs = (key for key in cursors if key != log and key not in CHECKPOINT_KEYS)
    known = [key for key in logs if cursors[key].agent == reading.agent]
    newest = [key for key in known if key > 0][1 - LOGS_OF_AGENT_MAX :]
    forgotten = {*known} - {*newest} if log > 0 else ()
    kept = {key: at for key, at in cursors.items() if key != log and key not in forgotten}
    return {**kept, log: reading}


def seen_further(seen: VersionVector, rows: Sequence[Row]) -> VersionVector:
    """The greatest seq of each incarnation, after these rows."""
    news: dict[int, int] = {}
    for row in rows:
        if row[7] > seen.get(row[6], 0) and row[7] > news.get(row[6], 0):
            news[row[6]] = row[7]
    return {**seen, **news} if news else seen


class Watch:
    """Detects that commits have replaced some parts of the state."""

    def __init__(self, state: State, parts_of: Callable[[State], tuple[object, ...]]) -> None:
        self._parts_of, self._parts = parts_of, parts_of(state)

    def has_changed(self, state: State) -> bool:
        """Whether any part has changed since the last call."""
        before, self._parts = self._parts, self._parts_of(state)
        return any(map(is_not, before, self._parts))
