"""The concurrent outcomes of an erasure and the counter with the same name."""

from itertools import permutations

import pytest

from agent.backups.erasure_list import ErasureList
from agent.boards.definition import COUNTERS
from agent.boards.erasures import Erasures, id_of, key_cell, tombstone_cell
from agent.crdt.cell import Row
from agent.entry import Entry
from agent.errors import Conflict, MemberErased
from agent.replica.collection import DeleteCells
from agent.replica.features import FEATURES
from agent.replica.moderation import Erase
from agent.replica.ring_changes import Announce
from tests.unit.core_agents import DAILY, KEY_16, NOW_MS, check_equal, meet, three

NAME = b"42"
RELEASED_KEY = bytes(range(16))


def erase_as_released(agent):
    """Receive the cells of an erasure by 0.10.0."""
    cells = [key_cell(RELEASED_KEY), (tombstone_cell(id_of(NAME, RELEASED_KEY)), (1, NOW_MS, NAME))]
    agent.take(*(Row(*key, *value, 909, seq) for seq, (key, value) in enumerate(cells, 1)))


def settle(agents):
    for _ in range(2):
        meet(*agents)
        for agent in agents:
            agent.must(DeleteCells(tuple(row.key for row in agent.rows())))
    check_equal(agents)


def value(agent, board=COUNTERS):
    key = agent.state.catalog.board(board).space, NAME
    return sum(total.score for total in agent.store.snapshot().totals_of([key]).values())


@pytest.mark.parametrize("order", [*permutations(range(3))])
def test_concurrent_increments_count(order):
    agents = a, b, c = three(DAILY)
    a.write("b", Entry("42", add=9))
    a.write(COUNTERS, Entry("42", add=1))
    a.must(Erase(NAME, KEY_16))
    b.write(COUNTERS, Entry("42", add=2, key="k", at=NOW_MS))
    c.write(COUNTERS, Entry("42", add=2, key="k", at=NOW_MS))
    settle([agents[index] for index in order])
    c.write(COUNTERS, Entry("42", add=4))
    settle(agents)
    assert [(value(agent), value(agent, "b")) for agent in agents] == [(7, 0)] * 3


@pytest.mark.parametrize("is_also_erased_today", [False, True])
def test_erasure_by_a_release_still_covers_the_counter(is_also_erased_today):
    agents = a, b, _ = three(DAILY)
    b.write(COUNTERS, Entry("42", add=2))
    if is_also_erased_today:
        b.must(Erase(NAME, KEY_16))
    for agent in agents:
        erase_as_released(agent)
    a.must(Erase(b"43", KEY_16))
    settle(agents)
    for agent in agents:
        assert value(agent) == 0
        assert isinstance(agent.refused(COUNTERS, Entry("42", add=1)), MemberErased)
        agent.write(COUNTERS, Entry("43", add=1))
        assert agent.state.erased.key == RELEASED_KEY  # which salts the final standings


def test_erasure_waits_for_an_agent_that_would_delete_the_counter():
    a, b, _ = three(DAILY)
    b.must(Announce("b", "http://b", features=FEATURES - {"kept_counters"}))
    a.pull(b)
    (answer,) = a.run(Erase(NAME, KEY_16))
    assert isinstance(answer, Conflict)
    assert (answer.code, len(a.state.erased)) == ("feature_unsupported", 0)


def test_restored_erasure_keeps_the_counter():
    (a,) = three(DAILY, names="a")
    a.must(Erase(NAME, KEY_16))
    (tombstone,) = a.state.erased.all()
    stored = ErasureList(keys=tuple(a.state.erased.keys), tombstones=tombstone.id + bytes(8))
    restored = Erasures().with_rows(stored.missing_rows(Erasures()))
    assert (restored.closed(NAME), restored.in_scope(COUNTERS).closed(NAME)) == (True, False)
