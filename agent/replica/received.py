"""Operations on rows from other agents: merge a chunk, import a database and repair cells."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from agent.boards.possible import is_possible
from agent.boards.rules.counting import ReadSet
from agent.boards.windows.record_buckets import duplicate_groups, undated_groups
from agent.crdt.cell import Key, MemberKey, Row
from agent.crdt.idempotency_record import undated_span_ms
from agent.crdt.result import retraction_slot
from agent.crdt.slot import COUNTER_KINDS, TALLIED_KINDS, Kind, is_of_key, slot_of_replica
from agent.crdt.space import BANS_SPACE, is_own
from agent.limits import CLOCK_OFF_MS, COMMITS_MAX
from agent.replica import exchange
from agent.replica.exchange import Chunk, Reading, Sender, Times, VersionVector
from agent.replica.join import ImpliedCounters, Join
from agent.replica.membership import Cause
from agent.replica.operation import Merged, Operation, StoreOperation
from agent.replica.state import State, advance_cursor, advance_seen
from agent.replica.write_batch import WriteBatch

TIMES_MAX = 4_096  # above this many agents in `State.times`, those outside the ring are dropped
_RECORD = int(Kind.RECORD)
# Merging rows of these kinds may cause local writes: see agent/replica/join.py.
_CAUSES_WRITES = frozenset({Kind.RECORD, Kind.RETRACTION})


class _Rows(Operation):
    """An operation that carries other agents' rows."""

    __slots__ = ()
    rows: tuple[Row, ...]

    @property
    def received(self) -> Sequence[Row]:
        """The carried rows."""
        return self.rows


class _FromPeer(_Rows):
    """An operation that merges a peer's rows with their original stamps."""

    __slots__ = ()
    peer: str
    counters: ImpliedCounters

    def writes(self, state: State) -> bool:
        """Whether merging these rows may cause local writes."""
        return any(
            row.slot[0] in _CAUSES_WRITES or row.space == BANS_SPACE or not is_possible(row)
            for row in self.received
        )

    def reads(self, batch: WriteBatch) -> ReadSet:
        """The data that merging the rows needs."""
        return _reads_of(self.received, batch, self.counters)


@dataclass(frozen=True, slots=True)
class Merge(_FromPeer):
    """Merge a chunk of a peer's log.

    vv: the peer's version vector, which is adopted if the chunk reaches the head of the log.
    now_ms: the local wall-clock time, to check the chunk's times against; 0 uses the batch's time.
    sender: the sending process. If it was fenced while the chunk was queued, the chunk is ignored,
        because its successor may reuse the sequence numbers.
    """

    peer: str
    chunk: Chunk
    vv: VersionVector | None
    now_ms: int = 0
    sender: Sender | None = None
    counters: ImpliedCounters = field(default_factory=ImpliedCounters, compare=False, repr=False)

    @property
    def received(self) -> Sequence[Row]:
        """The chunk's rows."""
        return self.chunk.rows

    def reads(self, batch: WriteBatch) -> ReadSet:
        """The data that merging the rows needs.

        The sender filtered by an older vector, so it relays most rows of third agents again. Those
        are only compared with the stored cell.
        """
        if self._is_duplicate(batch.state):
            return ReadSet()
        vv, rows = batch.state.vv, self.received
        uncovered = [row for row in rows if row.seq > vv.get(row.inc, 0)]
        reads = _reads_of(uncovered, batch, self.counters)
        if len(uncovered) < len(rows):
            reads.cells.update(row[:3] for row in rows)
        return reads

    def _is_duplicate(self, state: State) -> bool:
        """Whether the cursor has passed this chunk, as when a backlog is both pushed and pulled.

        A chunk at the head is always merged, because its vector may cover rows that a later chunk
        omitted as superseded. So is one from the start of a log, which depends on no cursor.
        """
        chunk, reading = self.chunk, state.cursors.get(self.chunk.log)
        return not chunk.head and reading is not None and 0 < chunk.start < chunk.to <= reading.lsn

    def apply(self, batch: WriteBatch) -> Merged:
        """Merge the rows, advance the cursor, and at the head of the log adopt the vector."""
        chunk, state = self.chunk, batch.state
        reading = state.cursors.get(chunk.log)
        read_to = None if reading is None else reading.lsn
        if state.ring.was_removed(self.peer) or not exchange.contiguous(chunk, read_to):
            return Merged(False, 0)
        if self.sender and self.sender.boot < state.fences.get(self.sender.inc, self.sender.boot):
            return Merged(False, 0)
        if self._is_duplicate(state):
            return Merged(True, 0)
        join = Join(batch, self.peer, self.counters).join
        changed = sum([join(row) for row in chunk.rows])
        if (
            not chunk.head
            and state.caught_up
            and not state.ring.with_rows(batch.rows.values()).peers_of(state.agent)
        ):
            # The peers' membership rows may be in a later chunk. Until then, this agent must not
            # make the ring's decisions as its only agent.
            batch.state = batch.state.updated(caught_up=False)
        advanced = Reading(self.peer, exchange.advanced(chunk, read_to))
        if advanced != reading:
            cursors = advance_cursor(batch.state.cursors, chunk.log, advanced)
            batch.state = batch.state.updated(cursors=cursors)
        batch.state = batch.state.updated(seen=advance_seen(batch.state.seen, chunk.rows))
        if chunk.head and self.vv is not None:
            self._adopt_vector(batch, self.vv)
        return Merged(True, changed)

    def _adopt_vector(self, batch: WriteBatch, vv: VersionVector) -> None:
        """Adopt the peer's vector and times, after its whole log has been read."""
        state = batch.state
        if not state.retired_because and COMMITS_MAX >= vv.get(state.inc, 0) > state.seq:
            batch.alarms.peer_ahead += 1
            batch.retire(Cause.BEHIND, f"{self.peer} has a newer commit than the local database")
        latest_ms = (self.now_ms or batch.now_ms) + CLOCK_OFF_MS
        times = exchange.times_join(
            _without_future(state.times, latest_ms),
            _without_future(self.chunk.times or {}, latest_ms),
        )
        if len(times) > TIMES_MAX:
            times = {name: ms for name, ms in times.items() if name in state.ring.agents}
        joined = exchange.vv_join(state.vv, vv)
        batch.state = batch.state.updated(vv=joined, times=times)


