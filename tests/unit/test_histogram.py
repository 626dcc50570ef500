"""Estimated ranks are less than 1 % off, however skewed the scores are, and while they move."""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter
from collections.abc import Callable
from itertools import product
from operator import itemgetter
from random import Random

import pytest

from agent.ranks.histogram import EXACT_RANKS, Histogram, Samples, sample_positions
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


def samples_of(shards, earlier=None):
    """Samples of sorted rows, with the rates since `earlier` ones that are a second older."""
    largest = max(shards, key=len)
    cuts = {largest[n][0] for n in sample_positions(len(shards)) if n < len(largest)}
    cuts = sorted({*cuts, *(earlier.checkpoints() if earlier else ())})
    counts = [[0, *(bisect_left(rows, (cut,)) for cut in cuts), len(rows)] for rows in shards]
    return Samples(cuts, counts).with_rates(earlier, 1.0) if earlier else Samples(cuts, counts)


def histogram_of(shards, *, shared):
    """The histogram of a window that had not been changing."""
    return Histogram(samples_of(shards, samples_of(shards)), shared=shared)


def sizes_of(shards):
    return dict(enumerate(map(len, shards)))


def estimate_of(histogram, key, shard, local_rank, sizes, age_s=1.0):
    ranks = histogram.estimate(shard, [(key, local_rank)], sizes, age_s)
    return ranks and ranks[0]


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
@pytest.mark.slow
def test_estimates_are_less_than_1_percent_off(board, shared: bool) -> None:
    (scores, sampled, shards, everything), drawn = board, Random(7)
    histogram = histogram_of(sampled, shared=shared)

    def rank_of(row: Row, among: list[Row]) -> int:
        return bisect_left(among, (row[0], -1) if shared else row) + 1

    guesses = list[float]()
    for row in drawn.sample(everything[EXACT_RANKS:], ASKED):
        home = row[1] % SHARDS
        rank = rank_of(row, everything)
        guess = estimate_of(histogram, row[0], home, rank_of(row, shards[home]), sizes_of(shards))
        if rank > EXACT_RANKS and guess is not None:
            guesses.append(abs(guess - rank) / rank)
    assert max(guesses, default=0.0) < 0.01
    # Where names decide among many of one score, ranks are read exactly.
    few = scores in ("few values", "two camps") and not shared
    assert len(guesses) > ASKED / 2 or few


@pytest.mark.parametrize("count", [2, 4, 16, 64])
@pytest.mark.parametrize("gain", [0, 100, 10**6])  # by every member, since the samples were taken
@pytest.mark.slow
def test_every_rank_of_a_staircase_is_within_1_percent(count, gain):
    rows = sorted((-(n + 10**6 * (n // 1000)), shard_of(b"m%d" % n, count)) for n in range(60_000))
    shards = [[row for row in rows if row[1] == shard] for shard in range(count)]
    histogram, local_ranks, estimated = histogram_of(shards, shared=False), [0] * count, 0
    sizes = sizes_of(shards)
    for rank, (key, shard) in enumerate(rows, 1):
        local_ranks[shard] += 1
        estimate = estimate_of(histogram, key - gain, shard, local_ranks[shard], sizes)
        if estimate is not None:
            estimated += 1
            assert rank > EXACT_RANKS
            assert abs(estimate - rank) < rank / 100
    assert gain or estimated > 45_000


@pytest.mark.parametrize(("joined", "estimated_min"), [(0, 75_000), (20, 65_000)])
def test_ties_of_100_members_are_estimated(joined, estimated_min):
    """`joined` members have entered at the top since the samples were taken."""
    rows = [(n // 100, shard_of(b"m%d" % n, 16)) for n in range(100_000)]
    shards = [[] for _ in range(16)]
    for row in rows[joined:]:
        shards[row[1]].append(row)
    histogram, local_ranks, estimated = histogram_of(shards, shared=False), [0] * 16, 0
    sizes = Counter(shard for _, shard in rows)
    for rank, (key, shard) in enumerate(rows, 1):
        local_ranks[shard] += 1
        if rank % 7 == 0 and (
            guess := estimate_of(histogram, key, shard, local_ranks[shard], sizes)
        ):
            estimated += 7
            assert abs(guess - rank) < rank / 100
    assert estimated > estimated_min


def spread(keys, count):
    """Sorted rows by shard, for keys in ascending order."""
    rows, shards = [*zip(keys)], [[] for _ in range(count)]
    for row, byte in zip(rows, Random(3).randbytes(len(rows)), strict=True):
        shards[byte % count].append(row)
    return shards


def test_the_estimates_of_a_shards_rows_are_strictly_ordered():
    shards = spread(range(200_000), 4)
    rows = [(key, rank) for rank, (key,) in enumerate(shards[1], 1)][10_000:]
    ranks = histogram_of(shards, shared=False).estimate(1, rows, sizes_of(shards), 0.0)
    assert ranks == sorted({*ranks})
    assert ranks == pytest.approx([key + 1 for key, _ in rows], rel=0.01)


def test_movement_between_samples_ends_estimates_before_the_shard_shows_it():
    before, after = spread(range(500, 50_000), 16), spread(range(50_000), 16)
    histogram = Histogram(samples_of(after, samples_of(before)), shared=False)
    (key,) = after[0][1_500]  # its rank worsens by 2% per second
    assert estimate_of(histogram, key, 0, 1_501, sizes_of(after), 0.0)
    assert estimate_of(histogram, key, 0, 1_501, sizes_of(after), 1.0) is None


def test_a_shard_that_stalls_while_the_others_grow_is_not_estimated():
    shards = spread(range(400_000), 4)
    histogram, sizes = histogram_of(shards, shared=False), sizes_of(shards)
    (key,) = shards[0][90_000]
    assert estimate_of(histogram, key, 0, 90_001, sizes)
    sizes |= {shard: sizes[shard] + 1_500 for shard in (1, 2, 3)}
    assert estimate_of(histogram, key, 0, 90_001, sizes) is None


@pytest.mark.parametrize("missed", [5_000, 20_000, 100_000])
def test_estimates_stay_within_1_percent_if_a_shard_has_missed_a_range_of_keys(missed):
    shards = spread(range(500_000), 4)
    shards[1] = [row for row in shards[1] if not 300_000 <= row[0] < 300_000 + missed]
    histogram, sizes = histogram_of(shards, shared=False), sizes_of(shards)
    errors = [
        abs(estimate / (1 + sum(bisect_left(each, rows[at]) for each in shards)) - 1)
        for shard, rows in enumerate(shards)
        for at in range(5_000, len(rows), 200)
        if (estimate := estimate_of(histogram, rows[at][0], shard, at + 1, sizes))
    ]
    assert len(errors) > 1_500
    assert max(errors) < 0.01


@pytest.mark.parametrize("tied", [3, 40, 5_000])
def test_equal_scores_share_their_estimate_in_all_shards(tied):
    shards = spread((n // tied for n in range(200_000)), 4)
    histogram, sizes, ranks = histogram_of(shards, shared=True), sizes_of(shards), []
    for key in sorted({n // tied for n in range(15_000, 200_000, 500)}):
        (rank,) = {
            estimate_of(histogram, key, shard, bisect_left(rows, (key,)) + 1, sizes)
            for shard, rows in enumerate(shards)
        }
        assert rank == pytest.approx(key * tied + 1, rel=0.01)
        ranks.append(rank)
    assert ranks == sorted({*ranks})
