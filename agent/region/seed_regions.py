"""Learns from the other shards which seeds are machines that do not run this shard."""

from __future__ import annotations

import asyncio
from contextlib import suppress

from agent.errors import TallyringError
from agent.region.region import Region
from agent.region.shard_client import ShardCall
from agent.shards import url_of

SHARD_SEEDS: ShardCall[None, dict[str, str]] = ShardCall("seeds", None, dict[str, str])


@SHARD_SEEDS
async def _regions_of_seeds(region: Region, _: None) -> dict[str, str]:
    """By base URL, the region of each seed that this shard has identified."""
    agents, peers = region.queue.state.ring.agents, region.peers
    regions = {agent.url: agent.region for agent in agents.values()}
    regions |= {
        url: agents[link.name].region for url, link in peers.links.items() if link.name in agents
    }
    own = region.shards.own
    return {url_of(url, -own): name for url, name in regions.items() if url in peers.seeds.urls}


async def identify_seeds(region: Region) -> None:
    """Query the other shards while certification waits for a seed; runs until cancelled."""
    shards, peers = region.shards, region.peers
    while shards.count > 1:
        for shard in shards.others if peers.awaited_seeds() else ():
            with suppress(TallyringError):  # the seed stays awaited
                regions = await SHARD_SEEDS.ask(shards, shard, None)
                peers.seeds.regions |= {
                    url_of(url, shards.own): name for url, name in regions.items()
                }
        await asyncio.sleep(region.config.keeping.interval_s)
