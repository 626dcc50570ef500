"""Maps a member's position in its own shard to its rank in the window, with an error bound.

Samples count, in every shard, the rows that outrank a common list of sort keys, the cuts. That
gives the exact rank at each cut. In between, the rank is interpolated from the member's current
position in its shard, so the estimate follows most changes since the samples were taken.
With shared ties it is interpolated from the key instead, so that all shards agree on it.

An estimate is used if either of two bounds is within 1%. The cuts around the member's key bound its
rank on any distribution. Further down, where cuts are far apart, the bound is statistical: names
are hashed to shards, so each shard is a random sample of the window.
"""

from __future__ import annotations

import math
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Mapping, Sequence
from functools import cache
from typing import NamedTuple

EXACT_RANKS = 10_000  # ranks up to here are never estimated
ERROR_MAX = 0.0095
DEVIATIONS = 4.5  # standard deviations in the statistical bound
GAP_MIN, GAP_MAX = 0.004, 0.1  # between cuts, relative to their rank
GAP_DEVIATION = 0.0008  # relative standard deviation of an estimate midway between two cuts
POSITION_MAX = 100_000_000
CHECKPOINTS = 32  # at least this many cuts are counted again in the next samples


@cache
def sample_positions(shards: int) -> Sequence[int]:
    """The zero-based positions in one shard whose keys become the cuts."""
    positions = [EXACT_RANKS * 3 // (4 * shards)]
    while (position := positions[-1]) < POSITION_MAX:
        gap = min(max(GAP_MIN, 4 * GAP_DEVIATION**2 * position), GAP_MAX)
        positions.append(position + max(1, round(gap * position)))
    return positions


class Samples(NamedTuple):
    """The distribution of a window. A lower sort key is better.

    cuts: distinct sort keys, in ascending order.
    counts: by shard: 0, the number of rows that outrank each cut, and the shard's size.
    rates: for each interval between two counts, the rows that pass it per second, relative to its
        rank. Empty if there were no earlier samples to compare with.
    """

    cuts: Sequence[int]
    counts: Sequence[Sequence[int]]
    rates: Sequence[float] = ()

    def checkpoints(self) -> Sequence[int]:
        """The cuts that the next samples must include for `with_rates`."""
        return self.cuts[:: max(1, len(self.cuts) // CHECKPOINTS)]

    def with_rates(self, earlier: Samples, elapsed_s: float) -> Samples:
        """Add the rates of movement since earlier samples."""
        keys, rates = [*earlier.checkpoints(), math.inf], []
        for key in keys:
            now, then = bisect_left(self.cuts, key) + 1, bisect_left(earlier.cuts, key) + 1
            changes = [a[now] - b[then] for a, b in zip(self.counts, earlier.counts, strict=True)]
            # Moves in both directions cancel in the sum, but show in the variance between shards.
            net = sum(changes)
            gross = sum((each - net / len(changes)) ** 2 for each in changes)
            rank = max(EXACT_RANKS, sum(counts[now] for counts in self.counts))
            rates.append(max(abs(net), gross) / rank / elapsed_s)
        following = (bisect_left(keys, cut) for cut in (*self.cuts, math.inf))
        return self._replace(rates=[max(rates[max(0, at - 1) : at + 1]) for at in following])


class Histogram:
    """Estimates ranks from samples that have rates."""

    def __init__(self, samples: Samples, *, shared: bool) -> None:
        self._cuts, self._counts, self._rates = samples
        self._shared = shared
        self._ahead = [*map(sum, zip(*samples.counts, strict=True))]

    def estimate(
        self, shard: int, rows: Iterable[tuple[int, int]], sizes: Mapping[int, int], age_s: float
    ) -> list[int] | None:
        """Estimate the ranks of rows of one shard; None if any must be read exactly.

        Among the rows, a higher local rank always gets a higher estimate.

        Args:
            rows: each row's sort key and its current rank within the shard.
            sizes: of all shards, at one recent moment.
        """
        counts, ahead, shards = self._counts[shard], self._ahead, len(self._counts)
        growth = sum(sizes.values()) - ahead[-1]
        # The growth that this shard does not reflect, for example because it has stalled.
        skew = abs(growth - shards * (sizes[shard] - counts[-1]))
        ranks, key_of_rank = [], dict[int, int]()
        for key, local_rank in rows:
            expected, variance = self._interpolate(counts, local_rank)
            start = bisect_right(self._cuts, key)
            rank = expected
            if self._shared:
                rank = self._shared_rank(key, start)
                rank += rank * growth // max(1, ahead[-1])
            end = start if self._shared and start and self._cuts[start - 1] == key else start + 1
            moved = max(
                rank * self._rates[start] * age_s,
                rank * abs(growth) / max(1, ahead[-1]),
                shards * max(counts[start] + 1 - local_rank, local_rank - 1 - counts[end]),
            )
            by_key = max(rank - ahead[start], ahead[end] + 1 - rank) + 2 * moved
            by_position = abs(rank - expected) + DEVIATIONS * math.sqrt(
                variance + 2 * shards * moved
            )
            error = min(by_key, by_position) + skew
            if rank - error <= EXACT_RANKS or error > ERROR_MAX * rank:
                return None
            if self._shared and key_of_rank.setdefault(rank, key) != key:
                return None  # different scores would look tied
            ranks.append(rank)
        return ranks

    def _shared_rank(self, key: int, start: int) -> int:
        """The rank of a key that follows `start` cuts. After the last cut, it is extrapolated."""
        cuts, ahead, at = self._cuts, self._ahead, min(start, len(self._cuts) - 1)
        if at < 1:
            return ahead[start] + 1
        offset = (key - cuts[at - 1]) * (ahead[at + 1] - ahead[at]) // (cuts[at] - cuts[at - 1])
        return min(ahead[at] + offset + 1, ahead[-1])

    def _interpolate(self, counts: Sequence[int], local_rank: int) -> tuple[int, float]:
        """The expected rank of a shard's row at the time of sampling, and its variance."""
        ahead, shards, at = self._ahead, len(self._counts), bisect_left(counts, local_rank)
        if at == len(counts):
            offset = shards * (local_rank - counts[-1])
            return ahead[-1] + offset, shards * offset
        gap, local_gap = ahead[at] - ahead[at - 1] + 1, counts[at] - counts[at - 1] + 1
        offset = (local_rank - counts[at - 1]) * gap // local_gap
        variance = max(shards, gap / local_gap) * (offset * (gap - offset) / gap + shards)
        if gap > 2 * GAP_MAX * ahead[at]:
            variance *= 4  # a large tie is in name order, and consecutive names hash less evenly
        # A shard is not a random sample where it has missed writes. Interpolating the two adjacent
        # cuts, whose ranks are known, reveals about half of the resulting error.
        for cut in range(max(1, at - 1), min(at + 1, len(counts) - 1)):
            share = (counts[cut] - counts[cut - 1]) / (counts[cut + 1] - counts[cut - 1])
            miss = ahead[cut - 1] + share * (ahead[cut + 1] - ahead[cut - 1]) - ahead[cut]
            variance = max(variance, (2 * miss / DEVIATIONS) ** 2)
        return ahead[at - 1] + offset, variance
