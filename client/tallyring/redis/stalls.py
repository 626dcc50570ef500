"""Detects that the event loop was blocked, or the process paused, during an operation."""

from __future__ import annotations

import asyncio
from typing import Self

BEATS = 4  # per `stall_s`


class StallWatch:
    """A heartbeat for the duration of a `with` block. A gap of over `stall_s` is a stall."""

    def __init__(self, stall_s: float) -> None:
        self._loop = asyncio.get_running_loop()
        self._stall_s = stall_s
        self._has_stalled = False

    def __enter__(self) -> Self:
        self._schedule()
        return self

    def __exit__(self, *_: object) -> None:
        self._timer.cancel()

    def has_stalled(self) -> bool:
        """Whether there was a stall, including one that has only just ended."""
        return self._has_stalled or self._loop.time() - self._beat_s > self._stall_s

    def _schedule(self) -> None:
        self._beat_s = self._loop.time()
        self._timer = self._loop.call_later(self._stall_s / BEATS, self._beat)

    def _beat(self) -> None:
        self._has_stalled = self.has_stalled()
        self._schedule()
