"""Merges count each entry once under partitions, crashes and splits."""

from collections import Counter
from itertools import count

import pytest

from agent.boards.rules import merge
from tests.simulator import simulate

pytestmark = pytest.mark.slow

SEEDS = (410, 406)
SITUATIONS = {
    "merge between shards",
    "merge during a split",
    "merge in an isolated region",
    "merge in one shard",
    "merge interrupted",
    "merge of a closed bucket",
    "merge of a tier",
}


def test_seeds_pass_and_include_every_situation():
    seen = Counter()
    for seed in SEEDS:
        report = simulate(seed, theme="shards")
        assert report.ok, f"{report.problems}\nrepeat it with: {report.command}"
        seen.update(report.faults)
    assert SITUATIONS - seen.keys() == set()


def test_a_credit_that_counts_twice_is_detected(monkeypatch):
    slot, calls = merge.credit_slot, count()
    monkeypatch.setattr(merge, "credit_slot", lambda _, *rest: slot(bytes(next(calls) % 2), *rest))
    problems = str(simulate(SEEDS[0], theme="shards").problems)
    assert "on sum, not" in problems
    assert "on recent-sum, not" in problems
