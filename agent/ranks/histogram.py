"""Rank estimates with a known error bound, from samples of each shard's sorted set.

The two samples around a score bound its position in that shard, whatever the distribution. Their
sums bound the rank, and the midpoint is used only if it is close enough to both bounds.

Samples age. The member's live position in its own shard and the live size of the window reveal
most changes since they were taken; the read then falls back to an exact rank.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from functools import cache
from itertools import accumulate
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


class _Bounds(NamedTuple):
    """Between `least[i]` and `most[i]` rows precede a row that follows exactly `i` of `keys`."""

    keys: Sequence[int]
    least: Sequence[int]
    most: Sequence[int]

    def ahead_of(self, key: int, *, shared: bool) -> tuple[int, int]:
        index = bisect_left(self.keys, key)
        return self.least[index], self.most[index if shared else bisect_right(self.keys, key)]


class Histogram:
    """The samples of all shards, merged so that an estimate costs the same for any shard count."""

    def __init__(self, samples: Sequence[Sample], *, shared: bool) -> None:
        self._shared = shared
        self._total = sum(sample.size for sample in samples)
        self._shards = []
        for keys, size in samples:
            positions = sample_positions(len(samples))[: len(keys)]
            least = [0, *(position + 1 for position in positions)]
            self._shards.append(_Bounds(keys, least, [*positions, size]))
        steps = sorted(
            (key, each.least[i + 1] - each.least[i], each.most[i + 1] - each.most[i])
            for each in self._shards
            for i, key in enumerate(each.keys)
        )
        unsampled = sum(each.most[0] for each in self._shards)
        self._merged = _Bounds(
            [step[0] for step in steps],
            list(accumulate((step[1] for step in steps), initial=0)),
            list(accumulate((step[2] for step in steps), initial=unsampled)),
        )

    def estimate(self, key: int, shard: int, local_rank: int, total: int) -> int | None:
        """Estimate a member's rank; None if it must be read exactly.

        Args:
            local_rank: the member's current rank within its own shard.
            total: the current size of the window.
        """
        home, shared = self._shards[shard], self._shared
        start, end = bisect_left(home.keys, key), bisect_right(home.keys, key)
        if not start or not home.least[start] <= local_rank - 1 <= home.most[start]:
            return None
        if shared and end - start > 1:
            least, most = self._merged.ahead_of(key, shared=True)
        else:
            # Movement between two samples of the home shard goes unnoticed, so allow for it.
            least, most = self._merged.ahead_of(home.keys[start - 1], shared=shared)[0], self._total
            if start < len(home.keys):
                most = self._merged.ahead_of(home.keys[start], shared=shared)[1]
        error = (most - least + 1) // 2 + abs(total - self._total)
        if least < EXACT_RANKS or error > ERROR_MAX * least:
            return None
        return min(total, (least + most) // 2 + 1)
