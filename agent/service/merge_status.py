"""Tells moderators whether members took part in a merge, from their transfer cells.

The permanent record (agent/crdt/merge_record.py) is one of them. Versions 0.8 and 0.9 left theirs
only in boards, and any member may have those, so all spaces of its shard are searched. The cells
show only the direction of a merge, and not the other member's name, because that may be erased.
"""

from __future__ import annotations

import asyncio
import time
from collections import defaultdict
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import Literal, TypeAlias

from agent.crdt.transfer import CREDIT, OPPOSITE, TARGET, flags_of
from agent.errors import Refused
from agent.region.shard_client import ShardCall
from agent.scheduling.pace import Pace
from agent.service.services import Services
from agent.store.snapshot import SqliteSnapshot

MergeStatus: TypeAlias = Literal["out", "in", "both", "unknown"]
"""`out`: the member was merged into another. `in`: another was merged into it."""

STEP_PROBES = 10_000  # index probes per read, which other requests may wait behind
SEARCH_S = 3.0  # after which a shard returns the statuses that it has
TIMEOUT_S = 6.0  # for a shard; below that of a forwarded action, which must still respond

_TRANSFER_PREFIXES = [bytes([kind]) + bytes(8) for kind in OPPOSITE]  # of incarnation 0
_STATUS_BY_FLAGS: dict[int, MergeStatus] = {TARGET: "out", CREDIT: "in", TARGET | CREDIT: "both"}

_Statuses: TypeAlias = dict[str, MergeStatus | None]
SEARCH = ShardCall("merge.status", list[str], _Statuses)


async def merge_status(services: Services, member: str) -> MergeStatus | None:
    """The status of one member; None if this region has no record of a merge."""
    return (await merge_statuses(services, [member]))[member]


async def merge_statuses(services: Services, members: Sequence[str]) -> _Statuses:
    """The status of each member. List the most important ones first.

    It is `unknown` if the member's shard did not respond, or did not reach it within SEARCH_S.
    """
    statuses: _Statuses = dict.fromkeys(members, "unknown")
    by_shard = defaultdict[int, list[str]](list)
    for member in members:
        by_shard[services.shards.of(member)].append(member)

    async def search_shard(shard: int) -> None:
        with suppress(Refused, TimeoutError):
            async with asyncio.timeout(TIMEOUT_S):
                statuses.update(await SEARCH.run_in(services, shard, by_shard[shard]))

    await asyncio.gather(*map(search_shard, by_shard))
    return statuses


@SEARCH
async def _search(services: Services, members: list[str]) -> _Statuses:
    """The statuses of as many members as SEARCH_S allows, and at least of the first."""
    deadline_s = time.monotonic() + SEARCH_S
    spaces = await services.async_store.read(lambda snapshot: snapshot.spaces())
    probes_per_member = max(1, len(spaces)) * len(_TRANSFER_PREFIXES)
    step_size = max(1, STEP_PROBES // probes_per_member)
    statuses: _Statuses = {}
    pace = Pace()
    for start in range(0, len(members), step_size):
        if start:
            if time.monotonic() >= deadline_s:
                break
            await pace.rest()
        step = members[start : start + step_size]
        statuses |= await services.async_store.read(partial(_read_statuses, members=step))
    return statuses


def _read_statuses(snapshot: SqliteSnapshot, members: Sequence[str]) -> _Statuses:
    flags = {member.encode(): 0 for member in members}
    for prefix in _TRANSFER_PREFIXES:
        for _, member, slot in snapshot.locate_slots(flags.keys(), prefix):
            flags[member] |= flags_of(slot) & (TARGET | CREDIT)
    return {member.decode(): _STATUS_BY_FLAGS.get(each) for member, each in flags.items()}