def _without_future(times: Times, latest_ms: int) -> Times:
    """Drop the times after `latest_ms`, which can only come from a wrong clock."""
    if max(times.values(), default=latest_ms) <= latest_ms:
        return times
    return {agent: ms for agent, ms in times.items() if ms <= latest_ms}


@dataclass(frozen=True, slots=True)
class RepairMissing(_FromPeer):
    """Merge a peer's rows that are missing here, although the cursor on its log has passed them.

    No exchange would deliver them, so each one that changes the state counts as `covered_changed`.
    """

    rows: tuple[Row, ...]
    peer: str
    counters: ImpliedCounters = field(default_factory=ImpliedCounters, compare=False, repr=False)

    alone = True

    def apply(self, batch: WriteBatch) -> Merged:
        """Merge the rows without changing any cursor or adopting a vector."""
        join = Join(batch, self.peer, self.counters).join
        before = batch.alarms.covered_changed
        changed = sum([join(row) for row in self.rows])
        batch.alarms.covered_changed = before + changed
        return Merged(True, changed)


@dataclass(frozen=True, slots=True)
class Import(_Rows):
    """Merge rows as local writes, for example from a removed agent, a backup or shard 0."""

    rows: tuple[Row, ...]

    def reads(self, batch: WriteBatch) -> ReadSet:
        """The data that merging the rows needs, and a sequence number for each record."""
        reads = _reads_of(self.rows, batch, ImpliedCounters())
        reads.keyed = sum(row.slot[0] == Kind.RECORD for row in self.rows)
        return reads

    def apply(self, batch: WriteBatch) -> Merged:
        """Merge the rows with new stamps."""
        adopt = Join(batch).adopt
        return Merged(True, sum([adopt(row) for row in self.rows]))


@dataclass(frozen=True, slots=True)
class SumsFix:
    """Fixes for stored fingerprints, counts and totals that disagree with their cells.

    runs: the differences to add to the sums of runs (agent/store/runs.py), and thus to the root.
    flips, cells, records: further differences for the root fingerprint, cell and record counts.
    members: the members whose totals must be recomputed.
    dropped: corrupt cells that no agent can restore. They are deleted, and the sums are updated.
    """

    runs: Mapping[int, tuple[int, int, int]] = field(default_factory=dict)
    flips: int = 0
    cells: int = 0
    records: int = 0
    members: tuple[MemberKey, ...] = ()
    dropped: tuple[Key, ...] = ()


@dataclass(frozen=True, slots=True)
class RepairCorrupt(_Rows, StoreOperation):
    """Replace corrupt cells with recovered values, and fix stored sums.

    The store does this directly, because corrupt cells cannot be loaded into a batch. A cell that
    is intact by then keeps the greater of the two values.

    lost: incarnations that wrote values that could not be recovered. If the local one is among
        them, it is retired: it would continue from an older value, and a peer may have a later one.
    """

    rows: tuple[Row, ...] = ()
    fix: SumsFix | None = None
    lost: frozenset[int] = frozenset()


def _reads_of(rows: Iterable[Row], batch: WriteBatch, counters: ImpliedCounters) -> ReadSet:
    """The data that merging these rows usually needs."""
    reads = ReadSet()
    cells, totals, incs = reads.cells, reads.totals, batch.incs
    for row in rows:
        kind, owner = row[2][0], row[:2]
        if kind == _RECORD and is_of_key(row[2]):
            reads.groups.update(duplicate_groups(row))
            if span_ms := undated_span_ms(row[5]):
                reads.groups.update(undated_groups(row, span_ms, batch.now_ms))
            for counter in counters[row]:
                cells.add(counter[:3])
                totals.add(counter[:2])
            continue
        cells.add(row[:3])
        if kind in COUNTER_KINDS:
            totals.add(owner)
        elif kind in TALLIED_KINDS and not is_own(row.space):
            totals.add(owner)
            if kind == Kind.RESULT:
                cells.add((*owner, retraction_slot(row.slot[1:])))
            elif kind == Kind.HLL:
                segment = row.slot[9:]
                cells.update((*owner, slot_of_replica(Kind.HLL, inc, segment)) for inc in incs)
    return reads
