"""Sends concurrent calls as one batch request, in a way that their callers cannot detect.

A call leaves at once on its ordinary route, unless two similar calls, or one batch, have only just
left. It then gathers with later calls until such a request ends, or for a few milliseconds at most.

A batch is retried, and fails, only for reasons that would have affected each call alone, such as
an unreachable region. After any other failure, its calls are sent alone with their remaining time,
as is each call whose part of the batch failed. So they get their own errors and retries.

A call is never resent while its batch is pending: a write would be reported as a duplicate.

A multiplexed connection would also save the cost of requests, but it is a second protocol that
proxies must pass.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import partial
from time import monotonic
from typing import Any, Generic, NamedTuple, TypeAlias, TypeVar

from tallyring._host.scheduler import Outcome, Scheduler
from tallyring._host.scheduling import PerScheduler
from tallyring._http.admission import Admission
from tallyring._http.lanes import Kind
from tallyring._http.regions import Call, is_regional
from tallyring._http.transport import Guard, Transport
from tallyring.errors import TallyringError, Unreachable, copy_of

CALLS_MAX = 16  # per batch; agents queue a larger one behind other large requests
# Behind many unfinished batches, larger ones make calls cheaper, which clears the backlog sooner.
BACKLOG_BATCHES = 16
BACKLOG_CALLS_MAX = 100  # the most reads that an agent accepts in one request
REQUESTS_MAX = 2  # calls gather behind this many lone ones, so a pair of calls is never delayed

# From encoding a call or decoding a response. Any other may come from a signal's handler.
_INVALID_DATA = (ValueError, TypeError, LookupError, AttributeError, RecursionError)

Result = TypeVar("Result")
Part: TypeAlias = dict[str, Any]
"""A call's item in the batch request."""

SendBatch: TypeAlias = Callable[
    [Call, list[Part], Guard], Awaitable[Sequence[Result | TallyringError | None]]
]
"""Returns each part's result or error, or None if the call must be sent alone."""


class _Waiter(NamedTuple):
    part: Part
    outcome: Outcome


@dataclass(eq=False, slots=True)
class _Departure:
    """A request in flight, for which later calls wait until `holds_until` at most."""

    holds_until: float


class Batcher(Generic[Result]):
    """Merges one kind of call, separately for each scheduler.

    Args:
        kind: that of the batch requests. Each call must first pass `Transport.admit` for it.
        hold_s: the longest that a call waits for others.
    """

    def __init__(
        self, transport: Transport, kind: Kind, send_batch: SendBatch[Result], hold_s: float
    ) -> None:
        def create_queue(scheduler: Scheduler, _shard: int) -> _Queue:
            return _Queue(scheduler, transport.admissions.get(kind), send_batch, hold_s)

        self._queues = PerScheduler(create_queue)

    async def run(
        self, call: Call, part: Part, send_alone: Callable[[], Awaitable[Result]], shard: int = 0
    ) -> Result:
        """Get a call's result from a batch or from `send_alone`. A batch has only one `shard`."""
        queue = self._queues.get(shard)
        result: Result | None = await queue.gather(call, part)
        if result is not None:
            return result
        departure = queue.depart()
        try:
            return await send_alone()
        finally:
            queue.arrive(departure)


