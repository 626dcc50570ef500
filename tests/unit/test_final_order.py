"""The merged order of a sharded export is accepted only if one ranking rule explains it."""

from functools import partial
from heapq import merge
from itertools import product
from random import Random

import pytest

from agent.boards.score_encoding import ScoreEncoding
from agent.finals.export_lines import RowLine
from cluster.commands.finals.order import MergedOrder


def check(rows):
    order = MergedOrder()
    for number, (rank, member, score, reached_ms, shard, shard_rank) in enumerate(rows):
        order.add(
            RowLine(number, rank, member, score, reached_ms, "", shard=shard, shard_rank=shard_rank)
        )


@pytest.mark.parametrize(
    ("low", "ties"), list(product((False, True), ("first", "last", "member", "shared")))
)
def test_only_sorted_scores_are_accepted(low, ties):
    random = Random(1)
    sign = {"first": 1, "last": -1}.get(ties, 0) * (1 if low else -1)
    members = [(f"m{n}", random.randrange(5), random.randrange(4_000), n % 3) for n in range(60)]
    members.sort(key=lambda m: (m[1], sign * (m[2] // 1_000), m[0]), reverse=not low)
    rows = []
    for index, (name, score, reached_ms, shard) in enumerate(members):
        above = [m[3] for m in members[:index] if ties != "shared" or m[1] != score]
        shown = name if index % 7 else None
        rows.append((len(above) + 1, shown, score, reached_ms, shard, above.count(shard) + 1))
    check(rows)
    with pytest.raises(ValueError, match="order"):
        check([rows[-1], *rows[:-1]])


@pytest.mark.parametrize(
    "tied",
    [
        pytest.param([(2, "a", 5, 0, 1, 1), (3, "b", 5, 0, 0, 2)], id="swapped"),
        pytest.param(
            [(2, "c", 5, 0, 0, 2), (2, "b", 5, 0, 0, 3), (4, "a", 5, 0, 0, 4)], id="partly shared"
        ),
    ],
)
def test_altered_ties_are_rejected(tied):
    with pytest.raises(ValueError, match="order"):
        check([(1, "z", 9, 0, 0, 1), *tied])


def plain_key(order, member):
    return member[0], order.composite(0, member[1]), member[2]


def ranked(members, order):
    rank, before = 0, None
    for place, member in enumerate(members, 1):
        if order.ties != "shared" or member[0] != before:
            rank = place
        before = member[0]
        yield (*member, rank)


@pytest.mark.parametrize("low", [False, True])
def test_shards_certified_under_other_ties_are_accepted(low):
    random, scores = Random(1), (1, 2, 2**60, 2**61)  # the last two are clamped in Redis
    bits = {"first": 20, "last": 20, "member": 0, "shared": 0}
    orders = [ScoreEncoding(ties, low, b, 0, 1_000) for ties, b in bits.items()]
    for merged, *certified in product(orders, repeat=3):
        parts = []
        for shard, order in enumerate(certified):
            names = [f"m{n}-{shard}" for n in range(20)]
            members = [(random.choice(scores), random.randrange(4_000), n, shard) for n in names]
            members.sort(key=partial(plain_key, order), reverse=not low)
            parts.append(ranked(members, order))
        rows = merge(*parts, key=partial(plain_key, merged), reverse=not low)
        check((rank, name, s, ms, *rest) for s, ms, name, *rest, rank in ranked(rows, merged))
