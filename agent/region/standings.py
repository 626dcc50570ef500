"""Standings from SQLite: the exact time and the data of members on a page.

Requests that arrive together share one snapshot. Members of other shards are asked there.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from itertools import islice

from agent.boards.catalog import BoardWindow
from agent.boards.rules.base import Standing
from agent.errors import Unavailable
from agent.projection.expected import read_standings
from agent.ranks.coalesce import Coalescer
from agent.ranks.reads import Ranked
from agent.region.merged_ranks import ShardMembers, about
from agent.region.shard_client import ShardCall, Shards
from agent.store.readers import Readers
from agent.store.snapshot import SqliteSnapshot

TOGETHER_MAX = 256  # requests of which the members are read in one snapshot
SHARD_STANDINGS: ShardCall[ShardMembers, list[Standing | None]]
SHARD_STANDINGS = ShardCall("standings", ShardMembers, list[Standing | None], is_read=True)


class Standings:
    """Reads members' standings; several requests share one snapshot."""

    def __init__(self, readers: Readers, shards: Shards) -> None:
        self._readers = readers
        self._shards = shards
        self._coalescer: Coalescer[str, _Request, list[Standing | None]] = Coalescer(
            self._ask, TOGETHER_MAX
        )

    async def of(self, placed: BoardWindow, shown: Sequence[Ranked]) -> list[Standing | None]:
        """The standing of each member; None if SQLite has nothing of it."""
        members = [ranked.member.encode(errors="replace") for ranked in shown]
        if self._shards.count == 1:
            return await self.here(placed, members)
        places: dict[int, list[int]] = {}
        for at, ranked in enumerate(shown):
            places.setdefault(self._shards.of(ranked.member), []).append(at)
        parts = (self._of_shard(placed, s, [members[i] for i in at]) for s, at in places.items())
        standings: list[Standing | None] = [None] * len(shown)
        for at_each, part in zip(places.values(), await asyncio.gather(*parts), strict=True):
            for at, standing in zip(at_each, part, strict=True):
                standings[at] = standing
        return standings

    async def _of_shard(
        self, placed: BoardWindow, shard: int, members: list[bytes]
    ) -> list[Standing | None]:
        if shard == self._shards.own:
            return await self.here(placed, members)
        try:
            request = ShardMembers(*about(placed), members)
            return await SHARD_STANDINGS.ask(self._shards, shard, request)
        except Unavailable:  # the ranks are served all the same, from this shard's last top
            return [None] * len(members)

    async def here(self, placed: BoardWindow, members: Sequence[bytes]) -> list[Standing | None]:
        """As `of`, of members of this shard."""
        return await self._coalescer.ask("", (placed, members))

    async def _ask(self, _: str, requests: Sequence[_Request]) -> Sequence[list[Standing | None]]:
        def read(snapshot: SqliteSnapshot) -> list[list[Standing | None]]:
            """All members of one window with one statement: each costs this thread its turn."""
            by_space: dict[bytes, list[int]] = {}
            for at, (placed, _) in enumerate(requests):
                by_space.setdefault(placed.space, []).append(at)
            answers: list[list[Standing | None]] = [[]] * len(requests)
            for places in by_space.values():
                members = [member for at in places for member in requests[at][1]]
                standings = iter(read_standings(snapshot, requests[places[0]][0], members))
                for at in places:
                    answers[at] = list(islice(standings, len(requests[at][1])))
            return answers

        return await self._readers.read(read)


_Request = tuple[BoardWindow, Sequence[bytes]]
