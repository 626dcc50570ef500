"""A rejection for the score range names the window whose total would leave it."""

import pytest

from agent.boards.definition import Definition
from agent.boards.windows.spec import WindowSpec
from agent.entry import Entry
from tests.unit.core_agents import DAY_MS, NOW_MS, keyed, three


@pytest.mark.parametrize("results", [None, "keep"])
@pytest.mark.parametrize("sign", [1, -1])
def test_range_rejection_names_its_window(results, sign):
    windows = (WindowSpec("week"), WindowSpec("day"))
    (agent,) = three(Definition(rule="sum", results=results, windows=windows), names="a")
    agent.write("b", keyed("k1", -sign * 10**8))
    tomorrow = NOW_MS + DAY_MS
    agent.write("b", keyed("k2", sign * 10**8, tomorrow), now_ms=tomorrow)
    entry = Entry("m", add=sign * 10**8, at=tomorrow, key="k3")
    error = agent.refused("b", entry, now_ms=tomorrow)
    assert error.code == "out_of_range"
    assert "'day:2026-12-01'" in error.text
