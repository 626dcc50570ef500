"""Runs the processes of a reader, which share one port."""

from __future__ import annotations

import asyncio
import socket
from contextlib import AsyncExitStack, suppress
from functools import partial
from pathlib import Path

import structlog

from agent import event_loop
from agent.api.frontend import Frontend
from agent.config import EMBEDDED, Config, load, parse_listen
from agent.errors import ConfigError
from agent.gossip.ring_secret import read_secrets
from agent.node import (
    LISTEN_BACKLOG,
    cancel_on_signals,
    prepare,
    start_server,
    start_tracing,
    tune_interpreter,
)
from agent.processes import Child, Processes
from agent.ranks.url_options import check_url
from agent.reader.services import reader_services
from agent.reader.shared_metrics import SharedMetrics
from agent.reader.site import ReaderSite
from agent.service.tokens import TokenStore
from agent.tls import tls_of

log = structlog.get_logger("tallyring.reader")


def run(path: Path, listen: str, processes: int) -> int:
    """Run a reader until SIGTERM or SIGINT; returns the exit code.

    Raises:
        ConfigError: it cannot run with this configuration or address.
    """
    config = load(path)
    _check(config)
    listeners, shared = _listeners(listen, processes), SharedMetrics(processes)
    prepare(config, path)
    works = [partial(_work, config, each, shared, at) for at, each in enumerate(listeners)]
    if processes == 1:
        works[0]()
        return 0
    children = Processes()
    for number, work in enumerate(works):
        children.start(Child(f"reader {number}", work))
    return children.watch()


def _check(config: Config) -> None:
    """Fail now, instead of restarting every process forever."""
    if config.redis.url == EMBEDDED:
        raise ConfigError(
            "redis.url",
            "a reader needs an external Redis, because the embedded one ends with its agent",
            hint="run Redis or Valkey, and set redis.url to it for the agents and the readers",
        )
    check_url(config.redis.url)
    tls_of(config.tls)
    read_secrets(config.ring.secret_file)
    TokenStore(config.auth.tokens_file)


def _listeners(listen: str, count: int) -> list[socket.socket]:
    """Sockets among which the kernel spreads one port's connections."""
    address = parse_listen("--listen", listen)
    family = socket.AF_INET6 if ":" in address[0] else socket.AF_INET
    create = partial(socket.create_server, family=family, backlog=LISTEN_BACKLOG)
    try:
        first = create(address)  # fails if another reader has the port
        if count == 1:
            return [first]
        with first:
            address = address[0], first.getsockname()[1]
        return [create(address, reuse_port=True) for _ in range(count)]
    except OSError as error:
        raise ConfigError("--listen", f"{listen}: {error.strerror}") from error


def _work(config: Config, listener: socket.socket, shared: SharedMetrics, process: int) -> None:
    tune_interpreter()
    with suppress(asyncio.CancelledError):  # a signal is how a reader is meant to end
        event_loop.run(_serve(config, listener, shared, process))
    log.info("reader_stopped", process=process)


async def _serve(
    config: Config, listener: socket.socket, shared: SharedMetrics, process: int
) -> None:
    cancel_on_signals()
    async with AsyncExitStack() as stack:
        tracing = start_tracing(f"{config.agent.region}-reader")
        if tracing is not None:
            stack.push_async_callback(asyncio.to_thread, tracing.close)
        services, port = reader_services(stack, config), listener.getsockname()[1]
        frontend = Frontend(services)
        site = ReaderSite(services, frontend, shared, process)
        server, _ = await start_server(stack, config, [listener], tracing)
        server.serve(frontend, site.site)
        log.info("reader_started", region=config.agent.region, port=port, process=process)
        async with asyncio.TaskGroup() as tasks:
            for loop in (
                services.follower.loop.run,
                services.poller.loop.run,
                services.overload.run,
                services.shards.silent.run,
                services.ranks.run,
                frontend.live.run,
                site.report,
            ):
                tasks.create_task(loop())
