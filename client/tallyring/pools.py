"""HTTP connections per event loop, since no other loop or process can use them."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable
from functools import partial

import httpx2

from tallyring.errors import TallyringError
from tallyring.process import at_loop_end


class Pools:
    """Creates each loop's pool on first use, and closes it when that loop ends."""

    def __init__(self, new_pool: Callable[[], httpx2.AsyncClient]) -> None:
        self._new_pool = new_pool
        self._pools = dict[
            asyncio.AbstractEventLoop, tuple[httpx2.AsyncClient, AsyncGenerator[None]]
        ]()
        self._is_closed = False

    def current(self) -> httpx2.AsyncClient:
        """The running loop's pool."""
        if self._is_closed:
            raise TallyringError("this client is closed")
        loop = asyncio.get_running_loop()
        if loop not in self._pools:
            for closed in [each for each in [*self._pools] if each.is_closed()]:
                self._pools.pop(closed, None)
            self._pools[loop] = self._new_pool(), at_loop_end(partial(self._close_pool, loop))
        return self._pools[loop][0]

    async def close(self) -> None:
        """Close the running loop's pool, and reject further requests from any loop."""
        self._is_closed = True
        if pool := self._pools.get(asyncio.get_running_loop()):
            await pool[1].aclose()

    async def _close_pool(self, loop: asyncio.AbstractEventLoop) -> None:
        if pool := self._pools.pop(loop, None):
            await pool[0].aclose()
