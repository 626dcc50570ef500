"""When an agent takes its successor name: at a start, or by exiting for one.

Every `config` here is that of the whole machine, so that all of its shards get the same name.
"""

from __future__ import annotations

import asyncio
import os
from pathlib import Path

import structlog

from agent.config import Config, with_name
from agent.data_dir import RECORD, NameRecord, read_record
from agent.errors import Rejoining, StoreError
from agent.rejoin.files import complete_move, database_owner, record_successor, write_record
from agent.rejoin.seed_query import query_statuses
from agent.rejoin.successor import number_of, usable_name
from agent.replica.membership import Ring
from agent.service.services import Services
from agent.store.lock import locked

logger = structlog.get_logger()

REJOIN_DELAY_S = 300.0  # time for an operator to stop an agent that was removed while it ran
POLL_S = 1.0


def settle_name(config: Config, config_file: Path) -> Config:
    """Return the configuration with the name to start under. Call it before any shard starts.

    Raises:
        StoreError: the data directory is in use, or cannot be changed.
    """
    data_dir = config.agent.data_dir
    if not config.agent.rejoin and not os.path.lexists(data_dir / RECORD):
        return config
    record = _record_of(config)
    if record is not None and record.moving_to:
        with locked(data_dir):
            complete_move(config, config_file, record)
    if not config.agent.rejoin:
        return config
    configured = config.name if record is None else record.configured
    if record is None and number_of(configured, owner := database_owner(config)) > 1:
        with locked(data_dir):  # a successor's database was restored into an empty directory
            write_record(data_dir, NameRecord(configured, owner))
        config = with_name(config, owner)
    name = usable_name(configured, config.name, asyncio.run(query_statuses(config)))
    if name == config.name:
        return config
    with locked(data_dir):
        record = record_successor(config, configured, name)
        complete_move(config, config_file, record)
    return with_name(config, name)


async def exit_when_removed(config: Config, services: Services) -> None:
    """Raise Rejoining once the running agent was removed. One that is leaving never does."""
    peers = services.peers
    was_in_contact = False
    while "removed" not in peers.alarms:
        if any(link.last_success is not None for link in peers.links.values()):
            was_in_contact = True
        await asyncio.sleep(POLL_S)
    if services.leaving.phase is not None:
        return
    if was_in_contact or peers.logs_read():
        logger.warning("rejoin_scheduled", in_s=REJOIN_DELAY_S, hint="stop the agent to prevent it")
        await asyncio.sleep(REJOIN_DELAY_S)
    while True:
        await exit_if_removed(config, peers.state.ring)
        await asyncio.sleep(POLL_S)


async def exit_if_removed(config: Config, ring: Ring) -> None:
    """Record the successor and raise Rejoining, if the removal is confirmed.

    Args:
        ring: as the agent knows it; empty if it has not started.
    """
    statuses = {agent.name: agent.status for agent in ring.agents.values()}
    record = _record_of(config)
    configured = config.name if record is None else record.configured
    name = usable_name(configured, config.name, [statuses])
    # A backup that knows the successor was restored under the removed name, because no seed
    # responded. The next start restores it again, so that needs no seed either.
    if not (config.backup.restores_at_startup and name != config.name and name in statuses):
        # If two agents have removed each other, both must not give up their data.
        removed = statuses.keys() - ring.names()
        shards = await query_statuses(config, ignored={config.name, *removed})
        name = usable_name(configured, config.name, shards)
    if name != config.name:
        record_successor(config, configured, name)
        raise Rejoining(config.name, name)


def _record_of(config: Config) -> NameRecord | None:
    """The record, unless it belongs to another configured name."""
    data_dir = config.agent.data_dir
    try:
        record = read_record(data_dir)
    except OSError as error:
        raise StoreError(f"cannot read {data_dir / RECORD}: {error.strerror}") from error
    return record if record is not None and record.name == config.name else None
