"""Rank estimates with a known error bound, from samples of each shard's sorted set.

The two samples around a score bound its position in that shard, whatever the distribution. Their
sums bound the rank, and the midpoint is used only if it is close enough to both bounds.

Samples age. The member's live position in its own shard and the recent size of the window reveal
most changes since they were taken; the read then falls back to an exact rank.
"""

from __future__ import annotations

import math
from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from functools import cache
from typing import NamedTuple

EXACT_RANKS = 10_000  # ranks up to here are never estimated
STEP = 1.005  # between sampled positions
ERROR_MAX = 0.008  # leaves part of the promised 1% for changes that the checks cannot see
POSITION_MAX = 100_000_000


@cache
def sample_positions(shards: int) -> Sequence[int]:
    """The zero-based positions to sample in each shard."""
    positions = [EXACT_RANKS * 3 // (4 * shards)]
    while positions[-1] < POSITION_MAX:
        positions.append(int(positions[-1] * STEP) + 1)
    return positions


class Sample(NamedTuple):
    """A shard's size and its sort keys at `sample_positions`. A lower key is better."""

    keys: Sequence[int]
    size: int


class Histogram:
    """The samples of all shards. They are not merged, which would block the event loop."""

    def __init__(self, samples: Sequence[Sample], *, shared: bool) -> None:
        self._samples, self._shared = samples, shared
        self._positions = sample_positions(len(samples))
        self._total = sum(sample.size for sample in samples)
        self._bounds: dict[tuple[int, float], tuple[int, int]] = {}

    def _ahead_of(self, best: int, worst: float) -> tuple[int, int]:
        """The least and the most rows that outrank a row whose key is in this range."""
        if (best, worst) not in self._bounds:
            search, least, most = bisect_left if self._shared else bisect_right, 0, 0
            for keys, size in self._samples:
                start, end = bisect_left(keys, best), search(keys, worst)
                least += self._positions[start - 1] + 1 if start else 0
                most += self._positions[end] if end < len(keys) else size
            self._bounds[best, worst] = least, most
        return self._bounds[best, worst]

    def estimate(self, key: int, shard: int, local_rank: int, total: int) -> int | None:
        """Estimate a member's rank; None if it must be read exactly.

        Args:
            local_rank: the member's current rank within its own shard.
            total: the current size of the window.
        """
        keys = self._samples[shard].keys
        at = bisect_left(self._positions, local_rank - 1, hi=len(keys))
        if not at or bisect_right(keys, key) < at - 2 or bisect_left(keys, key) > at + 2:
            return None  # near the top, or too far from where its key was sampled
        if self._shared and keys[at - 1] < key and [*keys[at : at + 2]] == [key, key]:
            least, most = self._ahead_of(key, key)
        else:
            # The bounds cover both the member's key and the keys that were sampled around its
            # position, so they widen with any movement in its shard since then.
            worst = max(key, keys[at]) if at < len(keys) else math.inf
            least, most = self._ahead_of(min(key, keys[at - 1]), worst)
        error = (most - least + 1) // 2 + abs(total - self._total)
        if least * (1 - ERROR_MAX) < EXACT_RANKS or error > ERROR_MAX * least:
            return None
        return min(total, (least + most) // 2 + 1)
