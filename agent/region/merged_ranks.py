"""What rank reads need only with shards: estimates and calls to other shards."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple, TypeAlias

from cachetools import TTLCache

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
from agent.ranks.reads import QUERIES_MAX, Ranked, Ranks, View
from agent.ranks.sorted_sets import OwnShard, Step, Watermarks
from agent.region.shard_client import ShardCall, Shards

HISTOGRAMS_MAX, HISTOGRAM_S = 100, 4.0  # windows, and how long theirs are used


class ShardMembers(NamedTuple):
    """Members of a window, which is named by its ID and its board's generation and version."""

    board: str
    generation: int
    version: int
    window: str
    members: list[bytes]


SHARD_SIZE: ShardCall[ShardMembers, View] = ShardCall("size", ShardMembers, View, is_read=True)


def about(placed: BoardWindow) -> tuple[str, int, int, str]:
    """A window as other shards are asked about it."""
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
            self._sample, QUERIES_MAX
        )

    async def about(self, placed: BoardWindow, member: str, *, details: bool = True) -> View:
        """A member's rank: an estimate where that is within 1%, otherwise exact."""
        view = await self.run(placed, self._member_step("local_rank", member), details=details)
        row, window = view.member, about(placed)
        if row is None:
            return view
        if view.total > EXACT_RANKS:
            histogram, as_of = self._histograms.get(window) or await self._sampling.ask(
                window, placed
            )
            key = row.composite if placed.encoding.low else -row.composite
            rank = histogram.estimate(key, self._shards.of(member), row.rank, view.total)
            if rank is not None:
                row, as_of = Ranked(rank, *row[1:]), least_as_of(as_of, view.as_of)
                return View((row,), view.total, view.lsn, as_of, rank - 1, row, exact=False)
        return await self.member(placed, member, 0, details=details)

    async def _sample(self, window: object, requests: Sequence[BoardWindow]) -> Sequence[_Sampled]:
        sampled = self._histograms.get(window)  # the previous batch may have just stored it
        if sampled is None:
            placed, shards = requests[0], self.sets.shards
            steps = [Step("sample", shard, sample_positions(len(shards))) for shard in shards]
            reading = await self.sets.read(placed, steps, shards, split=True)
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
        view = await SHARD_SIZE.ask(shards, shard, ShardMembers(*about(placed), []))
        return view.total, view.lsn

    parts = config, store.reads, own, watermarks, store.replica
    ranks = Ranks(*parts) if shards.count == 1 else MergedRanks(shards, *parts)
    ranks.sets.ask_owner = ask_owner
    return ranks
