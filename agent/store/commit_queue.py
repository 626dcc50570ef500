"""Commit queue: feeds all state changes to the writer thread, in batches.

`CommitQueue` runs a `Committer` on a thread. Callers on the event loop submit operations to bounded
lanes, and the thread commits one lane's queued operations as a batch (group commit). Callers and
listeners are notified only after the commit.

The lanes keep small writes from queueing behind a series of large batches.

Splitting a large batch would shorten that wait further, but it would no longer be atomic. Because
of the lanes, concurrent requests may commit in another order than they arrived.
"""

from __future__ import annotations

import asyncio
import queue
import threading
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field

import msgspec
import structlog

from agent.errors import DamagedCell, Indefinite, Refused, StoreError, Unavailable
from agent.limits import WRITE_GAP_MAX_S
from agent.replica.entries import Write
from agent.replica.operation import Answer, Merged, Operation, StoreOperation
from agent.replica.received import Merge, RepairCorrupt
from agent.replica.state import State
from agent.scheduling import batching
from agent.scheduling.latency import Latency
from agent.store.async_store import AsyncStore
from agent.store.committer import Commit, Committer

log = structlog.get_logger("tallyring.commit")

# The cost limit of a batch, which bounds how long a write waits for the previous one. A larger
# request gets a batch of its own.
BATCH_COST_MAX = 2_000
# The capacity of each lane. A full lane rejects operations with 503 `busy` and stores nothing.
LANE_COST_MAX = 100_000
# Client requests up to this cost do not queue behind larger ones.
SMALL_COST_MAX = 100
# Writes above this cost are applied on a reader thread; the writer only commits the result.
OFFLOADED_COST_MIN = 1_000
# While CPU time is short, commits of fewer client entries than this keep a gap; see
# agent/scheduling/batching.py.
GATHERED_COST_MAX = 16
COST_PER_S = 20_000  # approximate throughput, used to compute Retry-After
# A batch counts as stalled after this many checks: 5 s, by when clients have timed out. Counting
# checks instead of seconds disregards the time for which the whole process was suspended.
STALL_CHECKS, STALL_CHECK_S = 5, 1.0
STALLED = "stalled"  # the cause in `refusing`


class Receipt(msgspec.Struct, frozen=True):
    """The result of an operation, and the durable state that includes it."""

    answer: Answer
    state: State

    @property
    def changed(self) -> int:
        """How many cells changed. For board, member and ring operations, whether any did."""
        assert isinstance(self.answer, bool | Merged)
        return self.answer.changed if isinstance(self.answer, Merged) else self.answer


@dataclass(slots=True)
class Listeners:
    """The components that follow commits, in the order of their calls.

    unless_only_scores: those that a commit with `Commit.only_scores` cannot concern.
    """

    of_all: list[Callable[[Commit], None]] = field(default_factory=list)
    unless_only_scores: list[Callable[[Commit], None]] = field(default_factory=list)

    def notify(self, commit: Commit) -> None:
        """Call the listeners that a commit may concern."""
        for listener in self.of_all:
            listener(commit)
        if not commit.only_scores:
            for listener in self.unless_only_scores:
                listener(commit)


@dataclass(slots=True, eq=False)
class _Lane:
    """A queue of operations. `cost` includes both queued and running ones."""

    waiting: deque[_Waiting] = field(default_factory=deque)
    cost: int = 0


class _Waiting(msgspec.Struct, frozen=True):
    """A submitted operation that has not completed yet."""

    operation: Operation
    answer: asyncio.Future[Receipt]
    cost: int
    lane: _Lane


def _stalled() -> Refused:
    detail = f"a commit has not completed for over {STALL_CHECKS * STALL_CHECK_S:g} s"
    return Unavailable("busy", detail, hint="check this agent's disk; use another region meanwhile")


