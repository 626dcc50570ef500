"""The state of this machine's shard processes: whether they are ready, or leaving."""

from __future__ import annotations

import asyncio
import sqlite3
from collections.abc import Sequence

from agent.errors import Refused
from agent.projection.status import Phase
from agent.region.shard_client import Answer, Request, ShardCall
from agent.service.services import RankServices, Services
from agent.startup.joining import missing_seeds
from agent.store.commit_queue import CommitQueue

STORE_LOOK_S = 2.0
LEAVING_POLL_S = 0.2
SHARD_READY = ShardCall("ready", str, list[str], is_read=True)
SHARD_LEAVING = ShardCall("is_leaving", None, bool)


async def why_not_ready(services: Services, served: str, shards: Sequence[int]) -> list[str]:
    """List the reasons why some local shards, or this process if none are given, are not ready.

    Args:
        served: "writes"; "reads" to require rank reads as well, which cover the whole region; or
            "ranks" to also require that no full rebuild is running.
    """
    if shards:
        results = await ask_local_shards(services, shards, SHARD_READY, served)
        reasons = [
            f"shard {shard}: {reason}"
            for shard, result in results.items()
            for reason in (["unreachable"] if result is None else result)
        ]
    else:
        reasons = await _reasons(services, served)
    if not reasons and served != "writes" and services.shards.count > 1:
        return await region_rank_reasons(services, served)
    return reasons


async def wait_for_leaving_shards(services: Services) -> None:
    """Keep the first shard's port open until the machine's other leaving shards have exited."""
    first, *others = services.shards.local
    while services.shards.own == first:
        if not any((await ask_local_shards(services, others, SHARD_LEAVING, None)).values()):
            return
        await asyncio.sleep(LEAVING_POLL_S)


async def ask_local_shards(
    services: Services, shards: Sequence[int], kind: ShardCall[Request, Answer], request: Request
) -> dict[int, Answer | None]:
    """Call shards of this machine. The result is None for those that do not respond."""

    async def ask(shard: int) -> Answer | None:
        try:
            return await kind.ask_local(services, shard, request)
        except Refused:
            return None

    return dict(zip(shards, await asyncio.gather(*map(ask, shards)), strict=True))


@SHARD_READY
async def _reasons(services: Services, served: str) -> list[str]:
    reasons = [*await _store_reasons(services), *_write_reasons(services.queue)]
    if seeds := missing_seeds(services.peers):
        reasons.append(f"seeds: waiting for {', '.join(seeds)}")
    return reasons + _rank_reasons(services, served) if served != "writes" else reasons


@SHARD_LEAVING
async def _is_leaving(services: Services, _request: None) -> bool:
    return services.leaving.phase is not None


async def _store_reasons(services: Services) -> list[str]:
    try:
        async with asyncio.timeout(STORE_LOOK_S):
            await services.async_store.read(lambda snapshot: snapshot.newest_lsn)
    except TimeoutError:
        return [f"store: no response within {STORE_LOOK_S:g} s"]
    except (sqlite3.Error, RuntimeError):
        return ["store: read failed"]
    return []


def _write_reasons(queue: CommitQueue) -> list[str]:
    """Why the agent refuses writes now: the causes, such as `disk` or `leaving`."""
    causes = [*queue.refusing, *queue.refusing_clients]
    busy = queue.why_busy()
    return [f"writes: {cause}" for cause in (causes or ([busy] if busy else []))]


async def region_rank_reasons(services: RankServices, served: str) -> list[str]:
    """List the reasons why the ranks of the other shards cannot be read."""
    try:
        missing = await services.ranks.sets.missing_shards(complete=served == "ranks")
    except Refused:
        return ["ranks: reads are failing"]
    return [f"ranks: shard {shard} is not in Redis" for shard in missing]


def _rank_reasons(services: Services, served: str) -> list[str]:
    projector = services.projector
    if projector.outage:
        return ["ranks: Redis is down or rejecting commands"]
    status = projector.status()
    if not projector.follows and status.phase != Phase.WAITING:
        return [f"ranks: {status.phase}"]
    if (watermark := projector.watermark) is None or (
        served == "ranks" and watermark.is_rebuilding
    ):
        return [f"ranks: {Phase.REBUILDING}"]
    return ["ranks: reads are failing"] if services.ranks.sets.health.error else []
