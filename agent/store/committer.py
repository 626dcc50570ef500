"""Committer: runs batches of operations on a store, as consecutive transactions.

A transaction loads what its operations read, applies them without I/O, and commits the outcome.
This module has no clock or thread, so the simulator can run it on a store in memory.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from typing import Protocol

import msgspec

from agent.boards.possible import is_possible
from agent.boards.rules.counting import ReadSet
from agent.crdt.cell import Key, Row
from agent.crdt.space import is_own
from agent.errors import DamagedCell, Refused, StoreError, Unavailable, copy_of
from agent.limits import INT64_MAX
from agent.replica.apply import apply, read_set
from agent.replica.collection import DropSpaces
from agent.replica.entries import CountedWrite, Write, coalesced, counted
from agent.replica.final_marks import MarkUnchanged
from agent.replica.membership import Cause, Retirement
from agent.replica.operation import Answer, Merged, Operation, is_entries
from agent.replica.received import RepairCorrupt, SumsFix
from agent.replica.ring_changes import NewIncarnation, RetireIncarnation
from agent.replica.state import Alarms, Outcome, State, WorkingSet
from agent.store.live_keys import LiveKeys
from agent.store.snapshot import SqliteSnapshot


class Commit(msgspec.Struct):
    """The result of a batch.

    state: the durable state after it.
    answers: the result or error of each operation, in order.
    own: whether this agent's own cells changed (then its peers are notified).
    rows: how many cells changed.
    cells: how many cells there are.
    outcomes: the transactions that changed cells.
    failures: why transactions failed, if any did.
    damaged: cells that were found to be corrupt.
    replaced: why this batch started a new incarnation; None if it did not.
    repaired: whether corrupt cells were replaced or deleted; no outcome shows that.
    emptied: the spaces in which cells were deleted. A deletion alone has no outcome either.
    only_scores: whether it only counted local entries, and changed neither a closed window nor an
        internal space, such as bans or marks. Most listeners are not told of such a commit.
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
    repaired: bool = False
    emptied: frozenset[bytes] = frozenset()
    only_scores: bool = False