class CommitQueue:
    """The writer thread, and the bounded queue in front of it.

    The thread runs one batch at a time. Operations submitted meanwhile queue on the event loop, so
    batches grow with the load. An idle thread gets the operations from one iteration of the loop.
    Small client requests, large ones, and operations from peers or this agent have separate lanes.
    The lanes take turns, and small requests get every other turn.

    Args:
        committer: used only by the writer thread after `start`.
        now_ms: the agent's clock.
        on_commit: called on the event loop after each batch, before callers get their results.
        async_store: dedicated readers that apply large writes; without it, the writer thread does.
        record: called on the writer thread with each durable batch, before it is published.
    """

    def __init__(
        self,
        committer: Committer,
        now_ms: Callable[[], int],
        on_commit: Callable[[Commit], None],
        async_store: AsyncStore | None = None,
        record: Callable[[list[Operation], list[Answer]], None] | None = None,
    ) -> None:
        self._committer = committer
        self._now_ms = now_ms
        self._on_commit = on_commit
        self._record = record
        self._small, self._large, self._internal = _Lane(), _Lane(), _Lane()
        self._turns = deque([self._small, self._large, self._small, self._internal])
        self._async_store = async_store
        self._counting = asyncio.Lock()
        self._handover: queue.SimpleQueue[list[_Waiting]] = queue.SimpleQueue()
        self._thread_is_busy = False  # a batch is running or scheduled
        self._running: list[_Waiting] = []  # the thread's batch, until it is published
        self._running_checks = 0  # how often `watch_stalls` has seen it
        self._gap = batching.Gap(WRITE_GAP_MAX_S)  # between batches of small requests
        self._gathering: asyncio.TimerHandle | None = None
        self._closed = False
        self._revisions = 0  # submitted, and not yet published
        self._loop: asyncio.AbstractEventLoop | None = None
        self._thread = threading.Thread(target=self._write, name="tallyring-writer", daemon=True)
        self._ended: asyncio.Future[None] | None = None
        self.latency = Latency()  # of entries
        self.state = committer.state
        self.cells = committer.cells
        # Error factories, by cause. `refusing` rejects all operations, as on a full disk.
        # `refusing_clients` rejects only those of clients, as when this agent is leaving.
        self.refusing: dict[str, Callable[[], Refused]] = {}
        self.refusing_clients: dict[str, Callable[[], Refused]] = {}

    async def submit(self, operation: Operation) -> Receipt:
        """Apply an operation and wait until it is durable.

        Raises:
            Refused: nothing was stored; `busy` if the queue is full or the agent is stopping.
            Indefinite: the store failed while committing, and the agent exits.
        """
        if self.refusing or self.refusing_clients:
            self.check_refusing(from_client=operation.from_client)
        if isinstance(operation, StoreOperation) and self._async_store:
            # This operation writes the tables. Wait here, so that a flush does not block the
            # writer.
            with suppress(StoreError):  # the writer thread will hit and report the same error
                if isinstance(operation, RepairCorrupt):  # needs all earlier commits flushed
                    await self._async_store.flush()
                else:
                    await self._async_store.tables_written()
        cost = operation.cost
        lane = self._lane_of(operation, cost)
        reason = self.why_busy(lane, cost)
        if reason:
            wait_s = 1 + lane.cost // COST_PER_S
            hint = f"try again in {wait_s} s"
            raise Unavailable("busy", reason, hint=hint, retry_after_s=wait_s)
        committing: Awaitable[Receipt]
        if cost > OFFLOADED_COST_MIN and isinstance(operation, Write) and self._async_store:
            committing = self._commit_offloaded(operation, lane, self._async_store)
        else:
            committing = self._enqueue(operation, cost, lane)
        return await (self.latency.timed(committing) if operation.is_entries else committing)

    async def _commit_offloaded(
        self, write: Write, lane: _Lane, async_store: AsyncStore
    ) -> Receipt:
        cost = write.cost
        lane.cost += cost
        try:
            async with self._counting:  # the next large write must see this one's changes
                return await self._enqueue(await self._counted(write, async_store), 0, lane)
        finally:
            lane.cost -= cost

    def check_refusing(self, *, from_client: bool) -> None:
        """Raise the first error in `refusing` or, for a client, in `refusing_clients`."""
        clients = self.refusing_clients if from_client else {}
        for refusal in (*self.refusing.values(), *clients.values()):
            raise refusal()

    async def _counted(self, write: Write, async_store: AsyncStore) -> Operation:
        """Apply a large write to a snapshot on a reader thread."""
        count, now_ms = self._committer.count, self._now_ms()
        operation: Operation = write
        with suppress(StoreError, DamagedCell):  # the writer thread will report the same error
            operation = await async_store.read(lambda snapshot: count(write, snapshot, now_ms))
        if self._closed:
            raise Unavailable("busy", "this agent is stopping")
        return operation

    def _enqueue(self, operation: Operation, cost: int, lane: _Lane) -> asyncio.Future[Receipt]:
        """Add an operation to a lane. The future completes once it is durable."""
        loop = self._loop
        assert loop is not None
        answer: asyncio.Future[Receipt] = loop.create_future()
        lane.cost += cost
        self._revisions += operation.is_revision
        lane.waiting.append(_Waiting(operation, answer, cost, lane))
        if not self._thread_is_busy:
            self._thread_is_busy = True
            loop.call_soon(self._hand_over)
        elif self._gathering is not None and not self._is_small():
            self._gathering.cancel()
            self._gathering = None
            loop.call_soon(self._hand_over)
        return answer

    def _is_small(self) -> bool:
        """Whether only a few client entries are queued."""
        if self._large.waiting or self._internal.waiting or not self._small.waiting:
            return False
        return self._small.cost < GATHERED_COST_MAX

    def _hand_over(self) -> None:
        """Give the thread a batch, unless a few small writes should wait for more."""
        assert self._loop is not None
        if self._is_small() and (wait_s := self._gap.left_s()):
            self._gathering = self._loop.call_later(wait_s, self._give_batch)
        else:
            self._give_batch()

    def _give_batch(self) -> None:
        """Give the thread a batch from the lane whose turn it is."""
        self._gathering = None
        batch: list[_Waiting] = []
        cost = 0
        for skipped, lane in enumerate(self._turns):
            if waiting := lane.waiting:
                self._turns.rotate(-1 - skipped)
                while waiting and (not batch or cost + waiting[0].cost <= BATCH_COST_MAX):
                    batch.append(waiting.popleft())
                    cost += batch[-1].cost
                break
        self._thread_is_busy = bool(batch)
        if batch:
            self._running, self._running_checks = batch, 0
            if batch[0].lane is self._small:
                self._gap.begin(needs_gap=len(batch) > 1)
        if batch or self._closed:
            self._handover.put(batch)

    def _write(self) -> None:
        """Run the writer thread until it receives an empty batch."""
        assert self._loop is not None
        failure: BaseException | None = None
        batch: list[_Waiting] = []
        try:
            while batch := self._handover.get():
                commit = self._committer.run([item.operation for item in batch], self._now_ms())
                if self._record is not None:
                    self._record([item.operation for item in batch], commit.answers)
                self._loop.call_soon_threadsafe(self._publish, batch, commit)
                del commit
                batch = []  # release its memory while waiting for the next batch
        except BaseException as error:  # noqa: BLE001 -- passed to `watch`, which stops the agent
            failure = error
        self._loop.call_soon_threadsafe(self._end, batch, failure)

    def _publish(self, batch: list[_Waiting], commit: Commit) -> None:
        """On the event loop, make a commit visible, then notify listeners, then callers."""
        for item in batch:
            item.lane.cost -= item.cost
            self._revisions -= item.operation.is_revision
        if batch[0].lane is self._small:
            self._gap.end()
        self._running = []
        self.refusing.pop(STALLED, None)
        self._hand_over()
        self.state = commit.state
        self.cells = commit.cells
        if commit.replaced:
            inc, retirement = f"{commit.state.inc:x}", commit.replaced
            emit = log.info if retirement.cause.is_routine else log.warning
            emit("incarnation_replaced", inc=inc, cause=retirement.cause, detail=retirement.detail)
        for reason in commit.failures:
            log.error("transaction_failed", error=reason)
        failure: Exception | None = None
        try:
            self._on_commit(commit)
        except Exception as error:  # noqa: BLE001 -- stops the agent, after callers get results
            failure = error
        for item, answer in zip(batch, commit.answers, strict=True):
            if item.answer.done():
                continue
            if isinstance(answer, Refused):
                item.answer.set_exception(answer)
            else:
                item.answer.set_result(Receipt(answer, commit.state))
        if failure is not None:
            self._end([], failure)

    async def watch_stalls(self) -> None:
        """Reject operations while a batch does not complete, as on a stalled disk."""
        while True:
            await asyncio.sleep(STALL_CHECK_S)
            self._running_checks += 1
            if not self._running or self._running_checks <= STALL_CHECKS:
                continue
            if STALLED not in self.refusing:
                log.error("writes_refused", reason=_stalled().detail, hint=_stalled().hint)
                self.refusing[STALLED] = _stalled
            # Release the exchanges, which tell the peers. Merging a chunk again changes nothing.
            for item in (*self._running, *self._internal.waiting):
                if isinstance(item.operation, Merge) and not item.answer.done():
                    item.answer.set_exception(_stalled())

    # --- the lanes ----------------------------------------------------------------------------

    def why_busy(self, lane: _Lane | None = None, cost: int = 1) -> str:
        """Why a lane cannot accept an operation of this cost; empty if it can."""
        if self._closed:
            return "this agent is stopping"
        lane = lane or self._small
        return "the write queue is full" if lane.cost + cost > LANE_COST_MAX else ""

    @property
    def waiting_cost(self) -> int:
        """How many entries and rows wait to be committed."""
        return self._small.cost + self._large.cost + self._internal.cost

    @property
    def clients_wait(self) -> bool:
        """Whether a client operation was accepted and is not committed yet."""
        return bool(self._small.cost or self._large.cost)

    @property
    def is_revising(self) -> bool:
        """Whether a revision was accepted and is not durable yet.

        Meanwhile this agent must not claim that its state is complete up to the present, or the
        window could expire before the revision is known.
        """
        return bool(self._revisions)

    def _lane_of(self, operation: Operation, cost: int) -> _Lane:
        if not operation.from_client:
            return self._internal
        return self._small if cost <= SMALL_COST_MAX else self._large

    # --- startup and shutdown -----------------------------------------------------------------

    def start(self) -> None:
        """Start the writer thread. Call on the event loop."""
        self._loop = asyncio.get_running_loop()
        self._ended = self._loop.create_future()
        self._thread.start()

    async def stop(self) -> None:
        """Reject new operations, commit the queued ones, and stop the thread.

        Raises:
            Exception: the error that stopped the thread, if it failed.
        """
        if not self._closed:
            self._closed = True
            if not self._thread_is_busy:
                self._handover.put([])
        await self.watch()

    async def watch(self) -> None:
        """Wait for the thread to exit, and raise its error if it failed."""
        assert self._ended is not None
        await asyncio.shield(self._ended)

    def _end(self, batch: list[_Waiting], failure: BaseException | None) -> None:
        self._closed = True
        assert self._ended is not None
        if self._ended.done():
            return
        for item in batch:
            if not item.answer.done():
                item.answer.set_exception(Indefinite("the writer failed; the agent is stopping"))
        for lane in (self._small, self._large, self._internal):
            for item in lane.waiting:
                if not item.answer.done():
                    item.answer.set_exception(Unavailable("busy", "this agent is stopping"))
            lane.waiting.clear()
        if failure is None:
            self._ended.set_result(None)
        else:
            self._ended.set_exception(failure)
