"""Reads the exact scores, times and data that Redis lacks from the databases of members' shards."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Sequence
from functools import partial
from itertools import chain, islice
from operator import itemgetter

from agent.boards.catalog import BoardWindow
from agent.boards.rules.base import Standing
from agent.errors import Unavailable
from agent.projection.combined import combined_standings
from agent.projection.expected import read_standings
from agent.ranks.coalesce import Coalescer
from agent.region.merged_ranks import ShardMembers, window_reference
from agent.region.shard_client import ShardCall, Shards
from agent.shards import shard_of
from agent.store.async_store import AsyncStore

TOGETHER_MAX = 256  # requests per snapshot or call
SHARD_STANDINGS = ShardCall("standings", ShardMembers, list[Standing | None], is_read=True)

_Request = tuple[BoardWindow, Sequence[bytes]]
_Standings = list[Standing | None]


class Standings:
    """Concurrent requests share a snapshot or a call to a shard. A reader has no `async_store`."""

    def __init__(self, async_store: AsyncStore | None, shards: Shards) -> None:
        self._async_store = async_store
        self._shards = shards
        self._coalescer: Coalescer[tuple[int, bytes], _Request, _Standings] = Coalescer(
            self._read_together, TOGETHER_MAX
        )

    async def of(self, board_window: BoardWindow, members: Sequence[bytes]) -> _Standings:
        """The standing of each member; None if it has none or its shard is unreachable."""
        places: dict[int, list[int]] = {}
        for at, member in enumerate(members if self._shards.count > 1 else members[:1]):
            places.setdefault(shard_of(member, self._shards.count), []).append(at)
        if len(places) == 1:
            return await self._of_shard(board_window, next(iter(places)), members)
        standings: _Standings = [None] * len(members)
        parts = (
            self._of_shard(board_window, s, [members[i] for i in at]) for s, at in places.items()
        )
        for at_each, part in zip(places.values(), await asyncio.gather(*parts), strict=True):
            for at, standing in zip(at_each, part, strict=True):
                standings[at] = standing
        return standings

    def here(self, board_window: BoardWindow, members: Sequence[bytes]) -> Awaitable[_Standings]:
        """The standings of members of this shard."""
        return self._of_shard(board_window, self._shards.own, members)

    def _of_shard(
        self, board_window: BoardWindow, shard: int, members: Sequence[bytes]
    ) -> Awaitable[_Standings]:
        return self._coalescer.ask((shard, board_window.space), (board_window, members))

    async def _read_together(
        self, subject: tuple[int, bytes], requests: Sequence[_Request]
    ) -> list[_Standings]:
        shard, board_window = subject[0], requests[-1][0]
        members = [*chain.from_iterable(map(itemgetter(1), requests))]
        if self._async_store is not None and shard == self._shards.own:
            function = combined_standings if board_window.is_combined else read_standings
            read = partial(function, board_window=board_window, members=members)
            standings = await self._async_store.read_briefly(read)
        else:
            try:
                request = ShardMembers(*window_reference(board_window), members)
                standings = await SHARD_STANDINGS.ask(self._shards, shard, request)
            except Unavailable:  # ranks are served anyway, with what Redis has
                standings = [None] * len(members)
        remaining = iter(standings)
        return [list(islice(remaining, len(names))) for _, names in requests]
