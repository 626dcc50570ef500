"""Reads what a region's shards store of one board: its windows, their members and its tiers."""

from __future__ import annotations

import asyncio
from collections import Counter, defaultdict
from collections.abc import Iterable
from itertools import chain, islice
from typing import NamedTuple, TypeAlias, TypeVar

from agent.boards.catalog import window_in
from agent.boards.leagues import BoardLeague
from agent.boards.windows.spec import name_of_id
from agent.crdt.group import DIVISIONS_MEMBER
from agent.crdt.space import board_prefix, decode_space, shape_prefix
from agent.errors import Refused
from agent.projection.name_scan import scan_by_name
from agent.projection.policy import policy_of
from agent.region.shard_client import ShardCall
from agent.service.boards.generations import as_exported
from agent.service.services import Services
from agent.service.stored_tiers import SHARD_COUNT, TierScan
from agent.store.snapshot import SqliteSnapshot

Request = TypeVar("Request")
Response = TypeVar("Response")

SHARD_WAIT_S = 2.0  # per call; a hung shard must not make the change itself time out
MEMBERS_MAX = 10_000  # counted per window and shard
TIER_PAGE_CELLS = 20_000  # per call, so that a large league neither holds a reader nor times out

SHARD_SPACES = ShardCall("board_spaces", str, list[bytes])
SHARD_MEMBERS = ShardCall("count_members", list[bytes], list[int])


class StoredSeries(NamedTuple):
    """The windows of one name, generation and shape. Their spaces begin with `prefix`."""

    generation: int
    name: str
    prefix: bytes

    @property
    def marks(self) -> bytes:
        """The key of its retention marks, as `CountedSeries.marks`."""
        return self.space_of(self.name)

    def space_of(self, window_id: str) -> bytes:
        """The space of one of its windows."""
        return self.prefix + window_id.encode()


WindowIds: TypeAlias = dict[StoredSeries, list[str]]
"""By series, the IDs of some of its windows, oldest first."""


def by_series(spaces: Iterable[bytes]) -> WindowIds:
    """Group spaces by their series. Each series is decoded once, because windows may be many."""
    grouped = defaultdict[tuple[bytes, str], list[str]](list)
    for space in sorted(spaces):
        prefix = shape_prefix(space)
        window_id = space.removeprefix(prefix).decode(errors="replace")
        grouped[prefix, name_of_id(window_id)].append(window_id)
    return {
        StoredSeries(decoded.generation, name, prefix): ids
        for (prefix, name), ids in grouped.items()
        if (decoded := decode_space(prefix)) is not None
    }


class MemberCount(NamedTuple):
    """The members of a window. Unless `is_exact`, it may have more."""

    members: int
    is_exact: bool


class TierCount(NamedTuple):
    """A league's members by tier. Unless `is_exact`, each tier may have more."""

    members: Counter[str]
    is_exact: bool


class Inventory:
    """The reads of one statement. A shard that fails to respond is not asked again.

    unknown_shards: the shards whose windows or tiers are missing from the results.
    """

    def __init__(self, services: Services) -> None:
        self._services = services
        self._shards = range(services.shards.count)
        self.unknown_shards: set[int] = set()

    async def spaces(self, board: str) -> set[bytes]:
        """The spaces of all generations of a board that have cells in any shard."""
        parts = await self._ask_all(SHARD_SPACES, board)
        self.unknown_shards.update(shard for shard in self._shards if parts[shard] is None)
        return {space for part in parts for space in part or ()}

    async def members(self, spaces: list[bytes]) -> dict[bytes, MemberCount]:
        """Count the members of some windows. Without every shard, a count is a lower bound."""
        if not spaces:
            return {}
        responses = await self._ask_all(SHARD_MEMBERS, spaces)
        parts = [part for part in responses if part is not None]
        counts = {}
        for index, space in enumerate(spaces):
            by_shard = [part[index] for part in parts]
            is_exact = len(parts) == len(responses) and max(by_shard) < MEMBERS_MAX
            counts[space] = MemberCount(sum(by_shard), is_exact)
        return counts

    async def tiers(self, league: BoardLeague, pages_max: int | None) -> TierCount:
        """Count a league's members by tier, reading at most `pages_max` pages in each shard."""
        parts = await asyncio.gather(
            *(self._tiers_in(shard, league, pages_max) for shard in self._shards)
        )
        members = sum((part.members for part in parts), Counter[str]())
        return TierCount(members, all(part.is_exact for part in parts))

    async def _tiers_in(self, shard: int, league: BoardLeague, pages_max: int | None) -> TierCount:
        members = Counter[str]()
        pages = 0
        after: bytes | None = DIVISIONS_MEMBER
        while after is not None and pages != pages_max:
            scan = TierScan(league.space, league.tier_slot, after, TIER_PAGE_CELLS)
            response = await self._ask(SHARD_COUNT, shard, scan)
            if response is None:
                self.unknown_shards.add(shard)
                break
            page, after = response
            members.update(page)
            pages += 1
        return TierCount(members, is_exact=after is None)

    async def _ask_all(
        self, call: ShardCall[Request, Response], request: Request
    ) -> list[Response | None]:
        async def ask(shard: int) -> Response | None:
            return await self._ask(call, shard, request)

        return await asyncio.gather(*map(ask, self._shards))

    async def _ask(
        self, call: ShardCall[Request, Response], shard: int, request: Request
    ) -> Response | None:
        """A shard's response; None if it gives none."""
        if shard in self.unknown_shards:
            return None
        is_own = shard == self._services.shards.own
        try:
            async with asyncio.timeout(None if is_own else SHARD_WAIT_S):
                return await call.run_in(self._services, shard, request)
        except (Refused, TimeoutError):
            return None


@SHARD_SPACES
async def _spaces_here(services: Services, board: str) -> list[bytes]:
    return await services.async_store.read(lambda view: view.spaces_of(board_prefix(board)))


@SHARD_MEMBERS
async def _members_here(services: Services, spaces: list[bytes]) -> list[int]:
    now_ms = services.board_now_ms()
    return await services.async_store.read(
        lambda snapshot: [_count_scored(snapshot, space, now_ms) for space in spaces]
    )


def _count_scored(snapshot: SqliteSnapshot, space: bytes, now_ms: int) -> int:
    """The members that an export with banned ones would list, up to MEMBERS_MAX.

    A count of the stored names would be too high: an erased member leaves its seat in a division,
    and a removed score leaves its cells. Scores that no definition describes count as 0.
    """
    decoded = decode_space(space)
    assert decoded is not None
    board = snapshot.state.catalog.find(decoded.board)
    exported = None if board is None else as_exported(board, decoded.generation)
    board_window = None if exported is None else window_in(exported, space, decoded.window)
    if board_window is None or board_window.board.scoring.sketched:
        return 0
    policy = policy_of(snapshot.state)
    rows = chain.from_iterable(scan_by_name(snapshot, board_window, b"", now_ms))
    scored = (
        row
        for row in rows
        if row.standing is not None and not policy.erases(row.member, board_window.scope)
    )
    return sum(1 for _ in islice(scored, MEMBERS_MAX))
