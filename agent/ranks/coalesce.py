"""Request coalescing: a subject has one call in flight, and later requests share the next."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Hashable, Sequence
from dataclasses import dataclass
from time import monotonic
from typing import Generic, TypeVar

from agent.errors import copy_of

Subject = TypeVar("Subject", bound=Hashable)
Request = TypeVar("Request")
Result = TypeVar("Result")

SHORT_QUEUE_MAX = 4  # batches; their wait shows a slow machine, not too many requests
HUNG_S = 0.75  # below the second for which a backlog must last to count as overload


class _Abandoned(Exception):
    """The caller that led the batch was cancelled, so the others must form a new one."""


@dataclass(slots=True)
class _Queue:
    """The batches that wait for their turn.

    moved_s: when the last one left after a successful call.
    pace_s: how long that one had waited per call ahead of it.
    """

    size: int = 0
    moved_s: float = 0.0
    pace_s: float = 0.0


class Coalescer(Generic[Subject, Request, Result]):
    """Collects requests about a subject; `call` serves up to `requests_max` of them, in order.

    Args:
        at_once: start a call without waiting for the other requests of this turn of the event loop.
    """

    def __init__(
        self,
        call: Callable[[Subject, Sequence[Request]], Awaitable[Sequence[Result]]],
        requests_max: int,
        *,
        at_once: bool = False,
    ) -> None:
        self._call = call
        self._requests_max = requests_max
        self._at_once = at_once
        # The batch that can be joined: its requests, and a future for each but the first.
        self._open: dict[Subject, tuple[list[Request], list[asyncio.Future[Result]]]] = {}
        # While a call runs, the futures of the batches that wait for it; True if it succeeds.
        self._calling: dict[Subject, list[asyncio.Future[bool]]] = {}
        self._queues: dict[Subject, _Queue] = {}

    def backlog_s(self) -> float:
        """The longest wait of a new request, at the pace at which earlier ones have advanced.

        Short queues do not count, nor do those whose calls hang or fail, which is an outage.
        """
        waits_s = (
            queue.size * queue.pace_s
            for queue in self._queues.values()
            if queue.size > SHORT_QUEUE_MAX and monotonic() - queue.moved_s < HUNG_S
        )
        return max(waits_s, default=0.0)

    async def ask(self, subject: Subject, request: Request) -> Result:
        """The result of one request. If `call` raises, every request of the batch does."""
        while (batch := self._open.get(subject)) and len(batch[0]) < self._requests_max:
            batch[0].append(request)
            try:
                return await _enlisted(batch[1])
            except _Abandoned:
                continue
        requests, waiting = batch = self._open[subject] = [request], []
        following, results = None, None
        try:
            try:
                if not self._at_once:
                    await asyncio.sleep(0)
                if subject in self._calling:
                    await self._wait_for_turn(subject)
            finally:
                if self._open.get(subject) is batch:
                    del self._open[subject]
            following = self._calling[subject] = []
            results = await self._call(subject, requests)
        except BaseException as error:
            _fail(waiting, error if isinstance(error, Exception) else _Abandoned())
            raise
        finally:
            if following is not None:
                del self._calling[subject]
                for turn in following:
                    if not turn.done():
                        turn.set_result(results is not None)
        for at, future in enumerate(waiting, 1):
            if not future.done():
                future.set_result(results[at])
        return results[0]

    async def _wait_for_turn(self, subject: Subject) -> None:
        queue = self._queues.setdefault(subject, _Queue())
        queued_s, calls, succeeded = monotonic(), 0, False
        queue.size += 1
        try:
            while subject in self._calling:
                succeeded = await _enlisted(self._calling[subject])
                calls += 1
        finally:
            queue.size -= 1
            if not queue.size:
                del self._queues[subject]
        if succeeded:
            queue.moved_s = monotonic()
            queue.pace_s = (queue.moved_s - queued_s) / calls


def _fail(futures: list[asyncio.Future[Result]], error: Exception) -> None:
    for future in futures:
        if not future.done():
            future.set_exception(copy_of(error))


def _enlisted(futures: list[asyncio.Future[Result]]) -> asyncio.Future[Result]:
    """Append a new future to a list, and return it."""
    futures.append(asyncio.get_running_loop().create_future())
    return futures[-1]
