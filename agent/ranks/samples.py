"""Samples the shards of a window for histogram.py. One process does so and stores them in Redis.

Their age follows from the key's time to live, so the processes' clocks need not agree.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

import msgspec

from agent.boards.catalog import BoardWindow
from agent.ranks.client import RankClient
from agent.ranks.histogram import Histogram, Sample, sample_positions
from agent.ranks.keys import Keys, least_as_of, meta_of
from agent.ranks.scripts import Script
from agent.ranks.sorted_sets import SortedSets
from agent.ranks.steps import Step

FORMAT = 1  # part of the key; change it with `_Stored` or the sampled positions
REFRESH_MS, AGE_MAX_MS = 3_500, 5_000  # of samples: when they are replaced, and when they expire
CLAIM_MS = 2_000  # after which another process samples instead
# A call samples one shard, so that Redis serves reads in between. An overloaded process would not
# finish in time that way, so after HURRY_S it samples the rest in a few calls.
HURRY_S, HURRIED_CALLS = 0.5, 4
SHARE = Script("samples.lua")


class _Stored(NamedTuple):
    sample: Sample
    as_of: dict[str, int | None]


class Sampled(NamedTuple):
    """A histogram, what it includes, and when sampling began by this process's clock."""

    histogram: Histogram
    as_of: Mapping[str, int | None]
    taken_s: float


async def fetch_samples(
    sets: SortedSets, client: RankClient, board_window: BoardWindow, clock: Callable[[], float]
) -> Sampled | None:
    """Load recent samples, or take new ones; None while another process is taking them.

    Raises as `SortedSets.read` and `RankClient`.
    """
    meaning = repr((FORMAT, sets.owners, board_window.encoding.b, meta_of(board_window)))
    digest = hashlib.sha256(meaning.encode()).hexdigest()[:16]
    key = Keys().samples(board_window.board.name, board_window.redis_id, digest)
    ((node, _),) = await client.by_node([0])
    taken_s, stored = clock(), list[_Stored]()
    ttl_ms, packed, is_claimed = await SHARE.call(
        node, (key, f"{key}:claim"), ("get", AGE_MAX_MS - REFRESH_MS, CLAIM_MS)
    )
    if is_claimed:
        return None
    with suppress(msgspec.DecodeError):
        stored = msgspec.msgpack.decode(packed, type=list[_Stored])
    if len(stored) == len(sets.shards) and ttl_ms <= AGE_MAX_MS:
        taken_s -= (AGE_MAX_MS - ttl_ms) / 1000
    else:
        stored = []
        while rest := sets.shards[len(stored) :]:
            count = 1 if clock() < taken_s + HURRY_S else max(1, len(sets.shards) // HURRIED_CALLS)
            stored += await _sample(sets, board_window, rest[:count])
        if (ttl_ms := int(AGE_MAX_MS - 1000 * (clock() - taken_s))) > 0:
            await SHARE.call(node, (key,), ("put", ttl_ms, msgspec.msgpack.encode(stored)))
    histogram = Histogram(
        [each.sample for each in stored], shared=board_window.encoding.ties == "shared"
    )
    return Sampled(histogram, least_as_of(*(each.as_of for each in stored)), taken_s)


async def _sample(
    sets: SortedSets, board_window: BoardWindow, shards: Sequence[int]
) -> list[_Stored]:
    steps = [Step("sample", shard, sample_positions(len(sets.shards))) for shard in shards]
    reading = await sets.read(sets.source(board_window), steps, shards=shards)
    stored, sign = [], 1 if board_window.encoding.low else -1
    for shard, scores in zip(shards, reading.results, strict=True):
        keys, its_set = (
            [sign * reading.composite(shard, each) for each in scores],
            reading.sets[shard],
        )
        stored.append(_Stored(Sample(keys, its_set.size), dict(its_set.as_of)))
    return stored
