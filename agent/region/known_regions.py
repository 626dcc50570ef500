"""Shares what the shards know of the ring's machines.

A shard then waits for every region that another shard has reached, and not for a seed that runs
only other shards.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress

from agent.errors import TallyringError
from agent.gossip.seeds import ShardReport
from agent.region.region import Region
from agent.region.shard_client import ShardCall
from agent.shards import url_of

SHARD_MACHINES = ShardCall("machines", int, ShardReport, is_read=True)


@SHARD_MACHINES
async def _report_for(region: Region, shard: int) -> ShardReport:
    """Report on the machines that this shard knows, by their advertised URLs and their seeds."""
    state, seeds = region.queue.state, region.peers.seeds
    ring, offset = state.ring, shard - region.shards.own
    # An active agent replaces a removed one at the same URL.
    names = {agent.url: agent.name for agent in (*ring.agents.values(), *ring.active())}
    names |= dict.fromkeys(seeds.own_urls, state.agent) | seeds.reached
    return ShardReport(
        {
            url_of(url, offset): shard in ring.agents[name].shards
            for url, name in names.items()
            if name in ring.agents
        },
        {url_of(agent.url, offset): agent.region for agent in ring.active()},
    )


async def share_regions(region: Region) -> None:
    """Query one other shard per interval, or all of them until this one has caught up."""
    shards, interval_s = region.shards, region.config.keeping.interval_s
    while shards.count > 1:
        for shard in shards.others:
            with suppress(TallyringError):  # the previous report remains valid
                report = await SHARD_MACHINES.ask(shards, shard, shards.own)
                await region.peers.seeds.note_report(shard, report)
            caught_up = region.queue.state.caught_up
            await asyncio.sleep(interval_s if caught_up else interval_s / shards.count)
