"""Runs the processes of a reader, which share one port."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path

import structlog

from agent.api.frontend import Frontend
from agent.config import EMBEDDED, Config, load, parse_listen
from agent.config_check import check_references
from agent.errors import ConfigError
from agent.host import event_loop, systemd
from agent.host.processes import Child, Processes, Role
from agent.host.stopping import cancelled_by_signals, run_loops
from agent.node import (
    LISTEN_BACKLOG,
    prepare,
    start_server,
    start_tracing,
    tune_interpreter,
)
from agent.plaintext import check_listener
from agent.reader.services import reader_services
from agent.reader.site import ReaderSite
from agent.region.reader_reports import ReaderReports

log = structlog.get_logger("tallyring.reader")


def run(path: Path, listen: str, processes: int) -> int:
    """Run a reader until SIGTERM or SIGINT; returns the exit code.

    Raises:
        ConfigError: it cannot run with this configuration or address.
    """
    config = load(path)
    if config.redis.url == EMBEDDED:
        raise ConfigError(
            "redis.url",
            "a reader needs an external Redis, unless the agent runs it",
            hint="set agent.readers and restart the agent, or set redis.url to a running server",
        )
    check_references(config)
    check_listener(config, "--listen", listen)
    group = ReaderGroup("--listen", listen, processes, Role.MAIN)
    prepare(config, path)
    if processes == 1:
        group.work(config, 0, systemd.report_started)
        return 0
    children = Processes()
    group.start(config, children)
    return children.watch()


class ReaderGroup:
    """Reader processes among which the kernel spreads one port's connections.

    Each opens its own socket, so that no connection waits for a process that has exited.

    Args:
        setting: the name of `listen` in errors.

    Raises:
        ConfigError: they could not listen, and would be restarted forever.
    """

    def __init__(self, setting: str, listen: str, count: int, role: Role) -> None:
        self._setting, self._listen, self._role = setting, listen, role
        self._host, port = parse_listen(setting, listen)
        with self._listener(port, is_shared=False) as listener:
            self.reports = ReaderReports(listener.getsockname()[1], count)

    @classmethod
    def of_agent(cls, config: Config) -> ReaderGroup:
        """The processes of `agent.readers`."""
        listen, count = config.readers_listen, config.agent.readers
        return cls("agent.readers_listen", listen, count, Role.FRONT)

    def start(self, config: Config, processes: Processes) -> None:
        """Fork the processes; ConfigError if other readers have taken the port meanwhile."""
        self._listener(self.reports.port, is_shared=False).close()
        for number in range(self.reports.processes):
            work = partial(self.work, config, number, processes.report_started)
            processes.start(Child(f"reader {number}", work, self._role))

    def work(self, config: Config, process: int, report_started: Callable[[], None]) -> None:
        """Run one of the processes until SIGTERM or SIGINT."""
        listener = self._listener(self.reports.port, is_shared=self.reports.processes > 1)
        structlog.contextvars.bind_contextvars(reader=process)
        tune_interpreter()
        with suppress(asyncio.CancelledError):  # a signal is how a reader is meant to end
            event_loop.run(self._serve(config, listener, process, report_started))
        log.info("reader_stopped", process=process)

    def _listener(self, port: int, *, is_shared: bool) -> socket.socket:
        family = socket.AF_INET6 if ":" in self._host else socket.AF_INET
        try:
            return socket.create_server(
                (self._host, port), family=family, backlog=LISTEN_BACKLOG, reuse_port=is_shared
            )
        except OSError as error:
            raise ConfigError(self._setting, f"{self._listen}: {error.strerror}") from error

    async def _serve(
        self,
        config: Config,
        listener: socket.socket,
        process: int,
        report_started: Callable[[], None],
    ) -> None:
        async with cancelled_by_signals() as stack:
            tracing = start_tracing(f"{config.agent.region}-reader")
            if tracing is not None:
                stack.push_async_callback(asyncio.to_thread, tracing.close)
            services, port = reader_services(stack, config), self.reports.port
            frontend = Frontend(services)
            is_supervised = self._role is Role.FRONT
            # With ring.machines, a forwarded request may reach another machine's agent.
            is_local = is_supervised and not config.ring.machines
            site = ReaderSite(
                services,
                frontend,
                self.reports,
                process,
                forwards_metrics=is_local,
                is_supervised=is_supervised,
            )
            server, _ = await start_server(stack, config, [listener], tracing)
            server.serve(frontend, site.site)
            log.info("reader_started", region=config.agent.region, port=port, process=process)
            report_started()
            loops = (
                services.follower.loop.run,
                services.poller.loop.run,
                services.overload.run,
                services.watch_saturation,
                services.shards.silent.run,
                services.watch_reads,
                frontend.live.run,
                site.report,
            )
            await run_loops(loops)
