"""Detects rank reads that keep failing, and their recovery.

A failed read is repeated in the background until it succeeds. Other reads prove nothing, because
a fault can affect a single window or command, and an agent that is not ready receives none.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import NoReturn

import structlog
from redis.exceptions import RedisError

from agent.errors import Refused, Unavailable
from agent.ranks.client import explain

RETRY_S = 0.5
FAILURES_MIN = 6  # consecutive retries; a shorter interruption is not reported

logger = structlog.get_logger()


class ReadHealth:
    """The state of this process's rank reads.

    Args:
        is_projected: whether Redis should be readable. If not, the projector reports why.

    error: the cause of a persistent failure and its remedy, or None.
    """

    def __init__(self, is_projected: Callable[[], bool]) -> None:
        self._is_projected = is_projected
        self._failed: asyncio.Queue[Callable[[], Awaitable[object]]] = asyncio.Queue(1)
        self.error: str | None = None

    def failed(self, read: Callable[[], Awaitable[object]]) -> None:
        """Note a read that has failed, which `run` may repeat."""
        if self._failed.empty():
            self._failed.put_nowait(read)

    async def run(self) -> NoReturn:
        """Repeat failed reads, one at a time, until cancelled."""
        while True:
            read, failures = await self._failed.get(), 0
            while (error := await _error_of(read)) is not None:
                failures = failures + 1 if self._is_projected() else 0
                if failures >= FAILURES_MIN:
                    if self.error is None:
                        logger.warning("rank_reads_failing", error=error)
                    self.error = error
                await asyncio.sleep(RETRY_S)
            if self.error is not None:
                logger.info("rank_reads_recovered")
                self.error = None


async def _error_of(read: Callable[[], Awaitable[object]]) -> str | None:
    try:
        await read()
    except (RedisError, OSError) as error:
        return explain(error)
    except Unavailable as error:
        return (
            f"{error.detail} (unless a rebuild is in progress, check that every shard is running"
            " and has the same redis.url)"
        )
    except Refused:
        pass  # the window no longer exists
    except Exception:  # a client's read would fail with 500; it must not stop the agent
        logger.exception("rank_read_retry_failed")
    return None
