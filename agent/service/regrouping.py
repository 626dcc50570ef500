"""Finds the divisions in which an undo has released seats, and regroups their other members."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from functools import partial
from typing import NamedTuple

from agent.crdt.cell import Value
from agent.crdt.group import group_in, is_undivided, seating_order
from agent.crdt.transfer import vacated_slot
from agent.entry import ERASED_ACTOR
from agent.region.shard_client import ShardCall
from agent.replica.operation import Imported
from agent.replica.regrouping import Divided, Regroup, Seat, open_divided
from agent.service.services import Services
from agent.store.reads import Snapshot

PAGE_CELLS = 500
COMMIT_SEATS_MAX = 500


class Regrouped(NamedTuple):
    """How many members have moved, and a position that includes their new seats."""

    members: int
    position: str


SHARD_REGROUP = ShardCall("regroup", str, Regrouped, writes=True)


async def regroup(services: Services, board: str) -> Regrouped:
    """Regroup a board's open windows in every shard. A repeat finds nothing to do."""
    shards = range(services.shards.count)
    parts = await asyncio.gather(*(SHARD_REGROUP.run_in(services, each, board) for each in shards))
    return Regrouped(sum(each.members for each in parts), ",".join(each.position for each in parts))


@SHARD_REGROUP
async def _regroup_here(services: Services, board: str) -> Regrouped:
    state, moved = services.queue.state, 0
    for divided in open_divided(state, state.catalog.board(board), services.board_now_ms()):
        for commit in await _plan(services, divided):
            receipt = await services.queue.submit(commit)
            assert isinstance(receipt.answer, Imported)
            moved += receipt.answer.imported
    return Regrouped(moved, services.position(services.queue.state))


async def _plan(services: Services, divided: Divided) -> list[Regroup]:
    """Close the vacated divisions first, so that nobody moves into one of them."""
    space, slot = divided.space, divided.grouping.slot
    vacated = {
        group_in(value)
        async for _, value in _values(services, space, vacated_slot(slot))
        if not is_undivided(group_in(value).decode())
    }
    if not vacated:
        return []
    seats = [
        Seat(seating_order(value), member, group_in(value))
        async for member, value in _values(services, space, slot)
        if group_in(value) in vacated and not member.startswith(ERASED_ACTOR)
    ]
    seats.sort()
    divisions, size = sorted(vacated), COMMIT_SEATS_MAX
    closing = (divisions[start : start + size] for start in range(0, len(divisions), size))
    moving = (seats[start : start + size] for start in range(0, len(seats), size))
    return [
        *(Regroup(divided, part, ()) for part in closing),
        *(Regroup(divided, (), part) for part in moving),
    ]


async def _values(
    services: Services, space: bytes, slot: bytes
) -> AsyncIterator[tuple[bytes, Value]]:
    """Each member of a window that has a cell in a slot, with its value."""

    def read_page(snapshot: Snapshot, after: bytes) -> list[tuple[bytes, Value | None]]:
        members = snapshot.members_after(space, after, PAGE_CELLS)
        return [(member, dict(cells).get(slot)) for member, cells in members]

    after = b""
    while page := await services.async_store.read(partial(read_page, after=after)):
        for member, value in page:
            if value is not None:
                yield member, value
        after = page[-1][0]
