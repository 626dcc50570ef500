"""Operations that join rows of other agents: merge, repair, import and mend."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from agent.boards.possible import is_possible
from agent.boards.rules.base import ReadSet
from agent.boards.windows.record_buckets import duplicate_groups
from agent.crdt.cell import Key, MemberKey, Row
from agent.crdt.result import retraction_slot
from agent.crdt.slot import COUNTER_KINDS, TALLIED_KINDS, Kind, is_of_key, slot_of_replica
from agent.crdt.space import BANS_SPACE, is_own
from agent.limits import CLOCK_OFF_MS, COMMITS_MAX
from agent.replica import exchange
from agent.replica.exchange import Chunk, Reading, Sender, Times, VersionVector
from agent.replica.join import ImpliedCounters, Join
from agent.replica.membership import Cause
from agent.replica.operation import Merged, Operation, StoreOperation
from agent.replica.state import State, read_further, seen_further
from agent.replica.write_batch import WriteBatch

TIMES_MAX = 4_096  # agents of which it is known up to when this agent has their commits
_RECORD = int(Kind.RECORD)
# Kinds of rows from which own writes may follow: see agent/replica/write_batch.py.
_CAUSES_WRITES = frozenset({Kind.RECORD, Kind.RETRACTION})


class _Rows(Operation):
    """Cells of other agents."""

    __slots__ = ()
    rows: tuple[Row, ...]

    @property
    def received(self) -> Sequence[Row]:
        """The cells."""
        return self.rows


class _FromPeer(_Rows):
    """Cells of a peer, joined as what they are."""

    __slots__ = ()
    peer: str
    counters: ImpliedCounters

    def writes(self, state: State) -> bool:
        """Whether joining these rows makes this agent write cells of its own."""
        return any(
            row.slot[0] in _CAUSES_WRITES or row.space == BANS_SPACE or not is_possible(row)
            for row in self.received
        )

    def reads(self, batch: WriteBatch) -> ReadSet:
        """What joining the rows reads."""
        return _reads_of(self.received, batch.incs, self.counters)


@dataclass(frozen=True, slots=True)
class Merge(_FromPeer):
    """A peer's chunk, and the version vector that it lets this agent claim if it reached the head.

    now_ms: by this agent's physical clock, as the chunk's times are; 0: that of the batch.
    sender: the process that sent it, which may have been fenced while the chunk waited (rule Z).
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
        """What joining the rows reads.

        The sender filtered by an older vector, so it relays most rows of third agents again. Those
        are only compared with the stored cell.
        """
        if self._is_duplicate(batch.state):
            return ReadSet()
        vv, rows = batch.state.vv, self.received
        news = [row for row in rows if row.seq > vv.get(row.inc, 0)]
        reads = _reads_of(news, batch.incs, self.counters)
        if len(news) < len(rows):
            reads.cells.update(row[:3] for row in rows)
        return reads

    def _is_duplicate(self, state: State) -> bool:
        """Whether the cursor has passed this chunk: a backlog is both pushed and pulled.

        A head is always joined, because its vector may cover rows that a later chunk omitted as
        superseded. So is a chunk from the start of a log, which does not depend on the cursor.
        """
        chunk, reading = self.chunk, state.cursors.get(self.chunk.log)
        return not chunk.head and reading is not None and 0 < chunk.start < chunk.to <= reading.lsn

    def apply(self, batch: WriteBatch) -> Merged:
        """Join the rows, move the cursor, and at the head of the log claim the peer's vector."""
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
            # Who else is in the ring may come later: alone, this agent would agree with itself.
            batch.state = batch.state.updated(caught_up=False)
        moved = Reading(self.peer, exchange.advanced(chunk, read_to))
        if moved != reading:
            cursors = read_further(batch.state.cursors, chunk.log, moved)
            batch.state = batch.state.updated(cursors=cursors)
        batch.state = batch.state.updated(seen=seen_further(batch.state.seen, chunk.rows))
        if chunk.head and self.vv is not None:
            self._claim(batch, self.vv)
        return Merged(True, changed)

    def _claim(self, batch: WriteBatch, vv: VersionVector) -> None:
        """Take over the vector of the peer, as its whole log has been read."""
        state = batch.state
        if not state.retired_because and COMMITS_MAX >= vv.get(state.inc, 0) > state.seq:
            batch.alarms.peer_ahead += 1
            batch.retire(Cause.BEHIND, f"{self.peer} has a newer commit than the local database")
        latest_ms = (self.now_ms or batch.now_ms) + CLOCK_OFF_MS
        times = exchange.times_join(
            _not_ahead(state.times, latest_ms), _not_ahead(self.chunk.times or {}, latest_ms)
        )
        if len(times) > TIMES_MAX:
            times = {name: ms for name, ms in times.items() if name in state.ring.agents}
        joined = exchange.vv_join(state.vv, vv)
        batch.state = batch.state.updated(vv=joined, times=times)


