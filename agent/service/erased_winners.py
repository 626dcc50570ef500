"""Keeps a window held for a member's retraction or discount, which its erasure would delete."""

from __future__ import annotations

from contextlib import suppress
from functools import partial

from agent.errors import Conflict, TooLarge
from agent.finals.erased_bans import rescored_disqualifications
from agent.finals.unrevisable import rescored
from agent.region.shard_client import ShardCall
from agent.service.services import Services
from agent.store.reads import Snapshot

SHARD_RESCORED: ShardCall[tuple[bytes, list[bytes]], dict[bytes, int | None]]
SHARD_RESCORED = ShardCall("final_rescored", tuple[bytes, list[bytes]], dict[bytes, int | None])


async def disqualify_rescored_rows(services: Services, member: bytes) -> None:
    """Call this in shard 0 before erasing a member. Raises `busy` if its shard is unreachable."""
    shards, store = services.shards, services.async_store
    if services.queue.state.erased.closed(member):
        return
    if not (spaces := await services.certifier.all_held_windows()):
        return
    if (shard := shards.of(member.decode())) == shards.own:
        totals = await _rescored_totals(services, (member, spaces))
    else:
        totals = await SHARD_RESCORED.ask(shards, shard, (member, spaces))
    for ban in await store.read(
        partial(rescored_disqualifications, store.store.lists, member, totals)
    ):
        with suppress(Conflict, TooLarge):  # no limit on bans may block an erasure
            await services.queue.submit(ban)


@SHARD_RESCORED
async def _rescored_totals(
    services: Services, request: tuple[bytes, list[bytes]]
) -> dict[bytes, int | None]:
    member, spaces = request

    def read(snapshot: Snapshot) -> dict[bytes, int | None]:
        totals = {}
        for space in spaces:
            if scores := rescored(snapshot, space, [(member, snapshot.slots_of(space, member))]):
                totals[space] = scores[member]
        return totals

    return await services.async_store.read(read)
