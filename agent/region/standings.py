"""Standings from SQLite: the exact time and the data of members on a page.

Requests that arrive together share one snapshot. Members of other shards are asked there.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Sequence
from functools import partial
from itertools import chain, islice
from operator import itemgetter

from agent.boards.catalog import BoardWindow
from agent.boards.rules.base import Standing
from agent.errors import Unavailable
from agent.projection.expected import read_standings
from agent.ranks.coalesce import LINGER_REQUESTS_MIN, Coalescer
from agent.ranks.reads import Ranked, Ranks
from agent.region.merged_ranks import ShardMembers, about
from agent.region.shard_client import ShardCall, Shards
from agent.store.readers import Readers

TOGETHER_MAX = 256  # requests of which the members are read in one snapshot
SHARD_STANDINGS: ShardCall[ShardMembers, list[Standing | None]]
SHARD_STANDINGS = ShardCall("standings", ShardMembers, list[Standing | None], is_read=True)

_Request = tuple[BoardWindow, Sequence[bytes]]
_Standings = list[Standing | None]


class Standings:
    """Reads members' standings; several requests share one snapshot. A reader has none."""

    def __init__(self, readers: Readers | None, shards: Shards, ranks: Ranks) -> None:
        self._ranks = ranks
        self._readers = readers
        self._shards = shards
        self._coalescer: Coalescer[tuple[int, bytes], _Request, _Standings] = Coalescer(
            self._ask, TOGETHER_MAX
        )

    async def of(self, placed: BoardWindow, shown: Sequence[Ranked]) -> list[Standing | None]:
        """The standing of each member; None where it adds nothing to the row or is unavailable."""
        standings: list[Standing | None] = [None] * len(shown)
        if placed.encoding.tick_ms == 1 and _are_complete(placed, shown):
            return standings
        members = [ranked.member.encode(errors="replace") for ranked in shown]
        if self._shards.count == 1 and self._readers is not None:
            if self._ranks.batch_size < LINGER_REQUESTS_MIN:  # sharing would save little
                return await self._read(placed, members)
            return await self.here(placed, members)
        if len(shown) == 1 or self._shards.count == 1:
            return await self._of_shard(placed, self._shards.of(shown[0].member), members)
        places: dict[int, list[int]] = {}
        for at, ranked in enumerate(shown):
            places.setdefault(self._shards.of(ranked.member), []).append(at)
        parts = (self._of_shard(placed, s, [members[i] for i in at]) for s, at in places.items())
        for at_each, part in zip(places.values(), await asyncio.gather(*parts), strict=True):
            for at, standing in zip(at_each, part, strict=True):
                standings[at] = standing
        return standings

    def here(self, placed: BoardWindow, members: Sequence[bytes]) -> Awaitable[_Standings]:
        """The standings of members of this shard."""
        return self._of_shard(placed, self._shards.own, members)

    def _of_shard(
        self, placed: BoardWindow, shard: int, members: Sequence[bytes]
    ) -> Awaitable[_Standings]:
        return self._coalescer.ask((shard, placed.space), (placed, members))

    def _read(self, placed: BoardWindow, members: Sequence[bytes]) -> Awaitable[_Standings]:
        assert self._readers is not None
        return self._readers.read_briefly(partial(read_standings, placed=placed, members=members))

    async def _ask(
        self, subject: tuple[int, bytes], requests: Sequence[_Request]
    ) -> list[_Standings]:
        """Read the members of all requests with one statement or one call."""
        shard, placed = subject[0], requests[-1][0]
        members = [*chain.from_iterable(map(itemgetter(1), requests))]
        if shard == self._shards.own:
            standings = await self._read(placed, members)
        else:
            try:
                request = ShardMembers(*about(placed), members)
                standings = await SHARD_STANDINGS.ask(self._shards, shard, request)
            except Unavailable:  # ranks are served anyway, with what Redis has
                standings = [None] * len(members)
        remaining = iter(standings)
        return [list(islice(remaining, len(names))) for _, names in requests]


def _are_complete(placed: BoardWindow, rows: Sequence[Ranked]) -> bool:
    """Whether rows with millisecond ticks have no data, and neither score nor time is clamped."""
    encoding = placed.encoding
    last_ms = encoding.epoch_ms + (1 << encoding.b - encoding.headroom) - 1
    return placed.definition.rule_type.register is None and all(
        not row.clamped and row.reached_ms and encoding.epoch_ms < row.reached_ms < last_ms
        for row in rows
    )
