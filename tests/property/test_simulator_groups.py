"""Groups and seats follow the table of concurrent outcomes under every simulated fault."""

from collections import Counter
from unittest import mock

import pytest

from agent.crdt import group
from tests.simulator import simulate

pytestmark = pytest.mark.slow

SEED = 500
THEMES = ("boards", "corrections", "deadlines", "finals", "formats", "means", "windows")


def test_every_theme_converges_to_the_oracle():
    seen = Counter()
    for offset, theme in enumerate(THEMES):
        report = simulate(SEED + offset, theme=theme)
        assert report.ok, (report.command, report.problems)
        seen.update(report.faults)
    assert {"group changed", "member seated twice", "division full", "group in a final"} <= {*seen}


def test_groups_are_stored_alike_in_sqlite():
    report = simulate(SEED, theme="boards", store="sqlite", steps=80)
    assert report.ok, (report.command, report.problems)


def only_changes(current, name, *times, named=group.named):
    return None if current and current[2] == name else named(current, name, *times)


@pytest.mark.parametrize(
    ("function", "fault", "problem"),
    [
        ("named", only_changes, "Qb'country'"),
        (
            "seat",
            lambda division, now_ms, _replaced=None: (now_ms - 2**42, 0, division),
            "Ub'league'",
        ),
        ("division_name", lambda tier, _inc, number: b"%s/%d" % (tier, number), " members"),
    ],
)
def test_the_oracle_detects_faults(function, fault, problem):
    with mock.patch.object(group, function, fault):
        reports = (simulate(seed, theme="boards") for seed in range(508, 528))
        assert any(problem in each for report in reports for each in report.problems)
