"""The outcomes of entries and other corrections around a correction that keeps `data`."""

import pytest

from agent.boards.definition import Definition
from agent.crdt import body
from agent.entry import Entry
from agent.replica.corrections import Correct
from tests.unit.core_agents import NOW_MS, meet, three


def standing(agent):
    board = agent.state.catalog.board("b")
    found = board.scoring.standing_of(agent.store.snapshot().slots_of(board.space, b"ann"))
    return found and (found.score, body.unpack(found.data))


def played(rule):
    agents = three(Definition(rule=rule))
    agents[0].write("b", Entry("ann", score=90, data="ghost", at=NOW_MS - 1_000))
    meet(*agents)
    return agents


@pytest.mark.parametrize("rule", ["best", "latest"])
def test_winning_correction_decides_the_data(rule):
    agents = a, b, _ = played(rule)
    a.must(Correct("b", b"ann", 70, at_ms=NOW_MS, key=b"2"))
    b.must(Correct("b", b"ann", 80, at_ms=NOW_MS, key=b"1", data=body.pack("new", "data", 9)))
    meet(*agents)
    assert [*map(standing, agents)] == [(70, "ghost")] * 3
    a.must(Correct("b", b"ann", None))
    a.must(Correct("b", b"ann", 60))
    assert standing(a) == (60, None)


@pytest.mark.parametrize(("ahead_ms", "at"), [(0, NOW_MS), (0, None), (500, None)])
def test_later_entry_replaces_a_corrected_latest_score(ahead_ms, at):
    a, _, _ = played("latest")
    a.must(Correct("b", b"ann", 70, at_ms=NOW_MS + ahead_ms))
    a.write("b", Entry("ann", score=10, at=at))
    assert standing(a) == (10, None)


def test_only_a_better_entry_replaces_a_corrected_best_score():
    a, _, _ = played("best")
    a.must(Correct("b", b"ann", 70))
    a.write("b", Entry("ann", score=69, data="worse"))
    assert standing(a) == (70, "ghost")
    a.write("b", Entry("ann", score=71, data="better"))
    assert standing(a) == (71, "better")
