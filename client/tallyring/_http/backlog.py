"""Decides when a lane's queue is too long for new calls. It has no clock: `now` is in seconds.

A queue may grow until it needs a whole timeout, so a burst that can finish in time is accepted.
While an event loop is busy starting calls, it completes far fewer than it will once they stop. So a
low rate cannot tell a burst from lasting overload, and a new queue may grow at any rate for over
half a timeout.

But a long queue must not last. Every call would be slow, and the garbage collector would spend a
busy process's time on the waiting calls. So a rejection lowers the allowed wait to SHORT_S. A later
queue may also use the time between that rejection and its own beginning. Periodic bursts that the
client can send therefore regain the room that they need, but lasting overload does not.
"""

from __future__ import annotations

from collections import deque
from math import inf

PERIOD_S = 0.5  # over which one rate is measured
PERIODS = 3
GROWING = 1.1  # a lane whose places grew by this factor in a period will soon be faster
SHORT_S = 0.5
BURST_SHARE = 0.6  # of the allowed wait, for which a new queue may grow at any rate


class Backlog:
    """The rate at which a lane completes the calls that wait.

    The rate is optimistic, because a call that is rejected by mistake is lost. It is the best of
    the latest periods, so a pause of the process or the region has no effect. Until calls have
    waited for that many periods, none is rejected.

    Args:
        patience_s: how long a new call can wait.
    """

    def __init__(self, patience_s: float) -> None:
        self._patience_s = patience_s
        self._rates = deque[float](maxlen=PERIODS)  # in calls per second
        self._began_at: float | None = None
        self._places, self._completed = 0.0, 0
        self._rejected_at, self._allowed_s = -inf, patience_s
        self._empty_at = -inf

    def rejects(self, waiting: int, now: float) -> bool:
        """Whether to reject a new call, behind so many others."""
        if not waiting:
            self._reset_if_calm(now)
            self._empty_at = now
            self._allowed_s = min(SHORT_S + now - self._rejected_at, self._patience_s)
            return False
        if len(self._rates) < PERIODS or now - self._empty_at < BURST_SHARE * self._allowed_s:
            return False
        if waiting <= self._allowed_s * max(self._rates):
            return False
        self._rejected_at, self._allowed_s = now, min(SHORT_S, self._patience_s)
        return True

    def note_response(self, calls: int, waiting: int, places: float, now: float) -> None:
        """Count the calls that a response has completed."""
        if not waiting:
            self._reset_if_calm(now)
        if self._began_at is not None:
            self._completed += calls
            if now - self._began_at < PERIOD_S:
                return
            is_growing = places >= GROWING * self._places and now - self._rejected_at >= SHORT_S
            self._rates.append(inf if is_growing else self._completed / (now - self._began_at))
        self._began_at, self._places, self._completed = now, places, 0

    def _reset_if_calm(self, now: float) -> None:
        """A lane that neither queues nor rejects calls does less than it could."""
        calm_s = now - self._rejected_at
        if calm_s < SHORT_S:
            return
        self._began_at = None
        if calm_s >= self._patience_s:
            self._rates.clear()
