"""One aiohttp session per event loop, since no other loop or process can use its connections.

Some proxies need a connector of their own, and therefore another session.
"""

from __future__ import annotations

import asyncio
import inspect
import ssl
import weakref
from collections.abc import AsyncGenerator
from functools import partial
from typing import Any, NamedTuple

import aiohttp
from yarl import URL

from tallyring._host.process import at_loop_end
from tallyring._http.connector import Connector
from tallyring._http.endpoints import server_name
from tallyring._http.tls import behind_proxy
from tallyring.errors import TallyringError

IDLE_S = 5.0  # for how long an unused connection is kept; proxies close them soon after
HEADER_BYTES_MAX = 100 * 1024  # gateways add long headers, and aiohttp allows only 8 KiB

_HEADER_LIMITS: dict[str, Any] = dict.fromkeys(
    ("max_line_size", "max_field_size"), HEADER_BYTES_MAX
)
if "max_headers" in inspect.signature(aiohttp.ClientSession).parameters:  # only in newer releases
    _HEADER_LIMITS["max_headers"] = 10_000


class _Key(NamedTuple):
    loop: asyncio.AbstractEventLoop
    proxy: URL | None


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
        self._open: dict[_Key, LoopSession] = {}
        self._is_closed = False

    def current(self, proxy: URL | None) -> LoopSession:
        """The running loop's session. `proxy` is an Endpoint's `connector_proxy`."""
        if self._is_closed:
            raise TallyringError("this client is closed")
        key = _Key(asyncio.get_running_loop(), proxy)
        return self._open.get(key) or self._create(key)

    async def close(self) -> None:
        """Close the running loop's sessions, and reject further requests from any loop."""
        self._is_closed = True
        for key, session in self._open.copy().items():
            if key.loop is asyncio.get_running_loop():
                await session.closer.aclose()

    def _create(self, key: _Key) -> LoopSession:
        for closed in [each for each in [*self._open] if each.loop.is_closed()]:
            if abandoned := self._open.pop(closed, None):
                abandoned.finalizer()
        connector = _connector(
            key.proxy,
            self._tls,
            limit=0,  # the lanes bound the attempts; a limit here would also count open streams
            keepalive_timeout=IDLE_S,
            resolver=aiohttp.ThreadedResolver(),  # a fork can wait for its threads
            use_dns_cache=False,
        )
        # A load balancer may keep a client on one agent with a cookie, also at an IP address.
        cookies = aiohttp.CookieJar(unsafe=True, quote_cookie=False)
        session = aiohttp.ClientSession(connector=connector, cookie_jar=cookies, **_HEADER_LIMITS)
        # A session that is detached from its connector does not log that it was left open.
        finalizer = weakref.finalize(self, session.detach)
        finalizer.atexit = False  # the outbox is flushed at exit
        closer = at_loop_end(partial(self._close_session, key, connector))
        own = self._open[key] = LoopSession(session, weakref.WeakSet(), closer, finalizer)
        return own

    async def _close_session(self, key: _Key, connector: Connector) -> None:
        if own := self._open.pop(key, None):
            for response in own.responses:
                response.close()
            own.finalizer.detach()  # requests in flight still need the connector
        await connector.close()


def _connector(proxy: URL | None, tls: ssl.SSLContext | None, **options: Any) -> Connector:
    if proxy is None:
        return Connector(tls, **options)
    if proxy.scheme == "https":
        return Connector(behind_proxy(tls, server_name(proxy)), **options)
    from tallyring._http.socks import SocksConnector  # noqa: PLC0415 -- few programs need its libraries

    return SocksConnector(proxy, tls=tls, **options)
