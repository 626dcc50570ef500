"""Detects that this process did not run for a while, as during a virtual machine's migration."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from typing import NoReturn

HEARTBEAT_S = 0.5
PAUSE_S = 4.0  # the default lease; after a longer pause, readers may have reported stale ranks


class Pauses:
    """Calls `on_resume` after each pause, while `run` is running."""

    def __init__(self, on_resume: Callable[[], None]) -> None:
        self._on_resume = on_resume
        self._clocks_s: tuple[float, float] | None = None

    def check(self) -> None:
        """Report a pause now, because other work can run before the heartbeat that follows it."""
        if (before := self._clocks_s) is not None:
            # The monotonic clock stops while a machine is suspended.
            now = self._clocks_s = time.monotonic(), time.time()
            if now[0] - before[0] > PAUSE_S or now[1] - before[1] > PAUSE_S:
                self._on_resume()

    async def run(self) -> NoReturn:
        """Run the heartbeat until cancelled."""
        self._clocks_s = time.monotonic(), time.time()
        while True:
            await asyncio.sleep(HEARTBEAT_S)
            self.check()
