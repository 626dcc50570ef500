"""Discovery by Sentinel that keeps working while every Sentinel is down."""

from __future__ import annotations

import asyncio
from typing import Any

from redis.asyncio import Sentinel
from redis.exceptions import RedisError


class RememberingSentinel(Sentinel):
    """Falls back to the last reported primary if no Sentinel names one within `limit_s`."""

    limit_s: float | None = None
    primary: tuple[str, int] | None = None

    async def discover_master(self, service_name: str) -> Any:
        """The primary's address, for a new connection."""
        try:
            async with asyncio.timeout(self.limit_s if self.primary else None):
                self.primary = await super().discover_master(service_name)
        except (RedisError, OSError):
            if self.primary is None:
                raise
        return self.primary
