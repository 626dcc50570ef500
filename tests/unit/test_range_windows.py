"""A rejection that depends on a window's total names that window."""

import pytest

from agent.boards.definition import Definition
from agent.boards.rules import mean
from agent.boards.score_format import Column
from agent.boards.windows.spec import WindowSpec
from agent.entry import Entry
from tests.unit.core_agents import NOW_MS, three

WINDOWS = (WindowSpec("day"), WindowSpec("week"))
COLUMNS = (Column("points", min=0, max=9), Column("goals", min=0, max=9))
TUESDAY_MS = NOW_MS + 86_400_000


@pytest.mark.parametrize("results", [{}, {"results": "keep"}])
@pytest.mark.parametrize(
    ("options", "amount"),
    [({"rule": "sum", "columns": COLUMNS}, {"points": 1, "goals": 6}), ({"rule": "mean"}, 6)],
)
def test_the_full_window_is_named(monkeypatch, results, options, amount):
    monkeypatch.setattr(mean, "ENTRIES_MAX", 1)
    (agent,) = three(Definition(windows=WINDOWS, **options, **results), names="a")
    agent.write("b", Entry("m", add=amount, key="first", at=NOW_MS))
    entry = Entry("m", add=amount, key="second", at=TUESDAY_MS)
    error = agent.refused("b", entry, now_ms=TUESDAY_MS)
    assert error.code == "out_of_range"
    assert "in window 'week:2026-W49'" in error.detail


def test_a_full_counter_names_its_window():
    (agent,) = three(Definition(rule="mean", ties="member", windows=WINDOWS), names="a")
    agent.write("b", *[Entry("m", add=1_000_000)] * 4_294)
    error = agent.refused("b", Entry("m", add=1_000_000), now_ms=TUESDAY_MS)
    assert "in window 'week:2026-W49'" in error.detail


def test_a_trend_names_its_window():
    (agent,) = three(Definition(rule="trend", windows=WINDOWS), names="a")
    agent.write("b", Entry("m", add=2**53 - 1))
    error = agent.refused("b", Entry("m", add=1), now_ms=TUESDAY_MS)
    assert "in window 'week:2026-W49'" in error.detail
