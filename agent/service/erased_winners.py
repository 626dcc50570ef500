"""Before an erasure, disqualifies a member whose score was moderated in a window under review.

A correction, retraction or discount that changes a certified score keeps the window from being
released until it is revised. The erasure deletes that evidence, so the window could then be
released with the old prizes. A disqualification of the member's row survives the erasure, because
it stores no name.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial

from agent.errors import Conflict, TooLarge
from agent.finals.erased_bans import rescored_disqualifications
from agent.finals.moderated import rescored
from agent.region.shard_client import ShardCall
from agent.service.services import Services
from agent.store.reads import Snapshot

SHARD_RESCORED = ShardCall("final_rescored", tuple[bytes, list[bytes]], dict[bytes, int | None])


async def disqualify_rescored_rows(services: Services, member: bytes) -> None:
    """Call this in shard 0 before erasing a member. Raises `busy` if its shard is unreachable."""
    if services.queue.state.erased.closed(member):
        return
    held_spaces = await services.certifier.all_held_windows()
    if not held_spaces:
        return
    store, shard = services.async_store, services.shards.of(member.decode())
    totals = await SHARD_RESCORED.run_in(services, shard, (member, held_spaces))
    bans = await store.read(partial(rescored_disqualifications, store.store.lists, member, totals))
    for ban in bans:
        with suppress(Conflict, TooLarge):  # no limit on bans may block an erasure
            await services.queue.submit(ban)


@SHARD_RESCORED
async def _rescored_totals(
    services: Services, request: tuple[bytes, list[bytes]]
) -> dict[bytes, int | None]:
    """By window, the member's score if a moderator has changed it; None for no score."""
    member, spaces = request

    def read(snapshot: Snapshot) -> dict[bytes, int | None]:
        totals = {}
        for space in spaces:
            if scores := rescored(snapshot, space, [(member, snapshot.slots_of(space, member))]):
                totals[space] = scores[member]
        return totals

    return await services.async_store.read(read)
