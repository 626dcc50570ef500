"""Runs the agents of this machine: one process for each shard, started again when it dies.

An embedded Valkey serves all of them, and has a process of its own as well. This process holds no
data and has no port. When it ends, however it does, the others end with it.
"""

from __future__ import annotations

import asyncio
import os
import signal
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from threading import Thread
from types import FrameType

import structlog

from agent.config import EMBEDDED, Config, load
from agent.errors import ConfigError, StoreError
from agent.gossip.ring_secret import read_secrets
from agent.node import prepare, run_agent
from agent.ranks.embedded import EmbeddedValkey
from agent.shards import config_of
from agent.store.lock import locked
from agent.store.split import check_shards
from agent.tls import tls_of

logger = structlog.get_logger("tallyring.supervisor")

ENDS = (signal.SIGTERM, signal.SIGINT)
PAUSE_MIN_S, PAUSE_MAX_S = 0.1, 5.0  # before a process that died begins again
SETTLED_S = 30.0  # a process that lived so long begins again at once
CANNOT_START = 2
STOPPED = 3  # by a signal to it alone: another one begins
RANKS = "valkey"  # the process of the embedded server, which serves the others


def run(path: Path) -> int:
    """Run the agents of a configuration file until SIGTERM or SIGINT; returns the exit code.

    Raises:
        ConfigError, StoreError: why the only agent can't run.
    """
    config = load(path)
    prepare(config, path)
    check_shards(config)
    tls_of(config.tls)  # exit now if the files are unusable
    if len(config.served) == 1:
        run_agent(config_of(config, config.served[0]), config.served)
        return 0
    read_secrets(config.ring.secret_file)  # exit now instead of restarting every shard forever
    with locked(config.agent.data_dir) as lock:
        return _run_shards(config, lock)


@dataclass(slots=True)
class _Child:
    """A process to keep running: what it is, and when it began last."""

    name: str
    run: Callable[[], object]
    began_s: float = 0.0
    pause_s: float = 0.0


def _run_shards(config: Config, lock: int) -> int:
    children: list[_Child] = []
    processes = _Processes(lock)
    if config.redis.url == EMBEDDED:
        reads, writes = os.pipe()
        server = _Child(RANKS, partial(_serve_ranks, config, writes))
        processes.start(server)
        os.close(writes)
        with os.fdopen(reads) as told:
            url = told.read()
        if not url:
            return CANNOT_START
        port = int(url.rpartition(":")[2].partition("/")[0])
        config = replace(config, redis=replace(config.redis, port=port))
        server.run = partial(_serve_ranks, config, None)
        config = replace(config, redis=replace(config.redis, url=url))
    for shard in config.served:
        agent = partial(run_agent, config_of(config, shard), config.served)
        children.append(_Child(f"shard {shard}", agent))
    for child in children:
        processes.start(child)
    return processes.watch()


def _serve_ranks(config: Config, told: int | None) -> None:
    """Run the embedded server, and write its URL to a pipe once it answers."""

    async def serve() -> None:
        guarded = config.auth.tokens_file is not None
        server = EmbeddedValkey(config.agent.data_dir, config.redis.port, guarded=guarded)
        ended = asyncio.Event()
        for number in ENDS:
            asyncio.get_running_loop().add_signal_handler(number, ended.set)
        await server.start()
        if told is not None:
            os.write(told, server.url.encode())
            os.close(told)
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(server.run())
            await ended.wait()
            await server.stop()

    asyncio.run(serve())


class _Processes:
    """The processes that run, by id. Each holds the end of a pipe that closes with this one.

    Args:
        lock: the descriptor that holds the data folder, for this process alone: the next start must
            not wait for the others to end.
    """

    def __init__(self, lock: int) -> None:
        self._lock = lock
        self._running: dict[int, _Child] = {}
        self._stopping = False
        self._alive, self._held = os.pipe()
        for number in ENDS:
            signal.signal(number, self._stop)

    def _stop(self, _number: int = 0, _frame: FrameType | None = None) -> None:
        self._stopping = True
        for pid in self._running:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGTERM)

    def start(self, child: _Child) -> None:
        """Start a process, which begins its work after its pause; none once this one is stopped."""
        signal.pthread_sigmask(signal.SIG_BLOCK, ENDS)
        if self._stopping:
            signal.pthread_sigmask(signal.SIG_UNBLOCK, ENDS)
            return
        pid = os.fork()
        if not pid:
            os._exit(self._begin(child))
        child.began_s = time.monotonic()
        self._running[pid] = child
        signal.pthread_sigmask(signal.SIG_UNBLOCK, ENDS)

    def _begin(self, child: _Child) -> int:
        """Do the work of a process; returns its exit code."""
        for number in ENDS:
            signal.signal(number, signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, ENDS)
        os.close(self._held)
        os.close(self._lock)
        Thread(target=_end_with_parent, args=(self._alive,), daemon=True).start()
        time.sleep(child.pause_s)
        try:
            has_left = child.run()
        except (ConfigError, StoreError) as error:
            sys.stderr.write(f"tallyring: {child.name}: {error}\n")
            return CANNOT_START
        except Exception:  # the process ends with it, and another one begins
            logger.exception("process_failed", process=child.name)
            return 1
        return 0 if has_left else STOPPED

    def watch(self) -> int:
        """Start whatever dies again, until all have ended by themselves or this one is stopped.

        An agent ends by itself when it has left the ring, and the server of ranks with the last.
        """
        while self._running:
            pid, status = os.wait()
            child, code = self._running.pop(pid, None), os.waitstatus_to_exitcode(status)
            if self._stopping or child is None:  # PID 1 of a container also inherits orphans
                continue
            if not code:
                logger.info("process_ended", process=child.name)
                if all(left.name == RANKS for left in self._running.values()):
                    self._stop()
                continue
            lived_s = time.monotonic() - child.began_s
            longer_s = min(max(2 * child.pause_s, PAUSE_MIN_S), PAUSE_MAX_S)
            child.pause_s = 0.0 if lived_s > SETTLED_S else longer_s
            logger.error("process_died", process=child.name, exit_code=code)
            self.start(child)
        return 0


def _end_with_parent(alive: int) -> None:
    os.read(alive, 1)  # returns when no process holds the other end
    os._exit(1)
