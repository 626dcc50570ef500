"""Estimates how long a lane needs for its waiting calls. It has no clock: `now` is in seconds."""

from __future__ import annotations

from collections import deque
from math import inf

PERIOD_S = 0.5  # over which one rate is measured
PERIODS = 3
GROWING = 1.1  # a lane whose places grew by this factor in a period will soon be faster


class Backlog:
    """The estimate is optimistic, because a call that is rejected by mistake is lost.

    It uses the best of the latest periods, so a pause of the process or the region has no effect.
    Until calls have waited for that many periods, it is zero.

    calls: how many are waiting. A batch counts as its calls.
    """

    def __init__(self) -> None:
        self.calls = 0
        self._rates = deque[float](maxlen=PERIODS)  # in calls per second
        self._began_at: float | None = None
        self._places = self._in_flight = 0.0
        self._completed = 0

    @property
    def wait_s(self) -> float:
        """How long the calls that are waiting or in flight will take."""
        rates = [*self._rates]  # another thread may reset them
        return (self.calls + self._in_flight) / max(rates) if len(rates) == PERIODS else 0.0

    def note_response(self, calls: int, places: float, now: float) -> None:
        """Count the calls of a response that arrived while others waited."""
        self._in_flight = places * calls
        if self._began_at is not None:
            self._completed += calls
            if now - self._began_at < PERIOD_S:
                return
            is_growing = places >= GROWING * self._places
            self._rates.append(inf if is_growing else self._completed / (now - self._began_at))
        self._began_at, self._places, self._completed = now, places, 0

    def reset(self) -> None:
        """Forget the rates when no call waits: the lane then does less than it could."""
        self._rates.clear()
        self._began_at = None
