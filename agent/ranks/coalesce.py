"""Request coalescing: concurrent requests about one subject are answered by one call.

The first caller waits for one turn of the event loop, and for an earlier call about the same
subject. Requests that arrive until then join its batch. On a busy loop each turn adds latency, so
small batches wait no longer than that, and a caller that expects no company can skip the turn.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Hashable, Sequence
from dataclasses import dataclass, field
from typing import Generic, TypeVar

from agent.errors import copy_of

LINGER_MAX = 4  # extra waits for a growing batch
LINGER_REQUESTS_MIN = 6  # a batch of this size indicates that CPU time matters more than latency

Subject = TypeVar("Subject", bound=Hashable)
Request = TypeVar("Request")
Answer = TypeVar("Answer")


class _Abandoned(Exception):
    """The caller that led the batch was cancelled: the others ask again."""


@dataclass(slots=True, eq=False)
class _Batch(Generic[Request, Answer]):
    """The requests of one call; a future for the caller of each but the first."""

    requests: list[Request]
    waiting: list[asyncio.Future[Answer]] = field(default_factory=list)


class Coalescer(Generic[Subject, Request, Answer]):
    """Collects requests about a subject; `call` answers up to `requests_max` of them, in order."""

    def __init__(
        self,
        call: Callable[[Subject, Sequence[Request]], Awaitable[Sequence[Answer]]],
        requests_max: int,
    ) -> None:
        self._call = call
        self._requests_max = requests_max
        self._batches: dict[Subject, _Batch[Request, Answer]] = {}
        self._calling: dict[Subject, asyncio.Lock] = {}

    async def ask(self, subject: Subject, request: Request, *, alone: bool = False) -> Answer:
        """The answer to one request. What `call` raises, every request of the batch gets.

        alone: no other request is expected in this turn of the event loop.
        """
        while True:
            batch = self._batches.get(subject)
            if batch is None or len(batch.requests) >= self._requests_max:
                batch = self._batches[subject] = _Batch([request])
                return await self._lead(subject, batch, alone)
            batch.requests.append(request)
            answer: asyncio.Future[Answer] = asyncio.get_running_loop().create_future()
            batch.waiting.append(answer)
            try:
                return await answer
            except _Abandoned:
                continue

    async def _lead(self, subject: Subject, batch: _Batch[Request, Answer], alone: bool) -> Answer:
        """Make the call of a batch and hand out its answers; returns the first one."""
        lock = self._calling.setdefault(subject, asyncio.Lock())
        try:
            if not alone:
                await asyncio.sleep(0)
            async with lock:
                if len(batch.requests) >= LINGER_REQUESTS_MIN:
                    await self._linger(batch)
                self._close(subject, batch)
                first, *others = await self._call(subject, batch.requests)
        except BaseException as error:  # every caller of the batch gets it, whatever it is
            self._close(subject, batch)
            shared = error if isinstance(error, Exception) else _Abandoned()
            for waiting in batch.waiting:
                if not waiting.done():
                    waiting.set_exception(copy_of(shared))
            raise
        finally:
            if not lock.locked() and subject not in self._batches:
                self._calling.pop(subject, None)
        for waiting, answer in zip(batch.waiting, others, strict=True):
            if not waiting.done():
                waiting.set_result(answer)
        return first

    async def _linger(self, batch: _Batch[Request, Answer]) -> None:
        """Wait while the batch keeps growing: a call costs far more than a request in it."""
        size = 1
        for _ in range(LINGER_MAX):
            if not size < len(batch.requests) < self._requests_max:
                return
            size = len(batch.requests)
            await asyncio.sleep(0)  # a request needs two turns from its socket to its handler
            await asyncio.sleep(0)

    def _close(self, subject: Subject, batch: _Batch[Request, Answer]) -> None:
        if self._batches.get(subject) is batch:
            del self._batches[subject]