def _not_ahead(times: Times, latest_ms: int) -> Times:
    """Times without those that only a clock which was wrong can have given."""
    if max(times.values(), default=latest_ms) <= latest_ms:
        return times
    return {agent: ms for agent, ms in times.items() if ms <= latest_ms}


@dataclass(frozen=True, slots=True)
class RepairMissing(_FromPeer):
    """Cells that a peer holds and this agent lacks, though it has read the peer's log beyond them.

    Each one that changes the state is an alarm (`covered_changed`): an exchange would not bring it.
    """

    rows: tuple[Row, ...]
    peer: str
    counters: ImpliedCounters = field(default_factory=ImpliedCounters, compare=False, repr=False)

    alone = True

    def apply(self, batch: WriteBatch) -> Merged:
        """Join the rows: no cursor moves, and nothing is claimed."""
        join = Join(batch, self.peer, self.counters).join
        before = batch.alarms.covered_changed
        changed = sum([join(row) for row in self.rows])
        batch.alarms.covered_changed = before + changed
        return Merged(True, changed)


@dataclass(frozen=True, slots=True)
class Import(_Rows):
    """Cells from a removed agent's file, joined as this agent's own writes."""

    rows: tuple[Row, ...]

    def reads(self, batch: WriteBatch) -> ReadSet:
        """What joining the rows reads. Each record gets a number of its own."""
        reads = _reads_of(self.rows, batch.incs, ImpliedCounters())
        reads.keyed = sum(row.slot[0] == Kind.RECORD for row in self.rows)
        return reads

    def apply(self, batch: WriteBatch) -> Merged:
        """Join the rows."""
        adopt = Join(batch).adopt
        return Merged(True, sum([adopt(row) for row in self.rows]))


@dataclass(frozen=True, slots=True)
class SumsFix:
    """What is wrong with the sums over cells that are right themselves.

    runs: what to add to the sums of runs (agent/store/runs.py), and with them to the root.
    flips, cells, records: what else to add to the root, and to the numbers of cells and of records.
    members: those whose totals are to be added up again.
    dropped: damaged cells of which no agent has a value: they are deleted, and the sums follow.
    """

    runs: Mapping[int, tuple[int, int, int]] = field(default_factory=dict)
    flips: int = 0
    cells: int = 0
    records: int = 0
    members: tuple[MemberKey, ...] = ()
    dropped: tuple[Key, ...] = ()


@dataclass(frozen=True, slots=True)
class RepairCorrupt(_Rows, StoreOperation):
    """Replace damaged cells by the values that peers have.

    A cell that is damaged no more when its turn comes is joined like any other. Damaged ones can't
    be loaded, so the store does it.

    lost: incarnations that wrote values which no agent has any more. If this agent's own is among
        them, it ends at once: it would go on from an older value, and a peer may know a later one.
    """

    rows: tuple[Row, ...] = ()
    correction: SumsFix | None = None
    lost: frozenset[int] = frozenset()


def _reads_of(rows: Iterable[Row], incs: Iterable[int], counters: ImpliedCounters) -> ReadSet:
    """What joining rows reads in most cases."""
    reads = ReadSet()
    cells, totals = reads.cells, reads.totals
    for row in rows:
        kind, owner = row[2][0], row[:2]
        if kind == _RECORD and is_of_key(row[2]):
            reads.groups.update(duplicate_groups(row))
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
