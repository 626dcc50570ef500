"""Windows that were removed from a definition are collected once all agents acknowledge it."""

import pytest

from agent.boards.definition import Definition
from agent.boards.due_marks import REMOVED_KEEP_MS, due_marks
from agent.boards.windows.spec import WindowSpec
from agent.crdt.slot import Kind
from agent.entry import Entry
from tests.unit.core_agents import DAILY, DAY_MS, NOW_MS, TODAY, CoreAgent, check_equal, meet, three

LATER_MS = NOW_MS + REMOVED_KEEP_MS + 10


def only(*names, rule="sum"):
    return Definition(rule=rule, windows=tuple(map(WindowSpec, names)))


def set_due_marks(agents, now_ms):
    for agent in agents * 4:
        state, spaces = agent.state, agent.store.snapshot().spaces()
        names = state.ring.names()
        agent.set_marks(
            *due_marks(spaces, state.catalog, state.marks, agent.name, names, state.vv, now_ms)
        )
        meet(*agents, now_ms=now_ms)


@pytest.mark.parametrize(("removed", "kept"), [(TODAY, "all"), ("all", TODAY)])
def test_a_removed_window_is_collected_after_every_agent_acknowledges(removed, kept):
    a, b = three(DAILY, names="ab")
    b.write("b", Entry("m", add=1))
    space, marks_series = a.space("b", removed), [each.marks for each in a.board("b").counted]
    a.define("b", only(kept.partition(":")[0]))
    set_due_marks([a, b], NOW_MS + 1)
    set_due_marks([a], LATER_MS)  # b behaves like version 0.1
    meet(a, b)
    assert not a.state.marks.collects(space)
    assert all(a.state.marks.window(Kind.CLOSE, each, "a") != removed for each in marks_series)
    set_due_marks([a, b], LATER_MS)
    check_equal([a, b])
    assert b.state.marks.collects(space)
    assert not b.state.marks.collects(b.space("b", kept))
    assert not b.state.aside


def test_a_series_that_is_added_again_counts_and_expires_normally():
    a, b = three(DAILY, names="ab")
    a.write("b", Entry("m", add=1))
    set_due_marks([a, b], NOW_MS)
    a.define("b", only("all"))
    set_due_marks([a, b], LATER_MS)
    a.define("b", DAILY, LATER_MS)
    assert a.one("b", Entry("m", add=2), NOW_MS + DAY_MS)[0] == {"all": 3, "day:2026-12-01": 2}
    set_due_marks([a, b], NOW_MS + 30 * DAY_MS)
    check_equal([a, b])
    assert b.state.marks.collects(b.space("b", "day:2026-12-01"))


def test_a_removal_that_is_overruled_loses_nothing():
    a, b = three(DAILY, names="ab")
    a.write("b", Entry("m", add=1))
    a.define("b", only("day"))
    set_due_marks([a], LATER_MS)
    b.define("b", only("all", "day", "week"), NOW_MS + 1)
    set_due_marks([a, b], LATER_MS)
    assert a.one("b", Entry("m", add=2), LATER_MS)[0]["all"] == 3


def test_entries_of_an_overruled_definition_are_kept():
    a, b = CoreAgent("a"), CoreAgent("b")
    a.define("b", only("all"))
    a.write("b", Entry("m", add=1))
    space = a.space("b", "all")
    b.define("b", only("all", rule="best"), NOW_MS + 1)
    meet(a, b)
    set_due_marks([a, b], LATER_MS)
    assert a.board("b").overruled
    assert not a.state.marks.collects(space)