class _Queue:
    """The departures of the latest calls that are in flight, and the batch that gathers."""

    def __init__(
        self, scheduler: Scheduler, admission: Admission, send_batch: SendBatch[Any], hold_s: float
    ) -> None:
        self._scheduler, self._admission = scheduler, admission
        self._send_batch, self._hold_s = send_batch, hold_s
        self._recent = deque[_Departure](maxlen=REQUESTS_MAX)
        self._gathering: _Batch | None = None
        self._unfinished_batches = 0

    async def gather(self, call: Call, part: Part) -> Any:
        """Return the call's result from a batch, or None if it must be sent alone."""
        scheduler = self._scheduler
        with scheduler.lock:
            batch = self._gathering
            is_first = batch is None
            if batch is None:
                if len(self._recent) < REQUESTS_MAX or self._recent[0].holds_until <= monotonic():
                    return None
                batch = self._gathering = _Batch(scheduler, call, self._recent[0].holds_until)
                self._unfinished_batches += 1
            outcome = scheduler.outcome()
            batch.waiters.append(_Waiter(part, outcome))
            self._admission.note_joined()
            has_backlog = self._unfinished_batches > BACKLOG_BATCHES
            if len(batch.waiters) >= (BACKLOG_CALLS_MAX if has_backlog else CALLS_MAX):
                self._release(batch)
        if is_first:
            scheduler.start(self._send(batch), on_end=partial(self._end, batch))
        result = await scheduler.follow(outcome, call.deadline)
        if isinstance(result, TallyringError):
            raise result
        if result is None:
            self._release(batch)  # its sender may be lost
            batch.pass_on_failures(call)
        return result

    def depart(self, calls: int = 1) -> _Departure:
        departure = _Departure(monotonic() + self._hold_s)
        with self._scheduler.lock:
            self._recent.extend([departure] * calls)
        return departure

    def arrive(self, departure: _Departure) -> None:
        with self._scheduler.lock:
            is_recent = departure in self._recent
            while departure in self._recent:
                self._recent.remove(departure)
            if is_recent and self._gathering is not None:
                self._release(self._gathering)

    def _release(self, batch: _Batch) -> None:
        """Close a batch to further calls, and wake its sender."""
        with self._scheduler.lock:
            if self._gathering is not batch:
                return
            self._gathering = None
            if len(batch.waiters) > 1:
                batch.departure = self.depart(len(batch.waiters))
            self._scheduler.settle(batch.released, None)

    async def _send(self, batch: _Batch) -> None:
        await self._scheduler.wait(batch.released, batch.holds_until - monotonic())
        self._release(batch)
        await batch.send(self._send_batch)

    def _end(self, batch: _Batch) -> None:
        """Let the calls that have no result continue alone."""
        self._release(batch)
        with self._scheduler.lock:
            self._unfinished_batches -= 1
            self._admission.note_ended(len(batch.waiters))
        if batch.departure is not None:
            self.arrive(batch.departure)
        for waiter in batch.waiters:
            self._scheduler.settle(waiter.outcome, None)


class _Batch:
    """Calls that share a request, which has the deadline of the first."""

    def __init__(self, scheduler: Scheduler, first: Call, holds_until: float) -> None:
        self._scheduler, self._call = scheduler, first.for_batch(monotonic())
        self._is_outcome_unknown = False
        self.holds_until, self.released = holds_until, scheduler.outcome()
        self.waiters: list[_Waiter] = []
        self.departure: _Departure | None = None

    async def send(self, send_batch: SendBatch[Any]) -> None:
        waiters = [each for each in self.waiters if not each.outcome.done()]
        if len(waiters) <= 1:
            return
        outcomes: Sequence[object]
        parts = [each.part for each in waiters]
        self._call.size = len(parts)
        self._is_outcome_unknown = True
        try:
            outcomes = await send_batch(self._call, parts, partial(_guard, waiters))
        except TallyringError as error:
            outcomes = [copy_of(error) if is_regional(error) else None for _ in waiters]
        except _INVALID_DATA:
            return  # a call that caused it gets it again alone
        self._is_outcome_unknown = False
        for waiter, outcome in zip(waiters, outcomes, strict=True):
            self._scheduler.settle(waiter.outcome, outcome)

    def pass_on_failures(self, call: Call) -> None:
        """Prepare to send a call alone, after attempts that may have stored its write."""
        if self._is_outcome_unknown:
            call.note(Unreachable("its batch was interrupted"))
        call.continue_after(self._call)


async def _guard(waiters: list[_Waiter]) -> None:
    if any(each.outcome.cancelled() for each in waiters):
        raise TallyringError("a cancelled call must not be sent")
