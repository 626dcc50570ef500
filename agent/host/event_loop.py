"""The event loop of agents and commands: uvloop, with guards for failed TLS handshakes."""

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

    def default_exception_handler(self, context: dict[str, Any]) -> None:
        """Log an unhandled error, except that of a connection attempt that was abandoned.

        If an attempt is cancelled just as its handshake fails, uvloop 0.23 leaves the failure in a
        future that nobody awaits. If the handshake succeeds, it writes to the closed transport.
        """
        error = context.get("exception")
        has_failed = type(context.get("future")) is asyncio.Future and isinstance(error, OSError)
        is_closed = "transport" in context and str(error).endswith("the handler is closed")
        if not (has_failed or is_closed):
            super().default_exception_handler(context)


def run(main: Coroutine[Any, Any, Result]) -> Result:
    """Run a coroutine on a new event loop, as `asyncio.run` does."""
    with asyncio.Runner(loop_factory=_Loop) as runner:
        return runner.run(main)