class Committer:
    """Runs batches on a store.

    If a peer has writes of this agent's incarnation that the store lacks, the incarnation is
    *retired*: writing as it again would reuse sequence numbers. A new one starts when that is
    discovered, or at the latest before the next local write.

    Args:
        store: an open store, after its `begin`.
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
        # If the incarnation was retired at startup, the log already got a new id then.
        self._log_is_new = bool(self.state.retired_because)

    @property
    def cells(self) -> int:
        """How many cells are stored."""
        return self._store.cells

    def run(self, operations: Sequence[Operation], now_ms: int) -> Commit:
        """Apply operations in order and make them durable, in as few transactions as possible.

        If the store rejects a transaction, its operations get an error and store nothing. The
        following transactions still run.

        Raises:
            StoreError: it is unknown which operations were stored, or the file is corrupt. The
                process must exit.
        """
        commit = Commit(self.state, [])
        for transaction in _transactions(operations):
            self._update_key_room(now_ms)
            commit.answers += self._run_or_fail(commit, transaction, now_ms)
        self._update_key_room(now_ms)
        commit.state, commit.cells = self.state, self._store.cells
        commit.only_scores = _has_only_scores(operations, commit)
        return commit

    def _update_key_room(self, now_ms: int) -> None:
        state, disk_low = self.state, self.disk_low
        expired = self._live_keys.expired(state, now_ms)
        if expired != state.expired_records or disk_low != state.disk_low:
            self.state = state.updated(expired_records=expired, disk_low=disk_low)

    def _run_or_fail(
        self, commit: Commit, operations: Sequence[Operation], now_ms: int
    ) -> Sequence[Answer]:
        """Run one transaction, and start a new incarnation if the current one is retired."""
        before = self.state
        try:
            if before.retired_because and any(each.writes(before) for each in operations):
                self._start_incarnation(commit, now_ms)
            answers = self._run_transaction(commit, operations, now_ms)
            discovered = not before.retired_because or self._retires(operations[0])
            if self.state.retired_because and discovered:
                self._start_incarnation(commit, now_ms)
        except _RetiredMeanwhile:
            alone = (self._run_or_fail(commit, [each], now_ms) for each in operations)
            return [answer for answers in alone for answer in answers]
        except DamagedCell as error:
            failure = self._failure(commit, error)
            hit = [self._reads(each, error.key, now_ms) for each in operations]
            if not any(hit):  # the cell is in no operation's read set
                return [copy_of(failure) for _ in operations]
            unaffected = [each for each, is_hit in zip(operations, hit, strict=True) if not is_hit]
            others = iter(self._run_or_fail(commit, unaffected, now_ms) if unaffected else ())
            return [copy_of(failure) if is_hit else next(others) for is_hit in hit]
        except (sqlite3.Error, OSError, OverflowError) as error:
            # OverflowError: no value from a peer may crash an agent (boards/possible.py).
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
        """Run one transaction and record its effects in `commit`; returns its results."""
        match operations[0]:
            case RepairCorrupt() as repair:
                if self.state.inc in repair.lost:  # first, because the repair removes the evidence
                    detail = "one of its cells was lost to corruption"
                    retirement = RetireIncarnation(self.state.inc, Cause.BEHIND, detail)
                    self._run_transaction(commit, [retirement], now_ms)
                return [self._repair(commit, repair)]
            case MarkUnchanged() as mark:
                return [not mark.is_outdated(self.state) and self._store.mark_unchanged(mark)]
            case DropSpaces(spaces):
                cells = self._store.drop_spaces([*filter(self.state.marks.collects, spaces)])
                self.state = self.state.updated(records=self._store.state().records)
                commit.emptied |= {*spaces} if cells else set()
                return [Merged(True, cells)]
            case CountedWrite() as counted if not self._is_still_valid(counted):
                operations = [counted.write]
            case _:
                pass
        lsn = self.state.lsn
        outcome, answers = self._apply_and_store(operations, now_ms)
        commit.rows += outcome.state.lsn - lsn
        if outcome.state.lsn > lsn:
            commit.outcomes.append(outcome)
        if outcome.deleted:
            commit.emptied |= {row.space for row in outcome.deleted}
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
        """Apply a write to a snapshot, on any thread, so that the writer only has to commit it.

        Near the key limit it is returned unchanged, because only the writer knows what expired.

        Raises:
            Refused
            DamagedCell, sqlite3.Error: the snapshot cannot be read.
        """
        if snapshot.state.records_left(self._records_max) < write.cost:
            return write
        return counted(write, snapshot.state, snapshot.load, now_ms, self._records_max)

    def _is_still_valid(self, write: CountedWrite) -> bool:
        changed = self._store.changed_after(write.state.lsn)
        return changed is not None and write.holds(self.state, changed, self._records_max)

    # --- retirement and repair-------------------------------------------------------------

    def _check_retired(self, operations: Sequence[Operation], after: State) -> None:
        """Reject an outcome that writes as an incarnation that it also retires."""
        if len(operations) > 1 and any(each.writes(self.state) for each in operations):
            raise _RetiredMeanwhile
        if after.seq != self.state.seq:
            # A change derived from the chunk would reuse a sequence number.
            self.state = self.state.updated(retired_because=after.retired_because)
            raise _RetiredMeanwhile

    def _retires(self, operation: Operation) -> bool:
        return isinstance(operation, RetireIncarnation) and operation.inc == self.state.inc

    def _start_incarnation(self, commit: Commit, now_ms: int) -> None:
        """Start a new incarnation and a new log."""
        commit.replaced = self.state.retired_because
        inc, log_id = self._new_identity(now_ms, self.state.ring.newest_inc(self.state.agent))
        if self._log_is_new:  # keep it: the token and Redis already refer to it
            log_id, self._log_is_new = self.state.log, False
        self._run_transaction(commit, [NewIncarnation(inc, log_id)], now_ms)

    def _repair(self, commit: Commit, operation: RepairCorrupt) -> Answer:
        """Replace corrupt cells, and reload the state."""
        before = self.state
        rows = [row for row in operation.rows if is_possible(row)]
        changed = self._store.repair(rows, operation.fix)
        self.state = self._store.state().updated(times=before.times)
        commit.rows += self.state.lsn - before.lsn
        commit.repaired = True
        return Merged(True, changed)

    def _failure(self, commit: Commit, error: Exception) -> Refused:
        """The error for the operations of a failed transaction, which stored nothing.

        Raises:
            StoreError: the file is corrupt, so a retry cannot help.
        """
        corruption = (
            self._store.corruption_error(error) if isinstance(error, sqlite3.Error) else None
        )
        if corruption is not None:
            raise corruption from error
        commit.failures.append(f"{type(error).__name__}: {error}")
        if isinstance(error, DamagedCell):
            commit.damaged.append(error.key)
        hint = "see the agent's log; reads are still served"
        return Unavailable("busy", f"the store rejected the write: {error}", hint=hint)


class _RetiredMeanwhile(Exception):
    """A peer's chunk retires the incarnation, in a transaction that also writes as it.

    Nothing was stored. Each operation is retried in its own transaction, so that those after the
    chunk write as the next incarnation.
    """


def _has_only_scores(operations: Sequence[Operation], commit: Commit) -> bool:
    for outcome in commit.outcomes:
        if outcome.late or any(map(is_own, outcome.spaces)):
            return False
    return all(map(is_entries, operations)) and not (commit.failures or commit.emptied)


def _transactions(operations: Sequence[Operation]) -> Iterator[Sequence[Operation]]:
    """Split a batch so that all operations of a transaction see the same catalog."""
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

    def corruption_error(self, error: sqlite3.Error) -> StoreError | None:
        """The error to exit with if the file is corrupt; otherwise None."""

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
        """Change the set of key buckets that local writes search."""

    def changed_after(self, lsn: int) -> Iterable[Key] | None:
        """The cells that have changed above an lsn; None if that is unknown."""

    def commit(self, before: State, outcome: Outcome) -> None:
        """Make an outcome durable, atomically.

        Raises:
            OSError, OverflowError, sqlite3.Error: nothing was stored.
            StoreError: it is unknown whether it was stored. The process must exit.
        """

    def drop_spaces(self, spaces: Sequence[bytes]) -> int:
        """Remove whole spaces durably, as `commit` does; returns how many cells they had."""

    def repair(self, rows: Sequence[Row], fix: SumsFix | None) -> int:
        """Replace corrupt cells with rows and correct sums, in one transaction."""

    def mark_unchanged(self, mark: MarkUnchanged) -> bool:
        """Record that a window's live standings are those of a list."""
