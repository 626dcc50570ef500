"""Commit queue: feeds all changes of the state to the writer thread, in batches.

`CommitQueue` is the thread of a `Committer`: callers on the event loop submit operations to bounded
lanes, the thread takes what waits in one of them as one batch (group commit), and only after the
commit does it answer and notify the listeners. See ADR 26 for why there are lanes.
"""

from __future__ import annotations

import asyncio
import queue
import threading
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field

import msgspec
import structlog

from agent import pace
from agent.errors import DamagedCell, Indefinite, Refused, StoreError, Unavailable
from agent.replica.entries import Write
from agent.replica.operation import Answer, Merged, Operation, StoreOperation
from agent.replica.received import RepairCorrupt
from agent.replica.state import State
from agent.store.async_store import AsyncStore
from agent.store.committer import Commit, Committer

log = structlog.get_logger("tallyring.commit")

# What one transaction takes at the most, but for a larger request, which has one of its own: bounds
# how long a write waits for the one before.
BATCH_COST_MAX = 2_000
# What may wait in each lane. Full means 503 `busy`, and nothing was stored.
LANE_COST_MAX = 100_000
# Requests of clients up to this cost do not wait behind larger ones.
SMALL_COST_MAX = 100
# Larger ones than this are counted beside the writer thread, which only takes over the result.
COUNTED_BESIDE_COST_MIN = 1_000
# A commit has a fixed cost, and takes the interpreter lock from reads. Under many reads, commits of
# fewer entries than this are therefore kept apart by a gap that grows with the reads per second.
GATHERED_COST_MAX = 16
GAP_PER_READ_S, GAP_S_MIN, GAP_S_MAX = 30e-6, 0.001, 0.02
COST_PER_S = 20_000  # about how much is done in a second: for Retry-After


class Receipt(msgspec.Struct, frozen=True):
    """The answer to an operation, and the durable state that includes it."""

    answer: Answer
    state: State

    @property
    def changed(self) -> int:
        """How many cells were changed; of boards, members and the ring: whether anything was."""
        assert isinstance(self.answer, bool | Merged)
        return self.answer.changed if isinstance(self.answer, Merged) else self.answer


@dataclass(slots=True, eq=False)
class _Lane:
    """A queue of operations; `cost` is that of the waiting ones and of those in the batch."""

    waiting: deque[_Waiting] = field(default_factory=deque)
    cost: int = 0


class _Waiting(msgspec.Struct, frozen=True):
    """A submitted operation that is not answered yet."""

    operation: Operation
    answer: asyncio.Future[Receipt]
    cost: int
    lane: _Lane


