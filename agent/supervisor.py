"""Runs this machine's processes, and restarts those that die: one per shard and one per reader.

An embedded Valkey serves all of them, and has a process of its own as well. This process holds no
data and has no port. When it ends, however it does, the others end with it. A single agent without
readers needs no supervisor, and runs in this process.

Readers run here because separate services drift apart in their tokens, certificates and Redis.
"""

from __future__ import annotations

import asyncio
import os
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import NamedTuple

from agent.config import EMBEDDED, Config, load
from agent.config_check import check_references
from agent.errors import NotAdmitted
from agent.host import systemd
from agent.host.processes import CANNOT_START, ENDS, OTHERS_ENDED, Child, Processes, Role
from agent.node import Machine, log_flush_wait, prepare, run_agent, warn_of_agent_settings
from agent.ranks.embedded import EmbeddedValkey, as_agent
from agent.ranks.saved_copy import save
from agent.ranks.saved_files import delete_copies
from agent.reader.main import ReaderGroup
from agent.rejoin.after_leaving import wait_until_stopped
from agent.rejoin.steps import exit_if_removed, exit_when_removed, settle_name
from agent.replica.membership import Ring
from agent.shards import config_of
from agent.store.lock import locked
from agent.store.migration_room import check_room
from agent.store.schema import pending_migrations
from agent.store.split import check_shards, database_of

RANKS = "valkey"  # the process of the embedded server, which serves the others


def run(path: Path) -> int:
    """Run the agents of a configuration file until SIGTERM or SIGINT; returns the exit code.

    Raises:
        ConfigError, StoreError: why the only agent can't run.
    """
    config = load(path)
    prepare(config, path)
    warn_of_agent_settings(config)
    check_shards(config)
    check_references(config)  # exit now instead of restarting every shard forever
    config = settle_name(config, path)
    outcome = _run_machine(config)
    if outcome.has_left and config.agent.rejoin:
        asyncio.run(wait_until_stopped(config))
    return outcome.exit_code


class _Outcome(NamedTuple):
    """How a machine's agents ended. `has_left`: all of them exited because they left the ring."""

    exit_code: int
    has_left: bool = False


def _run_machine(config: Config) -> _Outcome:
    is_embedded = config.redis.url == EMBEDDED
    owner = config_of(config, config.served[0]) if len(config.served) == 1 else config
    delete_copies(config.agent.data_dir, except_in=owner.agent.data_dir if is_embedded else None)
    if len(config.served) == 1 and not config.agent.readers:
        machine = Machine(config.served, is_embedded, systemd.report_started)
        return _Outcome(0, has_left=_run_shard(config, config.served[0], machine))
    with locked(owner.agent.data_dir, on_wait=log_flush_wait) as lock:
        # The shards migrate concurrently, and each one checks only its own share.
        databases = (database_of(config, shard) for shard in config.served)
        check_room({database: pending_migrations(database) for database in databases})
        return _run_shards(config, owner, lock)


def _run_shards(config: Config, owner: Config, lock: int) -> _Outcome:
    """Supervise the processes. The lock and the embedded server are in the folder of `owner`."""
    readers = ReaderGroup.of_agent(config) if config.agent.readers else None
    processes = Processes(lock)
    if is_embedded := config.redis.url == EMBEDDED:
        reads, writes = os.pipe()
        server = Child(RANKS, partial(_serve_ranks, owner, writes), Role.BACK)
        processes.start(server)
        os.close(writes)
        with os.fdopen(reads) as told:
            url = told.read()
        if not url:
            return _Outcome(CANNOT_START)
        redis = replace(config.redis, port=int(url.rpartition(":")[2].partition("/")[0]))
        server.run = partial(_serve_ranks, replace(owner, redis=redis), None)
        config = replace(config, redis=replace(redis, url=url))
    if readers is not None:
        readers.start(config, processes)
    is_sole = len(config.served) == 1
    reports = readers.reports if readers else None
    machine = Machine(config.served, is_embedded, processes.report_started, is_sole, reports)
    for shard in config.served:
        agent = partial(_run_shard, config, shard, machine)
        name = f"shard {shard}" if config.ring.shards > 1 else "agent"
        processes.start(Child(name, agent, is_sole=is_sole))
    exit_code = processes.watch()
    return _Outcome(exit_code, has_left=not exit_code and not processes.was_signalled)


def _run_shard(config: Config, shard: int, machine: Machine) -> bool:
    """As `run_agent`. With `agent.rejoin`, the first shard acts on a removal for all of them."""
    if not config.agent.rejoin or shard != config.served[0]:
        return run_agent(config_of(config, shard), machine)
    machine = machine._replace(watch_removal=partial(exit_when_removed, config))
    try:
        return run_agent(config_of(config, shard), machine)
    except NotAdmitted:  # the seeds may have been unreachable when the name was settled
        asyncio.run(exit_if_removed(config, Ring()))
        raise


def _serve_ranks(config: Config, told: int | None) -> None:
    """Run the embedded server, and write its URL to a pipe once it answers."""

    async def serve() -> None:
        server = EmbeddedValkey.of(config)
        ended = asyncio.Event()
        for number in ENDS:  # the shards need the server while they stop
            asyncio.get_running_loop().add_signal_handler(number, lambda: None)
        asyncio.get_running_loop().add_signal_handler(OTHERS_ENDED, ended.set)
        await server.start()
        if told is not None:
            os.write(told, as_agent(server.url).encode())
            os.close(told)
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(server.run())
            await ended.wait()
            await save(config, server.url)
            await server.stop()

    asyncio.run(serve())
