"""Keeps the process of an agent that has left the ring alive until it is stopped.

Kubernetes restarts a container that exits, and with `agent.rejoin` that start would undo the
departure. The process holds no files, and only passes the liveness probe.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress

import structlog
from aiohttp import web

from agent.api.http.bodies import answer_to
from agent.api.http.problem import problem_response
from agent.api.http.response import AnyResponse
from agent.api.probes import HealthAnswer, ReadyAnswer
from agent.config import Config
from agent.errors import Unavailable
from agent.host.stopping import cancelled_by_signals
from agent.node import listening_sockets, start_server
from agent.shards import config_of

logger = structlog.get_logger()

HINT = "stop this agent; it rejoins the ring at its next start"


async def wait_until_stopped(config: Config) -> None:
    """Listen on the ports of the machine's first shard until SIGTERM or SIGINT."""
    first_shard = config.served[0]
    config = config_of(config, first_shard)
    with suppress(asyncio.CancelledError):
        async with cancelled_by_signals() as stack:
            listeners = listening_sockets(stack, config, first_shard)
            server, _ = await start_server(stack, config, listeners, None)
            server.request_handler = _respond  # type: ignore[assignment]  # see Response
            logger.info("waiting_to_be_stopped", agent=config.name, hint=HINT)
            await asyncio.Event().wait()


async def _respond(request: web.BaseRequest) -> AnyResponse:
    if request.path == "/healthz":
        return answer_to(request, HealthAnswer("ok"))
    if request.path == "/readyz":
        return answer_to(request, ReadyAnswer(False, ["writes: left"]), 503)
    return problem_response(Unavailable("busy", "this agent has left the ring", hint=HINT))
