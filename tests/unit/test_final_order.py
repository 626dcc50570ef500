"""The merged order of a sharded export is accepted only if one ranking rule explains it."""

from itertools import product
from random import Random

import pytest

from agent.finals.export_lines import RowLine
from cluster.commands.final_order import MergedOrder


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
        pytest.param([(2, "b", 5, 0, 0, 2), (2, "a", 5, 0, 0, 3)], id="falsely shared"),
        pytest.param([(2, "b", 5, 0, 0, 2), (3, "a", 5, 0, 0, 2)], id="falsely distinct"),
    ],
)
def test_altered_ties_are_rejected(tied):
    with pytest.raises(ValueError, match="order"):
        check([(1, "z", 9, 0, 0, 1), *tied])
