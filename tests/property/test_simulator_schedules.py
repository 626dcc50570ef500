"""The simulator covers repeating seasons and `add` ranges, and its oracle detects faults."""

import pytest

from agent.boards import definition_changes
from agent.boards.rules.add_range import AddLimits
from agent.boards.windows.repeating import RepeatingSeason
from tests.simulator import simulate

pytestmark = pytest.mark.slow

WORKLOADS = {"entry in an occurrence", "entry in a gap", "entry outside the add range"}


def reports():
    return (simulate(seed, theme="windows") for seed in range(20))


def test_workloads_occur():
    missing = set(WORKLOADS)
    for report in reports():
        assert report.ok, f"{report.problems}\nrepeat it with: {report.command}"
        missing -= set(report.faults)
        if not missing:
            break
    assert not missing


def test_entry_counted_in_a_gap_is_detected(monkeypatch):
    monkeypatch.setattr(RepeatingSeason, "_find", RepeatingSeason._latest_started)
    assert any("season:cup" in str(report.problems) for report in reports())


def test_ignored_add_range_is_detected(monkeypatch):
    monkeypatch.setattr(AddLimits, "check", lambda *_: None)
    assert any("in spite of ['out_of_range']" in str(report.problems) for report in reports())


def ending_reports():
    return (simulate(seed, theme="windows") for seed in range(915, 975, 2))


def test_seasons_end_and_entries_skip_closed_boards():
    missing = {"end of a season changed", "entry skipped", "season extended", "season shortened"}
    missing.add("entry after a missed extension")
    for report in ending_reports():
        assert report.ok, f"{report.problems}\nrepeat it with: {report.command}"
        if not (missing := missing - set(report.faults)):
            break
    assert not missing


def test_end_that_changes_the_shape_is_detected(monkeypatch):
    monkeypatch.setattr(definition_changes, "first_ends_after", lambda *_: {})
    assert any("lost its scores" in str(report.problems) for report in ending_reports())


def test_move_of_a_past_end_is_detected(monkeypatch):
    check = definition_changes.first_ends_after
    monkeypatch.setattr(definition_changes, "first_ends_after", lambda *args: check(*args[:3], 0))
    assert any("once has changed its past" in str(report.problems) for report in ending_reports())
