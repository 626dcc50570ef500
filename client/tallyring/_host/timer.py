"""Times one attempt without charging the region for this process's own delays.

A pause of the process, or a blocked event loop, would expire every ordinary timeout at once. This
timer advances in short steps instead, between which the event loop polls its sockets. However late
a step is, it uses only a tenth of the limit.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from math import inf
from typing import Self

STEP_S = 0.1
STEPS_MIN = 10  # into which a limit is divided
BEHIND_SHARE = 1 / 3  # of an attempt's time; a loop that only stalls now and then stays below it


class Timer:
    """Raises TimeoutError from its `with` block when any of its limits is reached.

    Args:
        left_s: the real time until the call's deadline.
        share_s: how much of the region's own time the attempt may take.
        on_step: called with the region's own time so far, while the attempt continues.
        step_s: the interval between two steps.

    is_overdue: the limit of `expect` was reached, so the region is at fault.
    """

    def __init__(
        self,
        left_s: float = inf,
        share_s: float = inf,
        on_step: Callable[[float], None] | None = None,
        step_s: float = STEP_S,
    ) -> None:
        self._on_step, self._step_s = on_step, step_s
        self._loop = asyncio.get_running_loop()
        self._stepped_at = self._loop.time()
        self._began_at, self._late_s = self._stepped_at, 0.0
        self._deadline = self._stepped_at + left_s
        self._share_s, self._expected_s = share_s, inf
        self._counted_s, self._step_max_s = 0.0, step_s
        self._longest_step_s = 0.0
        self._has_cancelled = False
        self.is_overdue = False

    @property
    def own_s(self) -> float:
        """How long the region has had so far."""
        return self._counted_s + min(self._loop.time() - self._stepped_at, self._step_max_s)

    @property
    def was_loop_behind(self) -> bool:
        """Whether steps have been overdue for much of the time, because the loop was busy."""
        now = self._loop.time()
        return self._late_s + self._overdue_s(now) > (now - self._began_at) * BEHIND_SHARE

    @property
    def longest_step_s(self) -> float:
        """The longest step, including the current one. A stall of the process prolongs a step."""
        return max(self._longest_step_s, self._loop.time() - self._stepped_at)

    def _overdue_s(self, now: float) -> float:
        return max(now - self._stepped_at - self._step_s, 0.0)

    def expect(self, within_s: float) -> None:
        """Require progress within this much more of the region's own time."""
        self._expected_s = self.own_s + within_s
        self._step_max_s = max(within_s / STEPS_MIN, self._step_s)

    def __enter__(self) -> Self:
        task = asyncio.current_task()
        assert task is not None
        self._task, self._earlier_cancellations = task, task.cancelling()
        self._schedule()
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _trace: object) -> None:
        self._handle.cancel()
        if not self._has_cancelled:
            return
        is_own = self._task.uncancel() <= self._earlier_cancellations
        if is_own and isinstance(error, asyncio.CancelledError):
            raise TimeoutError from None

    def _remaining_s(self) -> float:
        own_s = min(self._share_s, self._expected_s) - self._counted_s
        return min(own_s, self._deadline - self._stepped_at)

    def _schedule(self) -> None:
        self._handle = self._loop.call_later(min(self._remaining_s(), self._step_s), self._step)

    def _step(self) -> None:
        self._longest_step_s = self.longest_step_s
        self._late_s += self._overdue_s(self._loop.time())
        self._counted_s, self._stepped_at = self.own_s, self._loop.time()
        if self._remaining_s() > 0:
            self._schedule()
            if self._on_step is not None:
                self._on_step(self._counted_s)
        else:
            self.is_overdue = self._counted_s >= self._expected_s
            self._has_cancelled = True
            self._task.cancel()
