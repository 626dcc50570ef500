"""Standings: the exact time and the data of members on a page.

Requests that arrive together share one snapshot. Members of other shards are read from Redis if it
has their details, and otherwise requested from their shards.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Sequence
from functools import partial
from itertools import chain, islice
from operator import itemgetter

from redis.exceptions import RedisError

from agent.boards.catalog import BoardWindow
from agent.boards.rules.base import Standing
from agent.errors import Unavailable
from agent.projection.expected import read_standings
from agent.ranks.client import RankClient
from agent.ranks.coalesce import LINGER_REQUESTS_MIN, Coalescer
from agent.ranks.details import fetch_details, needs_details, sort_keys_suffice
from agent.ranks.reads import Ranked, Ranks
from agent.region.merged_ranks import ShardMembers, about
from agent.region.shard_client import ShardCall, Shards
from agent.shards import NO_SHARD, shard_of
from agent.store.readers import Readers

TOGETHER_MAX = 256  # requests of which the members are read in one snapshot
IN_REDIS = NO_SHARD - 1  # in place of a shard's number
SHARD_STANDINGS: ShardCall[ShardMembers, list[Standing | None]]
SHARD_STANDINGS = ShardCall("standings", ShardMembers, list[Standing | None], is_read=True)

_Request = tuple[BoardWindow, Sequence[bytes]]
_Standings = list[Standing | None]


class Standings:
    """Reads members' standings; several requests share one snapshot. A reader has none.

    details: the client of a Redis that has details, if `redis.details` is set.
    """

    def __init__(
        self, readers: Readers | None, shards: Shards, ranks: Ranks, details: RankClient | None
    ) -> None:
        self._details = details
        self._ranks = ranks
        self._readers = readers
        self._shards = shards
        self._coalescer: Coalescer[tuple[int, bytes], _Request, _Standings] = Coalescer(
            self._ask, TOGETHER_MAX
        )

    async def of(self, placed: BoardWindow, shown: Sequence[Ranked]) -> list[Standing | None]:
        """The standing of each member; None where it adds nothing to the row or is unavailable."""
        if sort_keys_suffice(placed) and _are_within_range(placed, shown):
            return [None] * len(shown)
        members = [ranked.member.encode(errors="replace") for ranked in shown]
        if self._shards.count == 1 and self._readers is not None:
            if self._ranks.batch_size < LINGER_REQUESTS_MIN:  # sharing would save little
                return await self._read(placed, members)
            return await self.here(placed, members)
        if self._details is None or not needs_details(placed):
            return await self._of_owners(placed, members)
        standings = await self._of_shard(placed, IN_REDIS, members)
        if missing := [at for at, standing in enumerate(standings) if standing is None]:
            stored = await self._of_owners(placed, [members[at] for at in missing])
            for at, standing in zip(missing, stored, strict=True):
                standings[at] = standing
        return standings

    async def _of_owners(self, placed: BoardWindow, members: Sequence[bytes]) -> _Standings:
        places = self._places(members)
        if len(places) == 1:
            return await self._of_shard(placed, next(iter(places)), members)
        standings: _Standings = [None] * len(members)
        parts = (self._of_shard(placed, s, [members[i] for i in at]) for s, at in places.items())
        for at_each, part in zip(places.values(), await asyncio.gather(*parts), strict=True):
            for at, standing in zip(at_each, part, strict=True):
                standings[at] = standing
        return standings

    def _places(self, members: Sequence[bytes]) -> dict[int, list[int]]:
        """The indexes of members, by shard."""
        places: dict[int, list[int]] = {}
        for at, member in enumerate(members):
            places.setdefault(shard_of(member, self._shards.count), []).append(at)
        return places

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

    async def _read_redis(self, placed: BoardWindow, members: Sequence[bytes]) -> _Standings:
        assert self._details is not None
        by_shard = {s: [members[i] for i in at] for s, at in self._places(members).items()}
        try:
            standings = await fetch_details(self._details, placed, by_shard)
        except (RedisError, OSError, Unavailable):
            return [None] * len(members)
        return [standings[member] for member in members]

    async def _ask(
        self, subject: tuple[int, bytes], requests: Sequence[_Request]
    ) -> list[_Standings]:
        """Read the members of all requests with one statement or one call."""
        shard, placed = subject[0], requests[-1][0]
        members = [*chain.from_iterable(map(itemgetter(1), requests))]
        if shard == IN_REDIS:
            standings = await self._read_redis(placed, members)
        elif shard == self._shards.own:
            standings = await self._read(placed, members)
        else:
            try:
                request = ShardMembers(*about(placed), members)
                standings = await SHARD_STANDINGS.ask(self._shards, shard, request)
            except Unavailable:  # ranks are served anyway, with what Redis has
                standings = [None] * len(members)
        remaining = iter(standings)
        return [list(islice(remaining, len(names))) for _, names in requests]


def _are_within_range(placed: BoardWindow, rows: Sequence[Ranked]) -> bool:
    """Whether neither the score nor the time of any row is clamped."""
    encoding = placed.encoding
    last_ms = encoding.epoch_ms + (1 << encoding.b - encoding.headroom) - 1
    return all(
        not row.clamped and row.reached_ms and encoding.epoch_ms < row.reached_ms < last_ms
        for row in rows
    )
