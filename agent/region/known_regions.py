"""Shares what the shards know of the ring, so that none certifies without a known region."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import NamedTuple

from agent.errors import TallyringError
from agent.region.region import Region
from agent.region.shard_client import ShardCall
from agent.shards import url_of


class KnownRegions(NamedTuple):
    """By the URL of shard 0, the region of each identified seed and of each active agent."""

    seeds: dict[str, str]
    agents: dict[str, str]


SHARD_REGIONS: ShardCall[None, KnownRegions] = ShardCall("regions", None, KnownRegions)


@SHARD_REGIONS
async def _known_regions(region: Region, _: None) -> KnownRegions:
    ring, peers, own = region.queue.state.ring, region.peers, region.shards.own
    regions = {agent.url: agent.region for agent in ring.agents.values()}
    regions |= {
        url: ring.agents[link.name].region
        for url, link in peers.links.items()
        if link.name in ring.agents
    }
    return KnownRegions(
        {url_of(url, -own): name for url, name in regions.items() if url in peers.seeds.urls},
        {url_of(agent.url, -own): agent.region for agent in ring.active()},
    )


async def share_regions(region: Region) -> None:
    """Query one of the other shards per interval; runs until cancelled."""
    shards, seeds = region.shards, region.peers.seeds

    def of_own_shard(regions: dict[str, str]) -> dict[str, str]:
        return {url_of(url, shards.own): name for url, name in regions.items()}

    while shards.count > 1:
        for shard in shards.others:
            with suppress(TallyringError):  # what was awaited stays awaited
                known = await SHARD_REGIONS.ask(shards, shard, None)
                seeds.regions |= of_own_shard(known.seeds)
                seeds.agents_of_shards[shard] = of_own_shard(known.agents)
            await asyncio.sleep(region.config.keeping.interval_s)
