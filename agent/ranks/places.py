"""Bounds the commands that a Redis client has in flight, and queues the others.

Commands of large batches have a queue of their own. The two queues take turns, so a single read
never waits behind the batches, and neither queue starves. A place is held for one round trip,
during which its holder requests no other, so waiting cannot deadlock.
"""

from __future__ import annotations

import asyncio
import time
from collections import deque
from contextvars import ContextVar
from typing import NamedTuple

from redis.exceptions import RedisError

from agent.errors import copy_of
from agent.ranks.coalesce import HUNG_S

WAIT_S = 10.0  # the clients' default deadline, after which nobody needs the reply

IN_BATCH: ContextVar[bool] = ContextVar("in_batch", default=False)
"""Whether the current task is one of the many reads of a single request."""


class QueueTimeoutError(RedisError):
    """A command waited too long and was never sent. This does not mean that Redis has failed."""


class _Waiter(NamedTuple):
    queued_s: float
    granted: asyncio.Future[None]


class Places:
    """A fixed number of places. A released place passes directly to a waiting command.

    wait_s: a command that has waited longer is rejected when its turn comes.
    replied_s: when Redis last replied to a command. The client sets it.
    """

    def __init__(self, count: int, wait_s: float = WAIT_S) -> None:
        self.wait_s = wait_s
        self._free = count
        self._queues = {in_batch: deque[_Waiter]() for in_batch in (False, True)}
        self._is_turn_of_batches = False
        self.replied_s = 0.0

    def take_free(self) -> bool:
        """Take a place if one is free, which is cheaper than `wait`."""
        if not self._free:
            return False
        self._free -= 1
        return True

    async def wait(self) -> None:
        """Wait for a place after `take_free` has failed. If this raises, no place is held.

        Raises:
            QueueTimeoutError: or the error that is passed to `fail_waiting`.
        """
        granted = asyncio.get_running_loop().create_future()
        self._queues[IN_BATCH.get()].append(_Waiter(time.monotonic(), granted))
        try:
            await granted
        except asyncio.CancelledError:
            if granted.done() and not granted.cancelled() and granted.exception() is None:
                self.release()
            raise

    def release(self) -> None:
        """Give up a place."""
        for in_batch in (self._is_turn_of_batches, not self._is_turn_of_batches):
            queue = self._queues[in_batch]
            while queue:
                queued_s, granted = queue.popleft()
                if granted.cancelled():
                    continue
                if time.monotonic() - queued_s > self.wait_s:
                    granted.set_exception(QueueTimeoutError("no connection became free in time"))
                    continue
                granted.set_result(None)
                self._is_turn_of_batches = not in_batch
                return
        self._free += 1

    def fail_waiting(self, error: Exception) -> None:
        """Raise an error in every command that is waiting."""
        for queue in self._queues.values():
            while queue:
                granted = queue.popleft().granted
                if not granted.cancelled():
                    granted.set_exception(copy_of(error))

    def backlog_s(self, *, in_batch: bool) -> float:
        """The longest wait in a queue so far; 0 while Redis is not replying, which is an outage."""
        queue, now_s = self._queues[in_batch], time.monotonic()
        if not queue or now_s - self.replied_s >= HUNG_S:
            return 0.0
        return now_s - queue[0].queued_s
