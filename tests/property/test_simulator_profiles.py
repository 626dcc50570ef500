"""The simulator's seeds exercise profiles, and its oracle detects a wrong order."""

from collections import Counter
from unittest import mock

import pytest

from agent.crdt import profile
from tests.property.test_simulator_workloads import assert_detected, reports_of
from tests.simulator.profile_events import THEME

pytestmark = pytest.mark.slow

OUTCOMES = {
    "profile set",
    "profile deleted",
    "profile superseded",
    "profile written behind a faster clock",
    "profile checked",
    "profile erased",
    "profile of an erased member rejected",
}


def test_seeds_include_every_outcome():
    seen = Counter()
    for report in reports_of(THEME):
        assert not report.problems
        seen.update(report.faults)
        if seen.keys() >= OUTCOMES:
            break
    assert OUTCOMES - seen.keys() == set()


def test_write_that_ignores_a_faster_clock_is_detected():
    written = profile.written
    with mock.patch.object(profile, "written", lambda _, *rest: written(None, *rest)):
        assert_detected(THEME, "the profile is")
