"""The aiohttp connector, which tells a request when it has a connection."""

from __future__ import annotations

import sys
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any

import aiohttp
from aiohttp.connector import Connection

on_connection: ContextVar[Callable[[], None]] = ContextVar("on_connection")
"""Called when the current task's request has a connection. It may raise to prevent sending."""


class Connector(aiohttp.TCPConnector):
    """Reports each connection, and does not warn if the application never closes its client."""

    async def connect(self, *args: Any, **kwargs: Any) -> Connection:
        """Get a connection, and report it."""
        connection = await super().connect(*args, **kwargs)
        try:
            on_connection.get()()
        except BaseException:
            connection.release()
            raise
        return connection

    @property
    def closed(self) -> bool:
        """Also true while the interpreter exits."""
        return super().closed or sys.is_finalizing()

    def __del__(self, *_: Any) -> None:
        """The end of the event loop closes the connections, or else the end of the process."""
