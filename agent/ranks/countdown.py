"""Time limits for Redis that do not count the time for which this process is late.

An ordinary timer expires while the event loop is busy or the process is paused, even if the reply
is already waiting in the socket. A countdown instead divides its limit into ticks, and starts each
tick only after the previous one. However late a tick is, it uses only its own share of the limit,
and the event loop polls its sockets between any two ticks.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

TICKS = 20


class Countdown:
    """A reusable time limit, which calls `on_expiry` unless it is stopped first.

    Timers are costly, so `stop` leaves the current tick running and `start` adopts it. A countdown
    can therefore expire up to one tick early.
    """

    def __init__(self, on_expiry: Callable[[], None]) -> None:
        self._on_expiry = on_expiry
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        self._tick_s = math.inf
        self._ticks_left = 0

    @property
    def left_s(self) -> float:
        """The rest of the limit, including the current tick."""
        return max(self._ticks_left, 1) * self._tick_s

    def start(self, limit_s: float) -> None:
        """Count down from `limit_s`, which may be infinite."""
        tick_s = limit_s / TICKS
        if self._timer is None or tick_s != self._tick_s:
            self.close()
            self._tick_s = tick_s
            if tick_s != math.inf:
                self._timer = self._loop.call_later(tick_s, self._tick)
        self._ticks_left = TICKS

    def stop(self) -> None:
        """Do not expire until the next `start`."""
        self._ticks_left = 0

    def close(self) -> None:
        """Cancel the timer, so that the event loop no longer refers to this countdown."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _tick(self) -> None:
        self._timer = None
        if self._ticks_left > 1:
            self._ticks_left -= 1
            self._timer = self._loop.call_later(self._tick_s, self._tick)
        elif self._ticks_left == 1:
            self._ticks_left = 0
            self._on_expiry()


@asynccontextmanager
async def time_limit(limit_s: float | None) -> AsyncIterator[Countdown]:
    """Like `asyncio.timeout`, but with a countdown instead of a deadline."""
    async with asyncio.timeout(None) as timeout:
        countdown = Countdown(lambda: timeout.reschedule(asyncio.get_running_loop().time()))
        countdown.start(math.inf if limit_s is None else limit_s)
        try:
            yield countdown
        finally:
            countdown.close()
