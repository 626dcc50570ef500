"""A few seeds include every kind of request, and the oracles detect wrong results."""

from __future__ import annotations

from collections import Counter
from unittest import mock

import pytest

from agent.boards.rules.best_latest import Register
from agent.boards.score_format import ScoreFormat
from agent.crdt import compensation
from agent.replica import corrections
from tests.simulator import simulate

pytestmark = pytest.mark.slow

OPERATIONS = {
    "corrections": {
        "set done",
        "remove done",
        "correction already known",
        "corrected score checked",
        "score imported",
        "import superseded",
        "imported score checked",
        "discount done",
        "discounted score checked",
        "discounted and corrected score checked",
    },
    "formats": {
        "entry with decimals",
        "entry with columns",
        "result outside the best",
        "retraction with best_of",
        "result imported",
        "result imported again",
    },
    "reuse": {"reused key counted twice"},
}
SEEDS = {"corrections": (10, 23), "formats": (11, 24), "reuse": (12,)}


def reports_of(theme):
    return (simulate(seed, theme=theme) for seed in SEEDS[theme])


def assert_detected(theme, problem):
    assert any(problem in each for report in reports_of(theme) for each in report.problems)


@pytest.mark.parametrize("theme", OPERATIONS)
def test_seeds_include_every_operation(theme):
    seen = Counter()
    for report in reports_of(theme):
        assert report.ok, f"{report.problems}\nrepeat it with: {report.command}"
        seen.update(report.faults)
        if OPERATIONS[theme] <= seen.keys():
            break
    assert OPERATIONS[theme] - seen.keys() == set()


def test_compensation_that_ignores_a_second_duplicate_is_detected():
    with mock.patch.object(compensation, "union", return_value=None):
        assert_detected("reuse", " has ")


def test_correction_that_keeps_earlier_entries_is_detected():
    with mock.patch.object(corrections, "_with_offset", lambda *arguments: arguments[-1]):
        assert_detected("corrections", "is reported as")


def test_entry_lost_after_a_correction_is_detected():
    """Responses and cells agree here, so only the oracle of requests can notice."""
    count = Register._count_adjusted

    def as_retry(rule, counting, key, own, at_ms, **_):
        return count(rule, counting, key, own, at_ms or 0, retry=True)

    with mock.patch.object(Register, "_count_adjusted", as_retry):
        assert_detected("corrections", ", not {")


def test_swapped_columns_are_detected():
    show = ScoreFormat.show

    def swapped(score_format, stored):
        score = show(score_format, stored)
        if not score_format.columns:
            return score
        return dict(zip(score, reversed(score.values()), strict=True))

    with mock.patch.object(ScoreFormat, "show", swapped):
        assert_detected("formats", "shown as")
