"""Asks the seeds which agents were removed, for each shard of this machine."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Collection
from contextlib import suppress

from agent.config import Config
from agent.crdt.member_status import Status
from agent.errors import ExchangeRefused
from agent.gossip.client import Client
from agent.gossip.peer_connection import PeerConnection
from agent.gossip.ring_secret import Secrets
from agent.gossip.roster import Roster, roster_call, unpack_roster
from agent.rejoin.successor import Statuses
from agent.replica.exchange import Boot, Sender
from agent.shards import config_of
from agent.store.identity import random_id

# Peers reject the calls of a removed name, and would take a member's name for a copy of it.
CALLER = "~rejoin"


async def query_statuses(config: Config, ignored: Collection[str] = ()) -> list[Statuses]:
    """By shard, what its seeds know. The list is empty unless a member responds in every shard.

    Args:
        ignored: agents whose responses do not count.
    """
    queries = (_query_shard(config_of(config, shard), ignored) for shard in config.served)
    shards = await asyncio.gather(*queries)
    return shards if all(shards) else []


async def _query_shard(config: Config, ignored: Collection[str]) -> Statuses:
    urls = {seed.rstrip("/") for seed in config.ring.seeds} - {config.advertise}
    secrets = Secrets(config.ring.secret_file, time.monotonic).current()
    client = Client.for_agent(config)

    async def query(url: str) -> Roster | None:
        caller = Sender(CALLER, random_id(), random_id(), Boot(1, random_id()))
        call = roster_call(config.ring.name, 1, caller)
        with suppress(ExchangeRefused, TimeoutError):
            async with asyncio.timeout(config.ring.confirm_s):
                return unpack_roster(await client.call(PeerConnection(url), secrets, call))
        return None

    try:
        rosters = await asyncio.gather(*map(query, urls))
    finally:
        await client.close()
    statuses: dict[str, Status] = {}
    for roster in rosters:
        if roster is not None and roster.sender.agent not in ignored and _is_from_member(roster):
            for seat in roster.seats:
                statuses[seat.name] = max(seat.status, statuses.get(seat.name, seat.status))
    return statuses


def _is_from_member(roster: Roster) -> bool:
    """Whether the sender is still in the ring, so that a successor can get its data from it."""
    name = roster.sender.agent
    return any(seat.name == name and seat.status != Status.REMOVED for seat in roster.seats)
