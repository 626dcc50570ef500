"""No acknowledged entry is lost when agents change a board concurrently.

In the model, an acknowledged entry counts only in the generation and under the definition that its
agent had at the time. All agents must converge to that state.
"""

from __future__ import annotations

from collections import defaultdict
from random import Random
from typing import TypeAlias

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from agent.boards.catalog import Board
from agent.boards.definition import Definition, ScoreRange
from agent.boards.windows.spec import WindowSpec
from agent.crdt.cell import Value
from agent.crdt.space import is_own
from agent.entry import Entry
from agent.errors import Conflict, NotFound, Refused
from agent.replica.board_changes import Define, Reset, Retire
from agent.replica.operation import Operation, Written
from tests.unit.core_agents import DAILY, NOW_MS, CoreAgent, check_equal, meet, three, write

SUM = Definition(rule="sum")
WIDE = ScoreRange(-1_000, 1_000)  # no run exceeds this range
DEFINITIONS = (
    SUM,
    Definition(rule="sum", ties="last", score=WIDE),
    Definition(rule="sum", order="low"),
    DAILY,
    Definition(rule="best", score=WIDE),
    Definition(rule="best", order="low", windows=(WindowSpec("day"),), score=WIDE),
)
Model: TypeAlias = dict[bytes, dict[bytes, list[int]]]
"""Space -> member -> acknowledged amounts or scores."""

ACTIONS = st.lists(
    st.tuples(
        st.integers(0, 2),
        st.sampled_from(
            ["write", "write", "write", "pull", "pull", "define", "reset", "reset to", "retire"]
        ),
        st.sampled_from(DEFINITIONS),
    ),
    min_size=4,
    max_size=30,
)


def spaces_of(board: Board) -> list[tuple[bytes, str]]:
    """The space and ID of each window in which an entry at NOW_MS counts."""
    spaces = []
    for counted in board.counted:
        window = counted.series.at(NOW_MS)
        assert window is not None
        if window.start_ms >= counted.opens_ms:
            spaces.append((counted.space_of(window), window.id))
    return spaces


def write_at(agent: CoreAgent, member: str, number: int, model: Model) -> None:
    """Write an entry, and add it to the model if it is acknowledged."""
    board = agent.state.catalog.find("b")
    rule = None if board is None or board.definition is None else board.definition.rule
    entry = Entry(member, add=number) if rule == "sum" else Entry(member, score=number)
    (response,) = agent.run(write("b", entry))
    if isinstance(response, Refused):
        assert board is None or board.definition is None or not spaces_of(board), response
        return
    assert isinstance(response, Written)
    assert board is not None
    spaces = spaces_of(board)
    assert set(response.scores[0][0]) == {window for _, window in spaces}
    for space, _ in spaces:
        model[space][member.encode()].append(number)


def change_at(agent: CoreAgent, operation: Operation) -> None:
    """Change the board, and check that a rejection changes nothing."""
    before = agent.cells()
    (response,) = agent.run(operation)
    if isinstance(response, Refused):
        assert isinstance(response, Conflict | NotFound), response
        assert agent.cells() == before


def scores_in(agent: CoreAgent, shapes: dict[bytes, Definition]) -> dict[tuple[bytes, bytes], int]:
    """All scores by (space, member), computed from the cells alone."""
    cells: dict[tuple[bytes, bytes], list[tuple[bytes, Value]]] = defaultdict(list)
    for (space, member, slot), value in agent.cells().items():
        if not is_own(space):
            cells[space, member].append((slot, value))
    scores = {}
    for key, slots in cells.items():
        standing = shapes[key[0]].scoring.standing_of(slots)
        assert standing is not None
        scores[key] = standing.score
    return scores


def assert_matches_model(
    agents: list[CoreAgent], model: Model, shapes: dict[bytes, Definition]
) -> None:
    """Assert that every agent has exactly the acknowledged entries in every space."""
    check_equal(agents)
    expected = {}
    for space, members in model.items():
        definition = shapes[space]
        for member, numbers in members.items():
            if definition.rule == "sum":
                expected[space, member] = sum(numbers)
            else:
                expected[space, member] = min(numbers) if definition.low else max(numbers)
    for agent in agents:
        assert scores_in(agent, shapes) == expected
        assert agent.state.catalog.find("b") == agents[0].state.catalog.find("b")


@settings(max_examples=60)
@given(ACTIONS, st.randoms(use_true_random=False))
def test_every_acknowledged_entry_counts_where_it_was_written(
    actions: list[tuple[int, str, Definition]], rng: Random
) -> None:
    agents = three(SUM)
    model: Model = defaultdict(lambda: defaultdict(list))
    shapes: dict[bytes, Definition] = {}
    generations = [0, 0, 0]
    for number, (index, action, new) in enumerate(actions):
        agent = agents[index]
        match action:
            case "write":
                board = agent.state.catalog.find("b")
                if board is not None and board.definition is not None:
                    shapes |= dict.fromkeys((s for s, _ in spaces_of(board)), board.definition)
                write_at(agent, rng.choice("pq"), number % 7 - 2, model)
            case "pull":
                agent.pull(rng.choice([peer for peer in agents if peer is not agent]))
            case "define":
                change_at(agent, Define("b", new))
            case "reset":
                change_at(agent, Reset("b", None))
            case "reset to":
                change_at(agent, Reset("b", new))
            case _:
                change_at(agent, Retire("b"))
        board = agent.state.catalog.find("b")
        assert board is not None
        assert board.generation >= generations[index], "a generation never goes back"
        generations[index] = board.generation
    meet(*agents)
    assert_matches_model(agents, model, shapes)
    assert agents[0].state.catalog.find("b").generation == max(generations)  # type: ignore[union-attr]


