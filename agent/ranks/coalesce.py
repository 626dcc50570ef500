"""Request coalescing: concurrent requests about one subject are answered by one call.

The first caller waits for one turn of the event loop, and for an earlier call about the same
subject. Requests that arrive until then join its batch. On a busy loop each turn adds latency, so
small batches wait no longer than that, and a caller that expects no company can skip the turn.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Hashable, Sequence
from typing import Generic, TypeVar

from agent.errors import copy_of

LINGER_MAX = 4  # extra waits for a growing batch
LINGER_REQUESTS_MIN = 6  # a batch of this size indicates that CPU time matters more than latency

Subject = TypeVar("Subject", bound=Hashable)
Request = TypeVar("Request")
Answer = TypeVar("Answer")


class _Abandoned(Exception):
    """The caller that led the batch was cancelled: the others ask again."""


class Coalescer(Generic[Subject, Request, Answer]):
    """Collects requests about a subject; `call` answers up to `requests_max` of them, in order."""

    def __init__(
        self,
        call: Callable[[Subject, Sequence[Request]], Awaitable[Sequence[Answer]]],
        requests_max: int,
    ) -> None:
        self._call = call
        self._requests_max = requests_max
        # The batch that can be joined: its requests, and a future for each but the first.
        self._open: dict[Subject, tuple[list[Request], list[asyncio.Future[Answer]]]] = {}
        # While a call runs, the futures of the batches that wait for it.
        self._calling: dict[Subject, list[asyncio.Future[None]]] = {}

    async def ask(
        self, subject: Subject, request: Request, *, alone: bool = False, limit: int | None = None
    ) -> Answer:
        """The answer to one request. What `call` raises, every request of the batch gets.

        alone: no other request is expected in this turn of the event loop.
        limit: replaces `requests_max` as the size of a batch that this request no longer joins.
        """
        limit = limit or self._requests_max
        while (batch := self._open.get(subject)) and len(batch[0]) < limit:
            batch[0].append(request)
            try:
                return await _enlisted(batch[1])
            except _Abandoned:
                continue
        requests, waiting = batch = self._open[subject] = [request], []
        following = None
        try:
            try:
                if not alone:
                    await asyncio.sleep(0)
                while subject in self._calling:
                    await _enlisted(self._calling[subject])
                following = self._calling[subject] = []
                if len(requests) >= LINGER_REQUESTS_MIN:
                    await self._linger(requests, limit)
            finally:
                if self._open.get(subject) is batch:
                    del self._open[subject]
            first, *others = await self._call(subject, requests)
        except BaseException as error:  # every caller of the batch gets it, whatever it is
            _fail(waiting, error if isinstance(error, Exception) else _Abandoned())
            raise
        finally:
            if following is not None:
                del self._calling[subject]
                for turn in following:
                    if not turn.done():
                        turn.set_result(None)
        for future, answer in zip(waiting, others, strict=True):
            if not future.done():
                future.set_result(answer)
        return first

    async def _linger(self, requests: list[Request], limit: int) -> None:
        """Wait while the batch keeps growing: a call costs far more than a request in it."""
        size = 1
        for _ in range(LINGER_MAX):
            if not size < len(requests) < limit:
                return
            size = len(requests)
            await asyncio.sleep(0)  # a request needs two turns from its socket to its handler
            await asyncio.sleep(0)


def _fail(futures: list[asyncio.Future[Answer]], error: Exception) -> None:
    for future in futures:
        if not future.done():
            future.set_exception(copy_of(error))


def _enlisted(futures: list[asyncio.Future[Answer]]) -> asyncio.Future[Answer]:
    """Append a new future to a list, and return it."""
    futures.append(asyncio.get_running_loop().create_future())
    return futures[-1]