class CommitQueue:
    """The writer thread, and the bounded queue in front of it.

    One batch is with the thread at a time. What is submitted meanwhile waits on the event loop: the
    busier the agent, the larger its commits. An idle thread gets what one turn of the event loop
    brought in. Small requests of clients, large ones, and what peers and this agent itself bring
    wait in lanes of their own, which take turns; the small ones have every other turn.

    Args:
        committer: used by the thread alone from `start` on.
        now_ms: the agent's clock.
        on_commit: called on the event loop after each batch, before its answers are given.
        async_store: of its own, to count large requests on; without, the writer thread counts them.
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
        self._thread_is_busy = False  # a batch is with the thread, or about to be
        self._handed_s = 0.0  # when the thread got its last batch
        self._gathering: asyncio.TimerHandle | None = None
        self._closed = False
        self._revisions = 0  # submitted, and not yet published
        self._loop: asyncio.AbstractEventLoop | None = None
        self._thread = threading.Thread(target=self._write, name="tallyring-writer", daemon=True)
        self._ended: asyncio.Future[None] | None = None
        self.state = committer.state
        self.cells = committer.cells
        # What builds the refusal of every operation (a full disk, say), and of those of clients
        # (this agent leaves, say), by cause; empty: none is refused.
        self.refusing: dict[str, Callable[[], Refused]] = {}
        self.refusing_clients: dict[str, Callable[[], Refused]] = {}

    async def submit(self, operation: Operation) -> Receipt:
        """Have an operation applied and made durable.

        Raises:
            Refused: nothing was stored; `busy` where the queue is full or the agent is stopping.
            Indefinite: the store failed while committing, and this agent ends.
        """
        if self.refusing or self.refusing_clients:
            self.check_refusing(from_client=operation.from_client)
        if isinstance(operation, StoreOperation) and self._async_store:
            # It writes the tables on the writer thread, which would wait for a flush.
            with suppress(StoreError):  # the writer meets it, too, and says so
                if isinstance(operation, RepairCorrupt):  # it comes behind all that was committed
                    await self._async_store.flush()
                else:
                    await self._async_store.tables_written()
        cost = operation.cost
        lane = self._lane_of(operation, cost)
        why = self.why_busy(lane, cost)
        if why:
            wait_s = 1 + lane.cost // COST_PER_S
            hint = f"try again in {wait_s} s"
            raise Unavailable("busy", why, hint=hint, retry_after_s=wait_s)
        if cost > COUNTED_BESIDE_COST_MIN and isinstance(operation, Write) and self._async_store:
            lane.cost += cost
            try:
                async with self._counting:  # the next one is to see what this one changes
                    return await self._wait(
                        await self._counted(operation, self._async_store), 0, lane
                    )
            finally:
                lane.cost -= cost
        return await self._wait(operation, cost, lane)

    def check_refusing(self, *, from_client: bool) -> None:
        """Raise what is refused now (see `refusing`): to everybody, or also to clients."""
        clients = self.refusing_clients if from_client else {}
        for refusal in (*self.refusing.values(), *clients.values()):
            raise refusal()

    async def _counted(self, write: Write, async_store: AsyncStore) -> Operation:
        """A large write, counted beside the writer thread."""
        count, now_ms = self._committer.count, self._now_ms()
        operation: Operation = write
        with suppress(StoreError, DamagedCell):  # the writer thread meets it, too, and says so
            operation = await async_store.read(lambda snapshot: count(write, snapshot, now_ms))
        if self._closed:
            raise Unavailable("busy", "this agent is stopping")
        return operation

    async def _wait(self, operation: Operation, cost: int, lane: _Lane) -> Receipt:
        """Wait in a lane until the operation is durable."""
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
        return await answer

    def _is_small(self) -> bool:
        """Whether only a few entries of clients wait."""
        if self._large.waiting or self._internal.waiting or not self._small.waiting:
            return False
        return self._small.cost < GATHERED_COST_MAX

    def _hand_over(self) -> None:
        """Give the thread a batch, unless a few small writes should wait for more."""
        assert self._loop is not None
        now_s = time.monotonic()
        gap_s = min(GAP_S_MAX, GAP_PER_READ_S * pace.reads.per_s(now_s))
        if (wait_s := self._handed_s + gap_s - now_s) > GAP_S_MIN and self._is_small():
            self._gathering = self._loop.call_later(wait_s, self._give_batch)
        else:
            self._give_batch()

    def _give_batch(self) -> None:
        """Give the thread a batch from the lane whose turn it is."""
        self._gathering = None
        batch: list[_Waiting] = []
        cost = 0
        for _ in range(len(self._turns)):
            waiting = self._turns[0].waiting
            self._turns.rotate(-1)
            while waiting and (not batch or cost + waiting[0].cost <= BATCH_COST_MAX):
                batch.append(waiting.popleft())
                cost += batch[-1].cost
            if batch:
                break
        self._thread_is_busy = bool(batch)
        if batch:
            self._handed_s = time.monotonic()
        if batch or self._closed:
            self._handover.put(batch)

    def _write(self) -> None:
        """The writer thread: an empty batch ends it."""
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
                batch = []  # nothing of it is kept until the next one comes
        except BaseException as error:  # noqa: BLE001 -- handed to `watch`, which ends the agent
            failure = error
        self._loop.call_soon_threadsafe(self._end, batch, failure)

    def _publish(self, batch: list[_Waiting], commit: Commit) -> None:
        """Make a commit visible, notify the listeners, answer: in this order, on the event loop."""
        for item in batch:
            item.lane.cost -= item.cost
            self._revisions -= item.operation.is_revision
        self._hand_over()
        self.state = commit.state
        self.cells = commit.cells
        if commit.replaced:
            inc, why = f"{commit.state.inc:x}", commit.replaced
            log.warning("incarnation_replaced", inc=inc, cause=why.cause, detail=why.detail)
        for reason in commit.failures:
            log.error("transaction_failed", error=reason)
        failure: Exception | None = None
        try:
            self._on_commit(commit)
        except Exception as error:  # noqa: BLE001 -- ends the agent, after the answers are given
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

    # --- the lanes ----------------------------------------------------------------------------

    def why_busy(self, lane: _Lane | None = None, cost: int = 1) -> str:
        """Why a lane takes no more now; empty if it does."""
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
        """Whether an operation of a client was taken and is not committed yet."""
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

    # --- start and end ------------------------------------------------------------------------

    def start(self) -> None:
        """Start the writer thread. Call on the event loop."""
        self._loop = asyncio.get_running_loop()
        self._ended = self._loop.create_future()
        self._thread.start()

    async def stop(self) -> None:
        """Refuse new operations, commit those that wait, and end the thread.

        Raises:
            Exception: what ended the thread, if it was not this call.
        """
        if not self._closed:
            self._closed = True
            if not self._thread_is_busy:
                self._handover.put([])
        await self.watch()

    async def watch(self) -> None:
        """Return when the thread has ended; raise what ended it."""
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
