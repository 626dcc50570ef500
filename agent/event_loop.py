"""The event loop of agents and commands: uvloop, with a guard against closing a socket twice."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Coroutine
from typing import Any, TypeVar

import uvloop

Result = TypeVar("Result")


class _Loop(uvloop.Loop):
    async def create_connection(
        self, *arguments: Any, sock: socket.socket | None = None, **options: Any
    ) -> Any:
        """Connect, leaving the transport as the only owner of the socket's descriptor.

        If a connection is reset before its TLS handshake, uvloop 0.23 closes the descriptor without
        detaching `sock`. Collecting `sock` would then close whichever file has reused the number,
        which may be the journal or the database.
        """
        try:
            return await super().create_connection(*arguments, sock=sock, **options)
        finally:
            if sock is not None:
                sock.detach()


def run(main: Coroutine[Any, Any, Result]) -> Result:
    """Run a coroutine on a new event loop, as `asyncio.run` does."""
    with asyncio.Runner(loop_factory=_Loop) as runner:
        return runner.run(main)
