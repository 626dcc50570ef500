"""Measures the offset between the Redis server's clock and the agent's.

An offset does no harm in Redis. But it shows that one of the two clocks is wrong, and an agent
without peers has no other clock to compare with.
"""

from __future__ import annotations

from collections.abc import Callable

import structlog

from agent.limits import CLOCK_OFF_MS
from agent.ranks.client import RankClient

logger = structlog.get_logger()


class ServerClock:
    """Measures by how much (`offset_ms`) the clock of Redis is ahead of this agent's."""

    def __init__(self, client: RankClient, now_ms: Callable[[], int]) -> None:
        self._client = client
        self._now_ms = now_ms
        self.offset_ms: int | None = None

    @property
    def off_ms(self) -> int:
        """The offset if its magnitude exceeds CLOCK_OFF_MS, otherwise 0."""
        offset_ms = self.offset_ms or 0
        return offset_ms if abs(offset_ms) > CLOCK_OFF_MS else 0

    async def measure_offset(self) -> None:
        """Measure the offset; log a warning when it becomes large."""
        began_ms = self._now_ms()
        response = await self._client.optional("TIME")
        if response is None:
            self.offset_ms = None
            return
        seconds, microseconds = response
        server_ms = int(seconds) * 1_000 + int(microseconds) // 1_000
        was_off = self.off_ms
        self.offset_ms = server_ms - (began_ms + self._now_ms()) // 2
        if self.off_ms and not was_off:
            logger.warning("redis_clock_differs", redis_minus_agent_ms=self.offset_ms)
