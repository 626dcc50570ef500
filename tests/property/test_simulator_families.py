"""Families stay exact under partitions, erasures, splits and concurrent resets of their boards."""

from collections import Counter

import pytest

from tests.simulator import simulate

pytestmark = pytest.mark.slow

SEEDS = (200, 201)
SITUATIONS = {
    "concurrent changes of a board",
    "entry for a retired board",
    "entry on both sides of a reset",
    "pair of an erased member",
}


def test_seeds_pass_and_include_every_situation():
    seen = Counter()
    for seed in SEEDS:
        report = simulate(seed, theme="shards")
        assert report.ok, f"{report.problems}\nrepeat it with: {report.command}"
        seen.update(report.faults)
    assert SITUATIONS - seen.keys() == set()


def test_erasure_that_ignores_pairs_is_detected(monkeypatch):
    monkeypatch.setattr("agent.boards.erasures.member_of", lambda name: name)
    assert any("is erased" in str(simulate(seed, theme="shards").problems) for seed in SEEDS)
