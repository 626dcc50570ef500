"""What rank reads need only with shards: estimates and calls to other shards."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple, TypeAlias

import msgspec
from cachetools import TTLCache
from msgspec.structs import replace

from agent.boards.catalog import BoardWindow
from agent.config import Config
from agent.ranks.coalesce import Coalescer
from agent.ranks.histogram import (
    EXACT_RANKS,
    Histogram,
    Sample,
    sample_positions,
)
from agent.ranks.keys import least_as_of
from agent.ranks.rank_store import RankStore
from agent.ranks.reads import Ranks
from agent.ranks.sorted_sets import OwnShard, Watermarks
from agent.ranks.steps import Step
from agent.ranks.views import View
from agent.region.shard_client import ShardCall, Shards

HISTOGRAMS_MAX, HISTOGRAM_S = 100, 4.0  # windows, and how long their samples are used
WAITERS_MAX = 256  # reads that wait for one sampling


class ShardMembers(NamedTuple):
    """Members of a window, which is named by its ID and its board's generation and version."""

    board: str
    generation: int
    version: int
    window: str
    members: list[bytes]


class ShardSize(msgspec.Struct, array_like=True):
    """The size of a shard's sorted set, and what it includes. Older agents append more fields."""

    entries: tuple[()]
    total: int
    lsn: int
    as_of: Mapping[str, int | None]


SHARD_SIZE: ShardCall[ShardMembers, ShardSize]
SHARD_SIZE = ShardCall("size", ShardMembers, ShardSize, is_read=True)


def about(placed: BoardWindow) -> tuple[str, int, int, str]:
    """A window as calls to other shards name it."""
    board = placed.board
    return board.name, board.generation, board.version, placed.window.id


_Sampled: TypeAlias = tuple[Histogram, Mapping[str, int | None]]


class MergedRanks(Ranks):
    """Rank reads of a region with several shards."""

    def __init__(self, shards: Shards, *parts: Any) -> None:
        super().__init__(*parts)
        self._shards = shards
        self._histograms: TTLCache[object, _Sampled] = TTLCache(HISTOGRAMS_MAX, HISTOGRAM_S)
        self._sampling: Coalescer[object, BoardWindow, _Sampled] = Coalescer(
            self._sample, WAITERS_MAX
        )

    async def about(self, placed: BoardWindow, member: str, *, profiles: bool = False) -> View:
        """A member's rank: an estimate where that is within 1%, otherwise exact."""
        home, window = self._shards.of(member), about(placed)
        view = await self._run(placed, Step("local_rank", home, member.encode()), profiles)
        if view.member_at is None:
            return view
        if view.total > EXACT_RANKS:
            histogram, as_of = self._histograms.get(window) or await self._sampling.ask(
                window, placed
            )
            key = view.rows[0][0] if placed.encoding.low else -view.rows[0][0]
            rank = histogram.estimate(key, home, view.ranks[0], view.total)
            if rank is not None:
                reading = replace(view.reading, as_of=least_as_of(as_of, view.as_of))
                return View(reading, view.total, rank - 1, view.rows, (rank,), 0, exact=False)
        return await self.member(placed, member, 0, profiles=profiles)

    async def _sample(self, window: object, requests: Sequence[BoardWindow]) -> Sequence[_Sampled]:
        sampled = self._histograms.get(window)  # the previous batch may have just stored it
        if sampled is None:
            placed, shards = requests[0], self.sets.shards
            steps = [Step("sample", shard, sample_positions(len(shards))) for shard in shards]
            reading = await self.sets.read(self.sets.source(placed), steps, split=True)
            sign = 1 if placed.encoding.low else -1
            samples = [
                Sample(
                    [sign * reading.composite(shard, each) for each in scores],
                    reading.sets[shard].size,
                )
                for shard, scores in enumerate(reading.results)
            ]
            histogram = Histogram(samples, shared=placed.encoding.ties == "shared")
            sampled = self._histograms[window] = histogram, reading.as_of
        return [sampled] * len(requests)


def region_ranks(
    shards: Shards, config: Config, store: RankStore, own: OwnShard | None, watermarks: Watermarks
) -> Ranks:
    """The rank reads over all shards of a region; see `SortedSets` for the arguments."""

    async def ask_owner(placed: BoardWindow, shard: int) -> tuple[int, int]:
        size = await SHARD_SIZE.ask(shards, shard, ShardMembers(*about(placed), []))
        return size.total, size.lsn

    parts = config, store.reads, own, watermarks, store.replica
    ranks = Ranks(*parts) if shards.count == 1 else MergedRanks(shards, *parts)
    ranks.sets.ask_owner = ask_owner
    return ranks
