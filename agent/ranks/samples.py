"""Samples the shards of a window for histogram.py. One process does so and stores them in Redis.

Their age follows from the key's time to live, so the processes' clocks need not agree.
"""

from __future__ import annotations

import hashlib
from bisect import bisect_left
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from itertools import accumulate
from statistics import median
from typing import NamedTuple

import msgspec

from agent.boards.catalog import BoardWindow
from agent.ranks.client import RankClient
from agent.ranks.histogram import Samples, sample_positions
from agent.ranks.keys import Keys, least_as_of, meta_of
from agent.ranks.scripts import Script
from agent.ranks.sorted_sets import SortedSets
from agent.ranks.steps import Step

FORMAT = 2  # part of the key; change it with `Samples`
AGE_MAX_MS = 5_000
# Samples are replaced once a typical rank has moved by MOVEMENT_MAX, within these limits.
REFRESH_MIN_MS, REFRESH_MS, MOVEMENT_MAX = 500, 3_500, 0.005
CLAIM_MS = 2_000  # after which another process samples instead
# Calls are short, so that Redis serves reads in between. An overloaded process would not finish in
# time that way, so after HURRY_S it counts the remaining shards in a few calls.
LOOKUPS_MAX, HURRY_S, HURRIED_CALLS = 96, 0.75, 4
# Most cuts serve the best 100,000 ranks, so a window with far more members gets every second one.
SPARSE_MEMBERS_MIN = 1_000_000
SHARE = Script("samples.lua")

_AsOf = Mapping[str, int | None]


class Sampled(NamedTuple):
    """Samples, what they include, and when sampling began by this process's clock."""

    samples: Samples
    as_of: _AsOf
    taken_s: float

    @property
    def due_s(self) -> float:
        """When the samples should be replaced."""
        rates = self.samples.rates
        interval_ms = 1000 * MOVEMENT_MAX / max(median(rates), 1e-9) if rates else 0
        return self.taken_s + min(max(REFRESH_MIN_MS, interval_ms), REFRESH_MS) / 1000


async def fetch_samples(
    sets: SortedSets,
    client: RankClient,
    board_window: BoardWindow,
    latest: Sampled | None,
    clock: Callable[[], float],
) -> Sampled | None:
    """Load the shared samples, and replace them if they are due and no other process does.

    `latest` are the caller's own, which serve for comparison if Redis has none.
    Raises as `SortedSets.read` and `RankClient`.
    """
    meaning = repr((FORMAT, sets.owners, board_window.encoding.b, meta_of(board_window)))
    digest = hashlib.sha256(meaning.encode()).hexdigest()[:16]
    key = Keys().samples(board_window.board.name, board_window.redis_id, digest)
    ((node, _),) = await client.by_node([0])
    keys, started_s = (key, f"{key}:claim"), clock()
    ttl_ms, packed, is_due = await SHARE.call(node, keys, ("get", CLAIM_MS))
    with suppress(msgspec.DecodeError):
        samples, as_of = msgspec.msgpack.decode(packed, type=tuple[Samples, _AsOf])
        if 0 < ttl_ms <= AGE_MAX_MS and _is_well_formed(samples, len(sets.shards)):
            latest = Sampled(samples, as_of, started_s - (AGE_MAX_MS - ttl_ms) / 1000)
    if not is_due:
        return latest
    sampled = await _sample(sets, board_window, latest, clock)
    if (ttl_ms := int(AGE_MAX_MS - 1000 * (clock() - sampled.taken_s))) > 0:
        due_ms = max(1, int(1000 * (sampled.due_s - clock())))
        await SHARE.call(node, keys, ("put", ttl_ms, due_ms, msgspec.msgpack.encode(sampled[:2])))
    return sampled


def _is_well_formed(samples: Samples, shards: int) -> bool:
    lengths = [len(counts) - 1 for counts in samples.counts]
    return lengths == [len(samples.cuts) + 1] * shards and len(samples.rates) in (0, lengths[0])


async def _sample(
    sets: SortedSets, board_window: BoardWindow, earlier: Sampled | None, clock: Callable[[], float]
) -> Sampled:
    taken_s, source, encoding = clock(), sets.source(board_window), board_window.encoding
    cuts = await _choose_cuts(sets, board_window)
    cuts = sorted({*cuts, *(earlier.samples.checkpoints() if earlier else ())})
    anchors = [divmod(cut if encoding.low else -cut, 1 << encoding.b) for cut in cuts]
    counts, times = list[Sequence[int]](), []
    while rest := sets.shards[len(counts) :]:
        shards, size = rest[:1], LOOKUPS_MAX
        if clock() >= taken_s + HURRY_S:
            shards, size = rest[: max(1, len(sets.shards) // HURRIED_CALLS)], len(cuts) + 1
        parts, sizes = [[0] for _ in shards], dict[int, int]()
        for start in range(0, max(1, len(cuts)), size):
            steps = [Step("counts", shard, anchors[start : start + size]) for shard in shards]
            reading = await sets.read(source, steps, shards=shards)
            times.append(reading.as_of)
            sizes = {shard: each.size for shard, each in reading.sets.items()}
            for part, result in zip(parts, reading.results, strict=True):
                part.extend(result or [0] * len(steps[0].subject))  # a shard without a set
        for shard, part in zip(shards, parts, strict=True):
            # Rows may have left between two calls.
            counts.append([*accumulate((*part, sizes[shard]), max)])
    samples = Samples(cuts, counts)
    if earlier and taken_s > earlier.taken_s:
        samples = samples.with_rates(earlier.samples, taken_s - earlier.taken_s)
    return Sampled(samples, least_as_of(*times), taken_s)


async def _choose_cuts(sets: SortedSets, board_window: BoardWindow) -> list[int]:
    """The sort keys at `sample_positions` in the largest shard."""
    source, sign = sets.source(board_window), 1 if board_window.encoding.low else -1
    reading = await sets.read(source, ())
    by_shard, stride = reading.sets, 2 if reading.total >= SPARSE_MEMBERS_MIN else 1
    shard = max(by_shard, key=lambda each: by_shard[each].size)
    positions = sample_positions(len(by_shard))
    positions = positions[: bisect_left(positions, by_shard[shard].size) : stride]
    cuts = []
    for start in range(0, len(positions), LOOKUPS_MAX):
        step = Step("sample", shard, positions[start : start + LOOKUPS_MAX])
        reading = await sets.read(source, [step], shards=[shard])
        cuts += [sign * reading.composite(shard, each) for each in reading.results[0]]
    return cuts
