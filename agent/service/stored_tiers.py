"""Lists the tiers that a league has stored, and counts its members by tier."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from functools import partial
from typing import Literal, NamedTuple

import msgspec

from agent.boards.leagues import BoardLeague, find_league
from agent.crdt import tier
from agent.crdt.cell import Value
from agent.crdt.fingerprint import is_value
from agent.crdt.group import DIVISIONS_MEMBER
from agent.entry import name_bytes, rfc3339
from agent.limits import PAGE_DEFAULT
from agent.region.overload import Reads
from agent.region.shard_client import ShardCall
from agent.service.dispatch import Context, Merged, Request, action
from agent.service.paging import merge_by_member
from agent.service.services import Services
from agent.store.snapshot import SqliteSnapshot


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


class TierScan(NamedTuple):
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
        cells, last = _read(
            snapshot, TierScan(league.space, league.tier_slot, after, request.limit)
        )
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


def _read(snapshot: SqliteSnapshot, scan: TierScan) -> tuple[dict[bytes, Value], bytes | None]:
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


_Counts = tuple[dict[str, int], bytes | None]
SHARD_COUNT = ShardCall("count_tiers", TierScan, _Counts)


@SHARD_COUNT
async def _count_here(services: Services, scan: TierScan) -> _Counts:
    cells, last = await services.async_store.read(partial(_read, scan=scan))
    return dict(Counter(map(tier.name_in, cells.values()))), last
