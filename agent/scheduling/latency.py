"""Measures how long operations take while many of them are in flight."""

from __future__ import annotations

from collections.abc import Awaitable
from time import monotonic
from typing import TypeVar

Result = TypeVar("Result")

FEW_MAX = 8  # so few slow operations are large ones, as in a bulk load, and not a queue
RECENT_S = 1.0


class Latency:
    """The duration of the latest successful operation, as a sample of what callers experience."""

    def __init__(self) -> None:
        self._in_flight = 0
        self._began_s = 0.0
        self._ended_s = float("-inf")

    async def timed(self, operation: Awaitable[Result]) -> Result:
        """Await an operation, and record its duration if it succeeds."""
        began_s = monotonic()
        self._in_flight += 1
        try:
            result = await operation
        finally:
            self._in_flight -= 1
        self._began_s, self._ended_s = began_s, monotonic()
        return result

    def is_recent(self) -> bool:
        """Whether an operation has succeeded in the last second."""
        return monotonic() - self._ended_s <= RECENT_S

    def under_load_s(self) -> float:
        """That duration; 0 if few operations are in flight, or none succeeds, as in an outage."""
        if self._in_flight <= FEW_MAX or not self.is_recent():
            return 0.0
        return self._ended_s - self._began_s
