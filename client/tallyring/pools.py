"""HTTP connections per event loop, since no other loop or process can use them.

The HTTP library checks every connection of a pool twice per request. In one pool, the requests that
wait for a stalled region would slow all others down, and so make more of them wait.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from functools import partial

import httpx2

from tallyring.errors import TallyringError
from tallyring.process import at_loop_end

REQUESTS_MAX = 16  # concurrent, in one pool
KEPT_POOLS = 6  # per region; further ones are closed once they are idle


@dataclass(slots=True, eq=False)
class _Pool:
    url: str
    client: httpx2.AsyncClient
    requests: int = 0


class Pools:
    """Creates each loop's pools as they are needed, and closes them when that loop ends."""

    def __init__(self, new_pool: Callable[[], httpx2.AsyncClient]) -> None:
        self._new_pool = new_pool
        self._pools = dict[asyncio.AbstractEventLoop, tuple[list[_Pool], AsyncGenerator[None]]]()
        self._is_closed = False

    @asynccontextmanager
    async def borrow(self, url: str) -> AsyncIterator[httpx2.AsyncClient]:
        """A pool of the running loop, for one request or stream to a region."""
        pools = self._current()
        own = [each for each in pools if each.url == url]
        pool = next((each for each in own if each.requests < REQUESTS_MAX), None)
        if pool is None:
            pool = _Pool(url, self._new_pool())
            pools.append(pool)
        pool.requests += 1
        try:
            yield pool.client
        finally:
            pool.requests -= 1
            own = [each for each in pools if each.url == url]
            if not pool.requests and pool in own[KEPT_POOLS:]:
                pools.remove(pool)
                await asyncio.shield(pool.client.aclose())  # the request's timeout may end

    async def close(self) -> None:
        """Close the running loop's pools, and reject further requests from any loop."""
        self._is_closed = True
        if own := self._pools.get(asyncio.get_running_loop()):
            await own[1].aclose()

    def _current(self) -> list[_Pool]:
        if self._is_closed:
            raise TallyringError("this client is closed")
        loop = asyncio.get_running_loop()
        if loop not in self._pools:
            for closed in [each for each in [*self._pools] if each.is_closed()]:
                self._pools.pop(closed, None)
            self._pools[loop] = [], at_loop_end(partial(self._close_pools, loop))
        return self._pools[loop][0]

    async def _close_pools(self, loop: asyncio.AbstractEventLoop) -> None:
        if own := self._pools.pop(loop, None):
            async with AsyncExitStack() as stack:
                for pool in own[0]:
                    stack.push_async_callback(pool.client.aclose)
