"""Bounds the calls in unfinished batches. Further calls wait before they are prepared.

A prepared call holds twice as many objects as one that waits here, and the garbage collector visits
each of them several times. Preparing a whole burst would occupy the event loop so fully that it
completed almost no calls until the burst ended.
"""

from __future__ import annotations

from collections import deque

from tallyring._host.scheduler import Outcome, Scheduler

BATCHED_MAX = 4_096


class Admission:
    """One scheduler's calls of one kind that are in batches, or wait for room in one.

    Only a call in a batch takes room, so the retries of lone calls cannot block the others.
    """

    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self._batched = 0
        self._woken: set[Outcome] = set()  # they have room, but have not yet continued
        self._waiters = deque[Outcome]()  # in arrival order; may include some that have left

    @property
    def calls(self) -> int:
        """How many calls are in unfinished batches, or waiting."""
        return self._batched + len(self._woken) + len(self._waiters)

    @property
    def is_full(self) -> bool:
        """Whether a new call must `wait`."""
        return self.calls >= BATCHED_MAX

    async def wait(self, deadline: float) -> None:
        """Wait for room. No timer is needed, because the calls ahead have earlier deadlines."""
        waiter = self._scheduler.outcome()
        try:
            with self._scheduler.lock:
                self._waiters.append(waiter)
                self._wake()  # another thread may have made room meanwhile
            await self._scheduler.follow(waiter, deadline)
        finally:
            with self._scheduler.lock:
                self._woken.discard(waiter)
                self._wake()  # this call may not join a batch

    def note_joined(self) -> None:
        """Count a call that has joined a batch. The caller holds the scheduler's lock."""
        self._batched += 1

    def note_ended(self, calls: int) -> None:
        """Free the room of a batch. The caller holds the scheduler's lock."""
        self._batched -= calls
        self._wake()

    def _wake(self) -> None:
        while self._waiters and self._batched + len(self._woken) < BATCHED_MAX:
            waiter = self._waiters.popleft()
            if self._scheduler.settle(waiter, None):
                self._woken.add(waiter)
