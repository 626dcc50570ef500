"""One aiohttp session per event loop, since no other loop or process can use its connections."""

from __future__ import annotations

import asyncio
import ssl
import sys
import weakref
from collections.abc import AsyncGenerator, Callable
from contextvars import ContextVar
from functools import partial
from typing import Any, NamedTuple

import aiohttp
from aiohttp.connector import Connection

from tallyring.errors import TallyringError
from tallyring.process import at_loop_end

IDLE_S = 5.0  # for how long an unused connection is kept; proxies close them soon after

on_connection: ContextVar[Callable[[], None]] = ContextVar("on_connection")
"""Called when the current task's request has a connection. It may raise to prevent sending."""


class _Connector(aiohttp.TCPConnector):
    """Reports each connection, and does not warn if the application never closes its client."""

    async def connect(self, *args: Any, **kwargs: Any) -> Connection:
        connection = await super().connect(*args, **kwargs)
        try:
            on_connection.get()()
        except BaseException:
            connection.release()
            raise
        return connection

    @property
    def closed(self) -> bool:
        return super().closed or sys.is_finalizing()

    def __del__(self, *_: Any) -> None:
        """The end of the event loop closes the connections, or else the end of the process."""


class LoopSession(NamedTuple):
    """responses: those being read. aiohttp would leave their readers waiting when it closes."""

    http: aiohttp.ClientSession
    responses: weakref.WeakSet[aiohttp.ClientResponse]
    closer: AsyncGenerator[None]
    finalizer: weakref.finalize[[], Sessions]


class Sessions:
    """Creates each loop's session on first use, and closes it when that loop ends."""

    def __init__(self, tls: ssl.SSLContext | None) -> None:
        self._tls = tls
        self._by_loop: dict[asyncio.AbstractEventLoop, LoopSession] = {}
        self._is_closed = False

    def current(self) -> LoopSession:
        """The running loop's session."""
        if self._is_closed:
            raise TallyringError("this client is closed")
        loop = asyncio.get_running_loop()
        return self._by_loop.get(loop) or self._create(loop)

    async def close(self) -> None:
        """Close the running loop's session, and reject further requests from any loop."""
        self._is_closed = True
        if own := self._by_loop.get(asyncio.get_running_loop()):
            await own.closer.aclose()

    def _create(self, loop: asyncio.AbstractEventLoop) -> LoopSession:
        for closed in [each for each in [*self._by_loop] if each.is_closed()]:
            if abandoned := self._by_loop.pop(closed, None):
                abandoned.finalizer()
        connector = _Connector(
            ssl=self._tls or True,
            limit=0,  # the lanes bound the attempts; a limit here would also count open streams
            keepalive_timeout=IDLE_S,
            resolver=aiohttp.ThreadedResolver(),  # a fork can wait for its threads
            use_dns_cache=False,
        )
        session = aiohttp.ClientSession(connector=connector, cookie_jar=aiohttp.DummyCookieJar())
        # A session that is detached from its connector does not log that it was left open.
        finalizer = weakref.finalize(self, session.detach)
        finalizer.atexit = False  # the outbox is flushed at exit
        closer = at_loop_end(partial(self._close_session, loop, connector))
        own = self._by_loop[loop] = LoopSession(session, weakref.WeakSet(), closer, finalizer)
        return own

    async def _close_session(self, loop: asyncio.AbstractEventLoop, connector: _Connector) -> None:
        if own := self._by_loop.pop(loop, None):
            for response in own.responses:
                response.close()
            own.finalizer.detach()  # requests in flight still need the connector
        await connector.close()
