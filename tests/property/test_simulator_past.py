"""Imports of the past count once, and neither cause nor prevent final standings."""

import pytest

from agent.boards.finals.protocol import certifiable
from agent.crdt import past_sums
from agent.finals import steps
from agent.region import past_windows
from tests.simulator import simulate

pytestmark = pytest.mark.slow

SEEDS = (304, 311)
SITUATIONS = {
    "past import during a split",
    "past import interrupted",
    "past row in a running window",
    "past row in an ended window",
    "past row repeated",
    "past row undone",
    "past window certified",
    "past window deleted",
    "past window expired",
    "past window unconfirmed",
    "shard crashed",
    "window expired",
}


def test_seeds_pass_and_include_every_situation():
    seen = set()
    for seed in SEEDS:
        report = simulate(seed, theme="shards")
        assert report.ok, f"{report.problems}\nrepeat it with: {report.command}"
        seen.update(report.faults)
    assert SITUATIONS - seen == set()


def certifiable_despite_ranges(window):
    return certifiable(window._replace(counted=window.counted._replace(past=())))


def ignoring(ignored):
    original = past_windows._Judge.cause

    def cause(judge, window):
        actual = original(judge, window)
        return None if actual == ignored else actual

    return cause


def adding_again(pair, target):
    return {pair._up_slot: (pair._up + target, pair._at_ms, b"")}


def keeping_the_amount(pair):
    return {pair._up_slot: (pair._up, pair._at_ms, past_sums.UNDONE)}


FAULTS = {
    "ranges ignored": (steps, "certifiable", certifiable_despite_ranges, "rows after its end"),
    "no unconfirmed": (past_windows._Judge, "cause", ignoring("unconfirmed"), "not certified"),
    "no certified": (past_windows._Judge, "cause", ignoring("certified"), "not certified"),
    "earlier sums ignored": (past_sums._Pair, "changed_to", adding_again, "import_conflict"),
    "undo ignored": (past_sums._Pair, "undone", keeping_the_amount, "the score"),
}


@pytest.mark.parametrize("fault", FAULTS)
def test_planted_fault_is_detected(monkeypatch, fault):
    owner, name, faulty, problem = FAULTS[fault]
    monkeypatch.setattr(owner, name, faulty)
    assert any(problem in str(simulate(seed, theme="shards").problems) for seed in SEEDS)