@pytest.mark.parametrize(("b_knows", "old", "new"), [(False, 16, None), (True, 10, 6)])
def test_increment_counts_in_the_generation_that_its_agent_knows(
    b_knows: bool, old: int, new: int | None
) -> None:
    agents = three(SUM)
    a, b, c = agents
    a.write("b", Entry("x", add=10))
    meet(*agents)
    before = a.space("b", "all")
    a.must(Reset("b", None))
    if b_knows:
        b.pull(a)
    b.write("b", Entry("x", add=6))
    for order in ((c, b), (c, a), (a, b), (b, a), (b, c), (a, c)):
        order[0].pull(order[1])
    check_equal(agents)
    for agent in agents:
        assert agent.board("b").generation == 1
        now = agent.space("b", "all")
        scores = scores_in(agent, {before: SUM, now: SUM})
        assert (scores[before, b"x"], scores.get((now, b"x"))) == (old, new)


def test_concurrent_resets_merge_and_a_later_reset_starts_another_generation() -> None:
    a, b, c = agents = three(SUM)
    a.must(Reset("b", None))
    b.must(Reset("b", None))
    a.write("b", Entry("x", add=1))
    b.write("b", Entry("x", add=2))
    c.pull(a)
    c.must(Reset("b", None))  # c has seen a's reset, so this starts another generation
    c.write("b", Entry("x", add=4))
    meet(a, b)
    first = a.space("b", "all")
    assert scores_in(b, {first: SUM}) == {(first, b"x"): 3}
    meet(*agents)
    second = c.space("b", "all")
    for agent in agents:
        assert (agent.board("b").generation, agent.space("b", "all")) == (2, second)
        scores = scores_in(agent, {first: SUM, second: SUM})
        assert scores == {(first, b"x"): 3, (second, b"x"): 4}


def test_three_concurrent_definitions_have_one_winner_and_two_overruled() -> None:
    agents = [CoreAgent(name) for name in "abc"]
    definitions = (SUM, Definition(rule="best"), Definition(rule="best", order="low"))
    for agent, new in zip(agents, definitions, strict=True):
        agent.define("b", new)
        agent.write("b", Entry("m", add=3) if new.rule == "sum" else Entry("m", score=3))
    space_by_agent = {agent.name: agent.space("b", "all") for agent in agents}
    meet(*agents)
    check_equal(agents)
    board = agents[0].board("b")
    assert all(agent.board("b") == board for agent in agents)
    lost, shapes = {loser.agent: loser for loser in board.overruled}, {}
    assert {board.agent, *lost} == set("abc")
    assert board.space == space_by_agent[board.agent]
    for name, loser in lost.items():
        (series,) = loser.series()
        space = loser.prefix(series, loser.generation) + b"all"
        assert space == space_by_agent[name]
        shapes[space] = loser.definition
    assert board.definition is not None
    shapes[board.space] = board.definition
    expected = {(space, b"m"): 3 for space in space_by_agent.values()}
    assert all(scores_in(agent, shapes) == expected for agent in agents)


@pytest.mark.parametrize("later", ["retire", "define"])
def test_later_of_concurrent_retirement_and_definition_wins(later: str) -> None:
    a, b, c = agents = three(SUM)
    a.must(Retire("b"), now_ms=NOW_MS + 10 * (later == "retire"))
    b.define("b", Definition(rule="sum", ties="last"), now_ms=NOW_MS + 10 * (later == "define"))
    b.write("b", Entry("m", add=3), now_ms=NOW_MS + 10)
    meet(*agents, now_ms=NOW_MS + 10)
    boards = [agent.state.catalog.find("b") for agent in agents]
    assert boards[0] == boards[1] == boards[2]
    assert boards[0] is not None
    assert boards[0].retired == (later == "retire")
    if later == "define":
        assert scores_in(c, {c.space("b", "all"): SUM}) == {(c.space("b", "all"), b"m"): 3}
    else:
        old = b.cells()
        c.define("b", SUM)
        assert c.board("b").generation == 1
        meet(*agents, now_ms=NOW_MS + 10)
        assert old.keys() <= c.cells().keys(), "the old generation's cells are kept"


def test_overruled_definition_locates_entries_written_after_its_reset() -> None:
    a, b = CoreAgent("a"), CoreAgent("b")
    a.define("b", SUM)
    a.must(Reset("b", None))
    a.write("b", Entry("m", add=3))
    counted = a.space("b", "all")
    b.define("b", Definition(rule="best"), now_ms=NOW_MS + 10)
    meet(a, b, now_ms=NOW_MS + 10)
    (lost,) = b.board("b").overruled
    (series,) = lost.series()
    assert (lost.agent, lost.generation, lost.generations) == ("a", 0, (0, 1))
    assert lost.prefix(series, 1) + b"all" == counted
