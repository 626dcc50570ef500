"""Repeats the requests that an agent rejects while it is overloaded or rebuilds its ranks."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from http import HTTPStatus
from typing import Any

import aiohttp

PATIENCE_S = 60.0
FIRST_PAUSE_S, PAUSE_MAX_S = 0.05, 0.2


@asynccontextmanager
async def patient_request(
    session: aiohttp.ClientSession, method: str, url: str, **options: Any
) -> AsyncIterator[aiohttp.ClientResponse]:
    """Yield the first response that is not a definite 503. That changed nothing, so it is retried.

    Raises:
        TimeoutError: the agent still rejects the request after PATIENCE_S. The message says why.
    """
    deadline_s, pause_s = time.monotonic() + PATIENCE_S, FIRST_PAUSE_S
    while True:
        async with session.request(method, url, **options) as response:
            is_unavailable = response.status == HTTPStatus.SERVICE_UNAVAILABLE
            problem = await response.json() if is_unavailable else {}
            if not problem.get("definite"):
                yield response
                return
        if time.monotonic() > deadline_s:
            reason = f"{problem['detail']} ({problem['code']}, 503)"
            raise TimeoutError(f"{method} {url} was rejected for {PATIENCE_S:.0f} s: {reason}")
        await asyncio.sleep(pause_s)
        pause_s = min(2 * pause_s, PAUSE_MAX_S)
