"""Estimated ranks are less than 1 % off, however skewed the scores are, and while they move."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable
from itertools import product
from operator import itemgetter
from random import Random

import pytest

from agent.ranks.histogram import EXACT_RANKS, Histogram, Sample, sample_positions
from agent.shards import shard_of

MEMBERS, SHARDS, ASKED = 200_000, 4, 500
SCORES: dict[str, Callable[[Random], float]] = {
    "even": lambda drawn: drawn.randrange(10**9),
    "skewed": lambda drawn: drawn.lognormvariate(8, 3),
    "a tail": lambda drawn: 1000 * drawn.paretovariate(0.8),
    "few values": lambda drawn: drawn.expovariate(0.5),
    "two camps": lambda drawn: drawn.choice((10, 10**9)) + drawn.gauss(0, 3),
}
Row = tuple[int, int]


def ranked(rows):
    """Sort rows that are in the order of their names; comparing only the scores is faster."""
    return sorted(rows, key=itemgetter(0))


def histogram_of(shards, *, shared):
    positions = sample_positions(len(shards))
    samples = [
        Sample([rows[n][0] for n in positions if n < len(rows)], len(rows)) for rows in shards
    ]
    return Histogram(samples, shared=shared)


@pytest.fixture(scope="module", params=[*product(SCORES, [0, MEMBERS // 200])], ids=str)
def board(request):
    """The shards when they were sampled; then shards and all rows after some members moved."""
    (scores, moved), drawn = request.param, Random(7)
    rows = [(-int(SCORES[scores](drawn)), name) for name in range(MEMBERS)]
    sampled = shards = [ranked(rows[at::SHARDS]) for at in range(SHARDS)]
    if moved:
        for name in drawn.sample(range(MEMBERS), moved):
            rows[name] = (-int(SCORES[scores](drawn)), name)
        shards = [ranked(rows[at::SHARDS]) for at in range(SHARDS)]
    return scores, sampled, shards, ranked(rows)


@pytest.mark.parametrize("shared", [True, False])
def test_estimates_are_less_than_1_percent_off(board, shared: bool) -> None:
    (scores, sampled, shards, everything), drawn = board, Random(7)
    histogram = histogram_of(sampled, shared=shared)

    def rank_of(row: Row, among: list[Row]) -> int:
        return bisect_left(among, (row[0], -1) if shared else row) + 1

    guesses = list[float]()
    for row in drawn.sample(everything[EXACT_RANKS:], ASKED):
        home = row[1] % SHARDS
        rank = rank_of(row, everything)
        guess = histogram.estimate(row[0], home, rank_of(row, shards[home]), MEMBERS)
        if rank > EXACT_RANKS and guess is not None:
            guesses.append(abs(guess - rank) / rank)
    assert max(guesses, default=0.0) < 0.01
    # Where names decide among many of one score, ranks are read exactly.
    few = scores in ("few values", "two camps") and not shared
    assert len(guesses) > ASKED / 2 or few


@pytest.mark.parametrize("count", [2, 4, 16, 64])
@pytest.mark.parametrize("gain", [0, 100, 10**6])  # by every member, since the samples were taken
def test_every_rank_of_a_staircase_is_within_1_percent(count, gain):
    rows = sorted((-(n + 10**6 * (n // 1000)), shard_of(b"m%d" % n, count)) for n in range(60_000))
    shards = [[row for row in rows if row[1] == shard] for shard in range(count)]
    histogram, local_ranks, estimated = histogram_of(shards, shared=False), [0] * count, 0
    for rank, (key, shard) in enumerate(rows, 1):
        local_ranks[shard] += 1
        estimate = histogram.estimate(key - gain, shard, local_ranks[shard], len(rows))
        if estimate is not None:
            estimated += 1
            assert rank > EXACT_RANKS
            assert abs(estimate - rank) < rank / 100
    assert gain or estimated > 45_000


@pytest.mark.parametrize(("joined", "estimated_min"), [(0, 75_000), (20, 65_000)])
def test_ties_of_100_members_are_estimated(joined, estimated_min):
    """`joined` members have entered at the top since the samples were taken."""
    rows = [(n // 100, shard_of(b"m%d" % n, 16)) for n in range(100_000)]
    shards = [[row for row in rows[joined:] if row[1] == shard] for shard in range(16)]
    histogram, local_ranks, estimated = histogram_of(shards, shared=False), [0] * 16, 0
    for rank, (key, shard) in enumerate(rows, 1):
        local_ranks[shard] += 1
        if rank % 7 == 0 and (guess := histogram.estimate(key, shard, local_ranks[shard], 100_000)):
            estimated += 7
            assert abs(guess - rank) < rank / 100
    assert estimated > estimated_min
