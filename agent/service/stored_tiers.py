"""Lists the tiers that a league has stored, and counts those that a change of its board drops."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Sequence
from functools import partial
from typing import Literal, NamedTuple

import msgspec

from agent.boards.catalog import Board
from agent.boards.leagues import BoardLeague, find_league, leagues_of
from agent.crdt import tier
from agent.crdt.cell import Value
from agent.crdt.fingerprint import is_value
from agent.crdt.group import DIVISIONS_MEMBER
from agent.entry import name_bytes, rfc3339
from agent.errors import Refused
from agent.limits import PAGE_DEFAULT
from agent.region.overload import Reads
from agent.region.shard_client import ShardCall
from agent.service.dispatch import Context, Merged, Request, action
from agent.service.paging import merge_by_member
from agent.service.services import Services
from agent.store.snapshot import SqliteSnapshot

COUNT_CELLS = 20_000  # per call, so that a large league neither holds a reader nor times out


class ListedTier(msgspec.Struct, gc=False):
    """A member's tier, with the same fields as when it is read alone."""

    member: str
    tier: str
    source: Literal["result", "administrator", "default"]
    since: str | None


class TierPage(msgspec.Struct):
    """A page of tiers, possibly short or empty. Pass `next` as `cursor` until it is null.

    pending: an earlier window is not certified or applied yet, and may still change tiers.
    """

    tiers: list[ListedTier]
    next: str | None
    pending: bool


class ListTiers(Request):
    """A page of a league's tiers, in the byte order of their members."""

    board: str
    grouping: str
    cursor: str | None = None
    limit: int = PAGE_DEFAULT


class DroppedTier(msgspec.Struct):
    """A league's tier whose members lose it. `members` is null if a shard did not respond."""

    grouping: str
    tier: str
    members: int | None


class _Scan(NamedTuple):
    """A read of about `cells` cells of a board's tiers, for the grouping with this slot."""

    space: bytes
    slot: bytes
    after: bytes
    cells: int


def _merge_pages(_: Context, request: ListTiers, parts: Sequence[TierPage]) -> TierPage:
    rows, end = merge_by_member([(part.tiers, part.next) for part in parts], request.limit)
    return TierPage(rows, end, any(part.pending for part in parts))


@action("admin", load=Reads.FRIENDS, placement=Merged(_merge_pages))
async def list_tiers(context: Context, request: ListTiers) -> TierPage:
    """List the members that have a certified result or an assigned tier in a league."""
    services, state = context.services, context.services.queue.state
    league = find_league(state.catalog.board(request.board), request.grouping)
    after = DIVISIONS_MEMBER if request.cursor is None else name_bytes(request.cursor, "cursor")
    window = league.counted.series.upcoming(services.board_now_ms())
    seating_key = league.seating_key(state.inc)

    def read(snapshot: SqliteSnapshot) -> TierPage:
        cells, last = _read(snapshot, _Scan(league.space, league.tier_slot, after, request.limit))
        seating = snapshot.values_of([seating_key]).get(seating_key)
        return TierPage(
            [listed_tier(league, member, cell) for member, cell in cells.items()],
            None if last is None else last.decode(errors="replace"),
            window is not None and not league.can_seat(window, seating),
        )

    return await services.async_store.read(read)


def listed_tier(league: BoardLeague, member: bytes, cell: Value | None) -> ListedTier:
    """Describe a member's cell. Without one, or if its tier was removed, the default applies."""
    row = ListedTier(member.decode(errors="replace"), league.tier_in(cell), "default", None)
    if cell is not None and tier.name_in(cell) == row.tier:
        row.source = "administrator" if tier.is_assigned(cell[1]) else "result"
        row.since = rfc3339(tier.since_ms(cell))
    return row


def _read(snapshot: SqliteSnapshot, scan: _Scan) -> tuple[dict[bytes, Value], bytes | None]:
    """The tier cells by member, and the member to continue after; None at the end."""
    members = snapshot.members_after(scan.space, scan.after, scan.cells)
    cells = {
        member: value
        for member, slots in members
        for slot, value in slots
        if slot == scan.slot and is_value(value) and not snapshot.state.erased.closed(member)
    }
    has_more = members and snapshot.members_after(scan.space, members[-1][0], 1)
    return cells, members[-1][0] if has_more else None


async def dropped_tiers(services: Services, old: Board, new: Board) -> list[DroppedTier]:
    """The tiers of `old` whose members `new` does not keep in them, counted in all shards."""
    kept = {each.grouping.name: each.names for each in leagues_of(new)}
    dropped: list[DroppedTier] = []
    for league in leagues_of(old):
        grouping = league.grouping.name
        remaining = kept.get(grouping, ()) if new.generation == old.generation else ()
        if names := [name for name in league.names if name not in remaining]:
            shards = range(services.shards.count)
            counts = await asyncio.gather(*(_count(services, each, league) for each in shards))
            known = [each for each in counts if each is not None]
            total = sum(known, Counter[str]()) if len(known) == len(counts) else None
            dropped += [
                DroppedTier(grouping, name, None if total is None else total[name])
                for name in names
            ]
    return dropped


_Counts = tuple[dict[str, int], bytes | None]
SHARD_COUNT: ShardCall[_Scan, _Counts] = ShardCall("count_tiers", _Scan, _Counts)


async def _count(services: Services, shard: int, league: BoardLeague) -> Counter[str] | None:
    """One shard's members by tier; None if it does not respond."""
    shards, counts = services.shards, Counter[str]()
    is_own = shard == shards.own
    count = partial(_count_here, services) if is_own else partial(SHARD_COUNT.ask, shards, shard)
    after: bytes | None = DIVISIONS_MEMBER
    while after is not None:
        try:
            page, after = await count(_Scan(league.space, league.tier_slot, after, COUNT_CELLS))
        except Refused:
            return None
        counts.update(page)
    return counts


@SHARD_COUNT
async def _count_here(services: Services, scan: _Scan) -> _Counts:
    cells, last = await services.async_store.read(partial(_read, scan=scan))
    return dict(Counter(map(tier.name_in, cells.values()))), last
