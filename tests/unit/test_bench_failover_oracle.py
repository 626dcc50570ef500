"""The failover benchmark's accounting of results."""

import json
from collections import Counter
from random import Random

import pytest

from bench.failover_load import Outcome, audit, plan
from bench.failover_plot import draw
from bench.mix import WRITE
from bench.requests import member
from bench.workload import first_score
from tests.unit.documents import page

RESULTS = [each for each in plan(Random(1), range(1), 10, 1, Counter()) if each.kind == WRITE][:3]


def scores(*counts):
    increase = sum(count * each.amount for count, each in zip(counts, RESULTS, strict=True))
    return {member(0): first_score(0) + increase}


@pytest.mark.parametrize(
    ("copy", "error", "lost", "doubled"),
    [
        (scores(1, 1, 1), "", [], []),
        (scores(1, 0, 1), "", [1], []),
        (scores(1, 1, 2), "", [], [2]),
        (scores(2, 0, 1), "", [1], [0]),
        (scores(2, 0, 1), "write: Unreachable", [], [0]),
        ({}, "", [0, 1, 2], []),
    ],
)
def test_audit_finds_lost_and_doubled_results_in_any_copy(copy, error, lost, doubled):
    writes = [Outcome(each, 0, 0, error=error) for each in RESULTS]
    expected = {RESULTS[index] for index in lost}, {RESULTS[index] for index in doubled}
    assert audit(writes, [scores(1, 1, 1), copy]) == expected


def test_the_published_plot_is_drawn_from_the_published_data():
    assert draw(json.loads(page("docs/failover.json"))) == page("docs/failover.svg")
