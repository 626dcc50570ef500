"""Bare handler: an HTTP server that does nothing, to compare requests with."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from aiohttp import web

BARE = "a bare handler"


@asynccontextmanager
async def bare_handler() -> AsyncIterator[int]:
    """Run one in this process; yields its port."""
    runner = web.ServerRunner(web.Server(_nothing))
    await runner.setup()
    try:
        await web.TCPSite(runner, "127.0.0.1", 0).start()
        yield runner.addresses[0][1]
    finally:
        await runner.cleanup()


async def _nothing(_request: web.BaseRequest) -> web.Response:
    return web.Response(body=b"{}", content_type="application/json")
