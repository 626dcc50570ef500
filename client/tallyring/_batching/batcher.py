"""Sends concurrent calls as one batch request, in a way that their callers cannot detect.

A call leaves at once on its ordinary route, unless two similar calls, or one batch, have only just
left. It then gathers with later calls until such a request ends, or for a few milliseconds at most.

A batch is retried, and fails, only for reasons that would have affected each call alone, such as
an unreachable region. After any other failure, its calls are sent alone with their remaining time,
as is each call whose part of the batch failed. So they get their own errors and retries.

A call is never resent while its batch is pending: a write would be reported as a duplicate.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from contextvars import Context
from dataclasses import dataclass
from time import monotonic
from typing import Any, Generic, NamedTuple, TypeAlias, TypeVar

from tallyring._http.regions import Call, is_regional
from tallyring._http.transport import Guard
from tallyring.errors import TallyringError, Unreachable, copy_of

CALLS_MAX = 16  # per batch; agents queue a larger one behind other large requests
REQUESTS_MAX = 2  # calls gather behind this many lone ones, so a pair of calls is never delayed

Result = TypeVar("Result")
Part: TypeAlias = dict[str, Any]
"""A call's item in the batch request."""

SendBatch: TypeAlias = Callable[
    [Call, list[Part], Guard], Awaitable[Sequence[Result | TallyringError | None]]
]
"""Returns each part's result or error, or None if the call must be sent alone."""


class _Waiter(NamedTuple):
    call: Call
    part: Part
    outcome: asyncio.Future[Any]


@dataclass(eq=False, slots=True)
class _Departure:
    """A request in flight, for which later calls wait until `holds_until` at most."""

    holds_until: float


class Batcher(Generic[Result]):
    """Merges one kind of call, separately for each event loop.

    Args:
        hold_s: the longest that a call waits for others.
    """

    def __init__(self, send_batch: SendBatch[Result], hold_s: float) -> None:
        self._send_batch, self._hold_s = send_batch, hold_s
        self._queues: dict[tuple[asyncio.AbstractEventLoop, int], _Queue] = {}

    async def run(
        self, call: Call, part: Part, send_alone: Callable[[], Awaitable[Result]], shard: int = 0
    ) -> Result:
        """Get a call's result from a batch or from `send_alone`. A batch has only one `shard`."""
        key = asyncio.get_running_loop(), shard
        queue = self._queues.get(key)
        if queue is None:
            for ended in [each for each in [*self._queues] if each[0].is_closed()]:
                self._queues.pop(ended, None)
            queue = self._queues[key] = _Queue(self._send_batch, self._hold_s)
        if queue.is_gathering:
            result: Result | None = await queue.gather(call, part)
            if result is not None:
                return result
        departure = queue.depart()
        try:
            return await send_alone()
        finally:
            queue.arrive(departure)


class _Queue:
    """The departures of the latest calls that are in flight, and the calls that gather."""

    def __init__(self, send_batch: SendBatch[Any], hold_s: float) -> None:
        self._send_batch, self._hold_s = send_batch, hold_s
        self._loop = asyncio.get_running_loop()
        self._recent = deque[_Departure](maxlen=REQUESTS_MAX)
        self._waiters: list[_Waiter] = []
        self._timer: asyncio.TimerHandle | None = None
        self._batches: set[asyncio.Task[None]] = set()

    @property
    def is_gathering(self) -> bool:
        if self._waiters:
            return True
        return len(self._recent) == REQUESTS_MAX and self._loop.time() < self._recent[0].holds_until

    def gather(self, call: Call, part: Part) -> asyncio.Future[Any]:
        outcome = self._loop.create_future()
        self._waiters.append(_Waiter(call, part, outcome))
        if len(self._waiters) == CALLS_MAX:
            self._release()
        elif self._timer is None:
            self._timer = self._loop.call_at(self._recent[0].holds_until, self._release)
        return outcome

    def depart(self, calls: int = 1) -> _Departure:
        departure = _Departure(self._loop.time() + self._hold_s)
        self._recent.extend([departure] * calls)
        return departure

    def arrive(self, departure: _Departure) -> None:
        is_recent = departure in self._recent
        while departure in self._recent:
            self._recent.remove(departure)
        if is_recent and self._waiters and not self._loop.is_closed():
            self._release()

    def _release(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        waiters = [each for each in self._waiters if not each.outcome.cancelled()]
        self._waiters, self._timer = [], None
        if len(waiters) == 1:
            waiters[0].outcome.set_result(None)
        elif waiters:
            batch = _Batch(waiters)
            sending = self._send(batch, self.depart(len(waiters)))
            # The current context has the trace and the baggage of only one of the callers.
            task = self._loop.create_task(sending, context=Context())
            self._batches.add(task)
            task.add_done_callback(self._batches.discard)
            task.add_done_callback(batch.send_rest_alone)

    async def _send(self, batch: _Batch, departure: _Departure) -> None:
        try:
            await batch.send(self._send_batch)
        finally:
            self.arrive(departure)


class _Batch:
    """Calls that share a request, which has the deadline of the oldest."""

    def __init__(self, waiters: Sequence[_Waiter]) -> None:
        self._waiters = waiters
        self._call = waiters[0].call.for_batch(monotonic())

    async def send(self, send_batch: SendBatch[Any]) -> None:
        outcomes: Sequence[object]
        parts = [each.part for each in self._waiters]
        try:
            outcomes = await send_batch(self._call, parts, self._guard)
        except TallyringError as error:
            outcomes = [copy_of(error) if is_regional(error) else None for _ in self._waiters]
        except asyncio.CancelledError:
            self._call.note(Unreachable("the request was cancelled"))
            raise
        except Exception as error:  # noqa: BLE001 -- a call that caused it gets it again alone
            self._call.note(Unreachable(f"the request failed: {error!r}"))
            return
        for waiter, outcome in zip(self._waiters, outcomes, strict=True):
            if outcome is None or waiter.outcome.done():
                continue
            if isinstance(outcome, TallyringError):
                waiter.outcome.set_exception(outcome)
            else:
                waiter.outcome.set_result(outcome)

    def send_rest_alone(self, _task: object) -> None:
        for waiter in self._waiters:
            if not waiter.outcome.done():
                waiter.call.continue_after(self._call)
                waiter.outcome.set_result(None)

    async def _guard(self) -> None:
        if any(each.outcome.cancelled() for each in self._waiters):
            raise TallyringError("a cancelled call must not be sent")
