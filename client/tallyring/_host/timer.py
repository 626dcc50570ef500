"""Times one attempt without charging the region for this process's own delays.

A pause of the process, or a blocked event loop, would expire every ordinary timeout at once. This
timer advances in short steps instead, between which the sockets are polled. However late a step
is, it uses only a tenth of the limit.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from math import inf
from time import monotonic
from typing import Self

STEP_S = 0.1
STEPS_MIN = 10  # into which a limit is divided
BEHIND_SHARE = 1 / 3  # of an attempt's time; a loop that only stalls now and then stays below it


class Expired(TimeoutError):
    """A timer has reached one of its limits."""


class Timer:
    """Limits the waits of one attempt.

    A task waits inside a `with` block, which takes the steps and raises Expired. A thread waits for
    at most `wait_s` at a time, and then calls `step`.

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
        self._stepped_at = monotonic()
        self._began_at, self._late_s = self._stepped_at, 0.0
        self._deadline = self._stepped_at + left_s
        self._share_s, self._expected_s = share_s, inf
        self._counted_s, self._step_max_s = 0.0, step_s
        self._longest_step_s = 0.0
        self.is_overdue = False

    @property
    def own_s(self) -> float:
        """How long the region has had so far."""
        return self._counted_s + min(monotonic() - self._stepped_at, self._step_max_s)

    @property
    def patience_s(self) -> float:
        """The region's own time that remains of the latest `expect`."""
        return max(self._expected_s - self.own_s, 0.0)

    @property
    def wait_s(self) -> float:
        """The time until the next step."""
        return max(self._stepped_at + min(self._remaining_s(), self._step_s) - monotonic(), 0.0)

    @property
    def was_loop_behind(self) -> bool:
        """Whether steps have been overdue for much of the time, because the process was busy."""
        now = monotonic()
        return self._late_s + self._overdue_s(now) > (now - self._began_at) * BEHIND_SHARE

    @property
    def longest_step_s(self) -> float:
        """The longest step, including the current one. A stall of the process prolongs a step."""
        return max(self._longest_step_s, monotonic() - self._stepped_at)

    def expect(self, within_s: float) -> None:
        """Require progress within this much more of the region's own time."""
        self._expected_s = self.own_s + within_s
        self._step_max_s = max(within_s / STEPS_MIN, self._step_s)
        self.is_overdue = False

    def step(self) -> None:
        """Count the time since the last step, and raise Expired at a limit."""
        self._longest_step_s = self.longest_step_s
        self._late_s += self._overdue_s(monotonic())
        self._counted_s, self._stepped_at = self.own_s, monotonic()
        if self._remaining_s() <= 0:
            self.is_overdue = self._counted_s >= self._expected_s
            raise Expired
        if self._on_step is not None:
            self._on_step(self._counted_s)

    def check(self) -> None:
        """Take a step if one is due. A server that sends endlessly never makes the client wait."""
        if not self.wait_s:
            self.step()

    def __enter__(self) -> Self:
        task = asyncio.current_task()
        assert task is not None
        self._task, self._earlier_cancellations = task, task.cancelling()
        self._has_cancelled = False
        self._schedule()
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _trace: object) -> None:
        self._handle.cancel()
        if not self._has_cancelled:
            return
        is_own = self._task.uncancel() <= self._earlier_cancellations
        if is_own and isinstance(error, asyncio.CancelledError):
            raise Expired from None

    def _overdue_s(self, now: float) -> float:
        return max(now - self._stepped_at - self._step_s, 0.0)

    def _remaining_s(self) -> float:
        own_s = min(self._share_s, self._expected_s) - self._counted_s
        return min(own_s, self._deadline - self._stepped_at)

    def _schedule(self) -> None:
        self._handle = self._task.get_loop().call_later(self.wait_s, self._step_task)

    def _step_task(self) -> None:
        try:
            self.step()
        except Expired:
            self._has_cancelled = True
            self._task.cancel()
        else:
            self._schedule()
