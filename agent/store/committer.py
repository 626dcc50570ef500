"""Committer: runs batches of operations over a store, one transaction after the other.

One transaction: load what it reads, apply it (pure), commit the outcome. There is no clock and no
thread here; the simulator drives a `Committer` with a store in memory.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from typing import Protocol

import msgspec

from agent.boards.possible import is_possible
from agent.boards.rules.base import ReadSet
from agent.crdt.cell import Key, Row
from agent.errors import DamagedCell, Refused, StoreError, Unavailable, copy_of
from agent.limits import INT64_MAX
from agent.replica.apply import apply, read_set
from agent.replica.collection import DropSpaces
from agent.replica.entries import CountedWrite, Write, coalesced, counted
from agent.replica.final_marks import MarkUnchanged
from agent.replica.membership import Cause, Retirement
from agent.replica.operation import Answer, Merged, Operation
from agent.replica.received import Correction, Mend
from agent.replica.ring_changes import NewIncarnation, RetireIncarnation
from agent.replica.state import Alarms, Outcome, State, WorkingSet
from agent.store.live_keys import LiveKeys
from agent.store.snapshot import SqliteSnapshot


class Commit(msgspec.Struct):
    """The result of a batch.

    state: the durable state after it.
    answers: one for each operation, in order; errors are answers too.
    own: whether this agent's own cells changed (then its peers are notified).
    rows: how many cells changed.
    cells: how many cells there are.
    outcomes: the transactions that changed cells.
    failures: why transactions failed, if any did.
    damaged: cells that were found not to hold what was written to them.
    replaced: why this batch replaced the incarnation by a new one; None if it did not.
    mended: whether damaged cells were replaced or deleted, which is in no outcome.
    """

    state: State
    answers: list[Answer]
    own: bool = False
    rows: int = 0
    cells: int = 0
    alarms: Alarms = msgspec.field(default_factory=Alarms)
    outcomes: list[Outcome] = []
    failures: list[str] = []
    damaged: list[Key] = []
    replaced: Retirement | None = None
    mended: bool = False


class Committer:
    """Runs batches over a store.

    An incarnation that a peer knows more of than the store is *retired*: it is never written again.
    The next change of this agent's own, or the discovery itself, begins a new one first.

    Args:
        store: opened, and its process begun.
        new_identity: (now in ms, the newest known incarnation) -> (a new one, a new log id).
        records_max: the limit of idempotency records within their retention.
    """

    def __init__(
        self,
        store: Store,
        new_identity: Callable[[int, int], tuple[int, int]],
        records_max: int = INT64_MAX,
    ) -> None:
        self._store = store
        self._records_max = records_max
        self._new_identity = new_identity
        self.state = store.state()
        self._live_keys = LiveKeys(self.state, store.record_counts(), store.index_keys)
        self.disk_low = ""  # why new keys are rejected, if they are; any thread may set it
        # Where the incarnation was retired, the log was renewed when this process began.
        self._log_is_new = bool(self.state.retired_because)

    @property
    def cells(self) -> int:
        """How many cells are stored."""
        return self._store.cells

    def run(self, operations: Sequence[Operation], now_ms: int) -> Commit:
        """Apply operations in order and make them durable, in as few transactions as possible.

        If the store refuses a transaction, its operations are answered with an error, nothing of
        them is stored, and the next transactions go on.

        Raises:
            StoreError: it is unknown what of these operations was stored, or the file is damaged:
                this process must end.
        """
        commit = Commit(self.state, [])
        for transaction in _transactions(operations):
            self._update_key_room(now_ms)
            commit.answers += self._run_or_fail(commit, transaction, now_ms)
        self._update_key_room(now_ms)
        commit.state, commit.cells = self.state, self._store.cells
        return commit

    def _update_key_room(self, now_ms: int) -> None:
        state, disk_low = self.state, self.disk_low
        expired = self._live_keys.expired(state, now_ms)
        if expired != state.expired_records or disk_low != state.disk_low:
            self.state = state.updated(expired_records=expired, disk_low=disk_low)

    def _run_or_fail(
        self, commit: Commit, operations: Sequence[Operation], now_ms: int
    ) -> Sequence[Answer]:
        """Run one transaction, and begin a new incarnation where the old one is retired."""
        before = self.state
        try:
            if before.retired_because and any(each.writes(before) for each in operations):
                self._renew(commit, now_ms)
            answers = self._run_transaction(commit, operations, now_ms)
            discovered = not before.retired_because or self._retires(operations[0])
            if self.state.retired_because and discovered:
                self._renew(commit, now_ms)
        except _RetiredMeanwhile:
            alone = (self._run_or_fail(commit, [each], now_ms) for each in operations)
            return [answer for answers in alone for answer in answers]
        except DamagedCell as error:
            failure = self._failure(commit, error)
            hit = [self._reads(each, error.key, now_ms) for each in operations]
            if not any(hit):  # it was met later
                return [copy_of(failure) for _ in operations]
            left = [each for each, is_hit in zip(operations, hit, strict=True) if not is_hit]
            others = iter(self._run_or_fail(commit, left, now_ms) if left else ())
            return [copy_of(failure) if is_hit else next(others) for is_hit in hit]
        except (sqlite3.Error, OSError, OverflowError) as error:
            # An overflow: nothing that a peer sends may end an agent (boards/possible.py).
            failure = self._failure(commit, error)
            return [copy_of(failure) for _ in operations]
        finally:
            own_changed = (self.state.inc, self.state.seq) != (before.inc, before.seq)
            commit.own = commit.own or own_changed
        return answers

    def _reads(self, operation: Operation, key: Key, now_ms: int) -> bool:
        """Whether an operation is known to read a cell."""
        reads = read_set(self.state, [operation], now_ms).expanded()
        return (
            key in reads.cells
            or key[:2] in reads.totals
            or any(key[:2] == each[:2] and key[2].startswith(each[2]) for each in reads.groups)
        )

    def _run_transaction(
        self, commit: Commit, operations: Sequence[Operation], now_ms: int
    ) -> Sequence[Answer]:
        """Run one transaction and note in `commit` what it did; returns its answers."""
        match operations[0]:
            case Mend() as mend:
                if self.state.inc in mend.lost:  # first: a mended cell gives no reason for it
                    detail = "one of its cells was lost to corruption"
                    retirement = RetireIncarnation(self.state.inc, Cause.BEHIND, detail)
                    self._run_transaction(commit, [retirement], now_ms)
                return [self._mend(commit, mend)]
            case MarkUnchanged() as mark:
                return [not mark.is_outdated(self.state) and self._store.mark_unchanged(mark)]
            case DropSpaces(spaces):
                cells = self._store.drop_spaces([*filter(self.state.marks.collects, spaces)])
                self.state = self.state.updated(records=self._store.state().records)
                return [Merged(True, cells)]
            case CountedWrite() as counted if not self._holds(counted):
                operations = [counted.write]
            case _:
                pass
        lsn = self.state.lsn
        outcome, answers = self._apply_and_store(operations, now_ms)
        commit.rows += outcome.state.lsn - lsn
        if outcome.state.lsn > lsn:
            commit.outcomes.append(outcome)
        commit.alarms.add(outcome.alarms)
        return answers

    def _apply_and_store(
        self, operations: Sequence[Operation], now_ms: int
    ) -> tuple[Outcome, Sequence[Answer]]:
        before = self.state
        load = self._store.load
        outcome, answers = apply(before, coalesced(operations), now_ms, self._records_max, load)
        if outcome.state.retired_because and not before.retired_because:
            self._check_retired(operations, outcome.state)
        if outcome.durable_change(before):
            self._store.commit(before, outcome)
            self._live_keys.committed(outcome)
        self.state = outcome.state
        return outcome, answers

    def count(self, write: Write, snapshot: SqliteSnapshot, now_ms: int) -> Operation:
        """Count a write over a snapshot, on any thread, for the writer to take over.

        Close to a limit on keys it is returned uncounted: only the writer knows what has expired.

        Raises:
            Refused
            DamagedCell, sqlite3.Error: it can't be counted so.
        """
        if snapshot.state.records_left(self._records_max) < write.cost:
            return write
        return counted(write, snapshot.state, snapshot.load, now_ms, self._records_max)

    def _holds(self, write: CountedWrite) -> bool:
        changed = self._store.changed_after(write.state.lsn)
        return changed is not None and write.holds(self.state, changed, self._records_max)

    # --- what is rare ----------------------------------------------------------------------

    def _check_retired(self, operations: Sequence[Operation], after: State) -> None:
        """Refuse to store what would be written as an incarnation that is to be retired."""
        if len(operations) > 1 and any(each.writes(self.state) for each in operations):
            raise _RetiredMeanwhile
        if after.seq != self.state.seq:
            # What follows from a chunk would have a number that was used already.
            self.state = self.state.updated(retired_because=after.retired_because)
            raise _RetiredMeanwhile

    def _retires(self, operation: Operation) -> bool:
        return isinstance(operation, RetireIncarnation) and operation.inc == self.state.inc

    def _renew(self, commit: Commit, now_ms: int) -> None:
        """Begin a new incarnation and a new log."""
        commit.replaced = self.state.retired_because
        inc, log_id = self._new_identity(now_ms, self.state.ring.newest_inc(self.state.agent))
        if self._log_is_new:  # and the token and Redis name it: the next start would renew it again
            log_id, self._log_is_new = self.state.log, False
        self._run_transaction(commit, [NewIncarnation(inc, log_id)], now_ms)

    def _mend(self, commit: Commit, operation: Mend) -> Answer:
        """Put rows in the place of damaged cells, and read the state anew."""
        before = self.state
        rows = [row for row in operation.rows if is_possible(row)]
        changed = self._store.mend(rows, operation.correction)
        self.state = self._store.state().updated(times=before.times)
        commit.rows += self.state.lsn - before.lsn
        commit.mended = True
        return Merged(True, changed)

    def _failure(self, commit: Commit, error: Exception) -> Refused:
        """The answer to the operations of a transaction that failed: nothing of them is stored.

        Raises:
            StoreError: the file is damaged, and no retry helps; says what to do.
        """
        damage = self._store.damage(error) if isinstance(error, sqlite3.Error) else None
        if damage is not None:
            raise damage from error
        commit.failures.append(f"{type(error).__name__}: {error}")
        if isinstance(error, DamagedCell):
            commit.damaged.append(error.key)
        hint = "see the agent's log; reads are still served"
        return Unavailable("busy", f"the store rejected the write: {error}", hint=hint)


class _RetiredMeanwhile(Exception):
    """A chunk shows that the incarnation is to be retired, in a transaction that writes as it.

    Nothing of it was stored. Its operations are transactions of their own instead, so that those
    behind the chunk are written as the next incarnation.
    """


def _transactions(operations: Sequence[Operation]) -> Iterator[Sequence[Operation]]:
    """Cut a batch so that the operations of each transaction meet one catalog."""
    together: list[Operation] = []
    for operation in operations:
        if operation.alone:
            if together:
                yield together
            yield [operation]
            together = []
        else:
            together.append(operation)
    if together:
        yield together


class Store(Protocol):
    """The contract of a store, in SQLite or in memory."""

    def damage(self, error: sqlite3.Error) -> StoreError | None:
        """The error to end with if the file is damaged for good, else None."""

    @property
    def cells(self) -> int:
        """How many cells are stored."""

    def state(self) -> State:
        """The durable state."""

    def load(self, reads: ReadSet) -> WorkingSet:
        """Read cells and totals, None for those never written, and groups of slots."""

    def record_counts(self) -> Iterable[tuple[bytes, int]]:
        """How many records each space has. Called before the first commit."""

    def index_keys(self, added: Collection[bytes], removed: Collection[bytes]) -> None:
        """Note which buckets local writes search from now on, and which they no longer do."""

    def changed_after(self, lsn: int) -> Iterable[Key] | None:
        """The cells that have changed above an lsn; None where that is not known."""

    def commit(self, before: State, outcome: Outcome) -> None:
        """Make an outcome durable, all of it or nothing.

        Raises:
            OSError, OverflowError, sqlite3.Error: nothing was stored.
            StoreError: it is unknown whether it was stored: this process must end.
        """

    def drop_spaces(self, spaces: Sequence[bytes]) -> int:
        """Remove whole spaces durably, as `commit` does; returns how many cells they had."""

    def mend(self, rows: Sequence[Row], correction: Correction | None) -> int:
        """Put rows in the place of damaged cells, and correct sums, as one transaction."""

    def mark_unchanged(self, mark: MarkUnchanged) -> bool:
        """Record that a window's live standings are those of a list."""
