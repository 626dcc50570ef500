"""Checks that every shard of every agent supports a feature, since shards upgrade separately."""

from __future__ import annotations

import asyncio

from agent.errors import Conflict, Refused
from agent.region.shard_client import ShardCall
from agent.service.services import Services

SHARD_REQUIRE = ShardCall("require_feature", str, bool)


async def require_in_all_shards(services: Services, feature: str) -> None:
    """Raise `feature_unsupported` while an agent of any reachable shard lacks a feature."""
    shards = services.shards
    services.queue.state.ring.require(feature)
    calls = (SHARD_REQUIRE.ask(shards, shard, feature) for shard in shards.others)
    for error in await asyncio.gather(*calls, return_exceptions=True):
        if isinstance(error, Refused) and error.code in ("feature_unsupported", "unknown_route"):
            raise Conflict(
                "feature_unsupported",
                f"feature {feature!r} is not supported by every shard",
                hint="upgrade every agent of the ring first",
            )
        if isinstance(error, BaseException) and not isinstance(error, Refused):
            raise error


@SHARD_REQUIRE
async def _require_here(services: Services, feature: str) -> bool:
    services.queue.state.ring.require(feature)
    return True
