"""The aiohttp connector, which tells a request when it has a connection."""

from __future__ import annotations

import select
import ssl
import sys
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any
from weakref import WeakSet

import aiohttp
from aiohttp.connector import Connection

from tallyring._host import process
from tallyring._http.tls import recognizable

on_connection: ContextVar[Callable[[], None]] = ContextVar("on_connection")
"""Called when the current task's request has a connection. It may raise to prevent sending."""


class Connector(aiohttp.TCPConnector):
    """Reports each connection, and does not warn if the application never closes its client.

    Args:
        tls: verifies every server. None only if no region has TLS.
    """

    def __init__(self, tls: ssl.SSLContext | None, **options: Any) -> None:
        self._used = WeakSet[object]()  # the protocols of connections that have had a request
        self._tls = None if tls is None else recognizable(tls)
        super().__init__(ssl=self._tls or True, **options)

    async def connect(self, req: aiohttp.ClientRequest, *args: Any, **kwargs: Any) -> Connection:
        """Get a connection that the server has not closed, and report it."""
        connection = await super().connect(req, *args, **kwargs)
        while connection.protocol in self._used and _was_closed(connection):
            connection.close()
            connection = await super().connect(req, *args, **kwargs)
        self._used.add(connection.protocol)
        try:
            if req.is_ssl():
                self._require_verified(connection)
            on_connection.get()()
        except BaseException:
            connection.release()
            raise
        return connection

    def _require_verified(self, connection: Connection) -> None:
        """aiohttp silently skips verification when it does not recognize a context."""
        transport = connection.transport
        if transport is None:
            raise aiohttp.ClientConnectionError("the connection was closed after its handshake")
        if transport.get_extra_info("sslcontext") is not self._tls:
            connection.close()
            raise aiohttp.ClientConnectionError("the server's certificate was not verified")

    @property
    def closed(self) -> bool:
        """Also true while the interpreter exits."""
        return super().closed or sys.is_finalizing()

    def __del__(self, *_: Any) -> None:
        """The end of the event loop closes the connections, or else the end of the process."""


def _was_closed(connection: Connection) -> bool:
    """Whether an idle connection has input, which can only be the server's end of it.

    A blocked event loop has not read that yet. A request would fail, with an unknown outcome.
    """
    transport = connection.transport
    socket = None if transport is None else transport.get_extra_info("socket")
    if socket is None or socket.fileno() < 0:
        return True
    if not hasattr(select, "poll"):  # Windows, where `select` accepts any descriptor
        return bool(process.unpatched("select", "select")([socket], [], [], 0)[0])
    poller = process.unpatched("select", "poll")()
    poller.register(socket, select.POLLIN)
    return bool(poller.poll(0))
