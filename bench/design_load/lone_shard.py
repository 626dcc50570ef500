"""Starts shard 0 of a region without its other shards, which would not fit on a small machine."""

from __future__ import annotations

from collections.abc import Mapping
from itertools import count

from agent.shards import shard_of
from bench import requests, workload
from bench.rig import Rig
from cluster.local_ring.ring import LocalRing

REGION = "eu"


async def start_lone_shard(
    rig: Rig,
    redis_url: str,
    settings: Mapping[str, Mapping[str, object]],
    definition: Mapping[str, object],
) -> LocalRing:
    """Return a ring whose agent REGION runs shard 0 and knows the board."""
    settings = {**settings, "agent": {"run": "0"}}
    ring = LocalRing((), folder=rig.folder, redis_urls={REGION: redis_url}, settings=settings)
    await workload.enter_ring(rig, ring)
    agent = await ring.add(REGION, start=False)
    ring.launch(REGION)
    await workload.define(agent, workload.BOARD, definition)
    return ring


def first_member(shards: int) -> str:
    """Return a member of shard 0."""
    return next(
        name for name in map(requests.member, count()) if not shard_of(name.encode(), shards)
    )
