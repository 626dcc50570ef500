"""Incrementally updated totals and fingerprints equal a recount.

Three agents run random writes, merges, imports, retractions, erasures, marks and deletions under
each scoring rule. `CoreAgent.check` recounts everything after each step. Finally the agents sync
and must hold the same cells.
"""

from __future__ import annotations

from random import Random

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from agent.boards.definition import Definition
from agent.boards.due_marks import DueMark
from agent.boards.windows.retention_marks import series_window_of
from agent.boards.windows.spec import WindowSpec
from agent.crdt.cell import Key
from agent.crdt.slot import Kind
from agent.crdt.space import is_own
from agent.entry import Entry
from agent.errors import Refused
from agent.replica.board_changes import Reset
from agent.replica.collection import DeleteCells
from agent.replica.moderation import Erase, Retract
from agent.replica.operation import Operation
from agent.replica.received import Import
from tests.unit.core_agents import HOUR_MS, NOW_MS, CoreAgent, check_equal, meet, three, write

WINDOWS = (WindowSpec("day"), WindowSpec("hour"))
DEFINITIONS = {
    "sum": Definition(rule="sum", windows=(WindowSpec("all"), *WINDOWS)),
    "distinct": Definition(rule="distinct", windows=(WindowSpec("all"), *WINDOWS)),
    "unique": Definition(rule="unique", windows=(WindowSpec("all"), *WINDOWS)),
    "sum of results": Definition(rule="sum", results="keep", windows=WINDOWS),
    "best of results": Definition(rule="best", results="keep", windows=WINDOWS),
    "low of results": Definition(rule="best", order="low", results="keep", windows=WINDOWS),
    "trend": Definition(rule="trend", windows=(WindowSpec("all"), *WINDOWS)),
}
MEMBERS, ACTORS, KEYS = "mn", "xyz", ["k1", "k2", "k3"]
KEY_16 = bytes(16)

ACTIONS = st.lists(
    st.tuples(
        st.sampled_from("abc"),
        st.sampled_from(
            ["write"] * 6 + ["merge"] * 3 + ["pull", "import", "retract", "erase", "mark", "drop"]
        ),
        st.integers(0, 2**32),
    ),
    min_size=1,
    max_size=16,
)


def entry_for(rule: str, rng: Random) -> Entry:
    """A random entry, which the board may reject."""
    member, number = rng.choice(MEMBERS), rng.randint(-4, 9)
    at, key = NOW_MS - rng.choice([0, 1, HOUR_MS // 3]), None
    if rule == "distinct":
        return Entry(member, actor=rng.choice(ACTORS), present=rng.random() < 0.6, at=at)
    if rule == "unique":
        return Entry(member, actor=f"{rng.choice(ACTORS)}{rng.randint(0, 40)}", at=at)
    if rule == "trend":
        return Entry(member, add=max(number, 1), at=at)
    if rule != "sum" or rng.random() < 0.5:
        key = rng.choice(KEYS)
        at = NOW_MS - KEYS.index(key) * HOUR_MS // 4  # a key always has the same time
    if "best" in rule or "low" in rule:
        return Entry(member, score=abs(number), at=at, key=key)
    return Entry(member, add=number, at=at, key=key)


def perform(agent: CoreAgent, others: list[CoreAgent], action: str, rule: str, rng: Random) -> None:
    """Perform one action on an agent."""
    other = rng.choice(others)
    match action:
        case "write":
            requests: list[Operation] = [
                write("b", *[entry_for(rule, rng) for _ in range(rng.randint(1, 3))])
                for _ in range(rng.randint(1, 3))
            ]
            agent.run(*requests)
        case "merge":
            rows = [row for row in other.rows() if not is_own(row.space) or rng.random() < 0.5]
            rng.shuffle(rows)
            agent.take(*rows[: rng.randint(1, 6)])
        case "pull":
            agent.pull(other, rows_max=rng.randint(1, 9))
        case "import":
            agent.must(Import(tuple(rng.sample(other.rows(), min(9, len(other.rows()))))))
        case "retract":
            spaces = {row.space for row in agent.of_kind(Kind.RESULT)}
            if rule.endswith("results"):
                key = rng.choice(KEYS)
                at_ms = NOW_MS - KEYS.index(key) * HOUR_MS // 4
                target_spaces = tuple(rng.sample(sorted(spaces), min(1, len(spaces))))
                member = rng.choice(MEMBERS).encode()
                closed = agent.state.erased.closed(member)
                (response,) = agent.run(Retract("b", member, key.encode(), at_ms, target_spaces))
                assert isinstance(response, Refused) == closed, response
        case "erase":
            agent.must(Erase(rng.choice(MEMBERS + ACTORS).encode(), KEY_16))
        case "mark":
            name = rng.choice(["day", "hour"])
            window = agent.window("b", name, NOW_MS - HOUR_MS)
            series = next(c.marks for c in agent.board("b").counted if c.series.name == name)
            agent.set_marks(DueMark(Kind.COLLECTED, series, window))
        case _:
            agent.run(DeleteCells(to_drop(agent, rng)))


def to_drop(agent: CoreAgent, rng: Random | None = None) -> tuple[Key, ...]:
    """The keys of collected or erased cells.

    With `rng`, only those of some members, plus a few live keys, which the deletion must ignore.
    """
    state, keys = agent.state, []
    groups: dict[tuple[bytes, bytes], list[Key]] = {}
    for row in agent.rows():
        if state.marks.collects(row.space) or state.erased.forbids(row):
            groups.setdefault(row[:2], []).append(row.key)
        elif rng is not None and rng.random() < 0.1:
            keys.append(row.key)
    for group in groups.values():
        if rng is None or rng.random() < 0.7:
            keys += group
    return tuple(keys)


@pytest.mark.parametrize("rule", DEFINITIONS)
@settings(max_examples=50)
@example(actions=[("a", "write", 0), ("a", "erase", 26), ("a", "retract", 0)])
@given(actions=ACTIONS)
def test_incremental_totals_equal_a_recount(rule: str, actions: list[tuple[str, str, int]]) -> None:
    agents = three(DEFINITIONS[rule])
    by_name = {agent.name: agent for agent in agents}
    for name, action, seed in actions:
        agent = by_name[name]
        perform(agent, [peer for peer in agents if peer is not agent], action, rule, Random(seed))
        agent.check()
    meet(*agents)
    for agent in agents:
        agent.run(DeleteCells(to_drop(agent)))
        agent.check()
    meet(*agents)
    check_equal(agents)
    for agent in agents:
        assert not to_drop(agent), "deleted cells must not return"
        spaces = {row.space for row in agent.rows()}
        assert {key[0] for key in agent.store._totals} <= spaces


@pytest.mark.parametrize("rule", DEFINITIONS)
def test_collection_deletes_only_the_space_and_its_totals(rule: str) -> None:
    (agent,) = three(DEFINITIONS[rule], names="a")
    rng = Random(5)
    for _ in range(30):
        agent.run(write("b", entry_for(rule, rng)))
    before = agent.cells()
    window = agent.window("b", "hour", NOW_MS - HOUR_MS)
    series = next(c.marks for c in agent.board("b").counted if c.series.name == "hour")
    agent.set_marks(DueMark(Kind.COLLECTED, series, window))
    hours = {key for key in before if (at := series_window_of(key[0])) and at.series == series}
    collected = {key for key in hours if key[0] == agent.space("b", window.id)}
    assert collected
    assert hours - collected
    agent.must(DeleteCells(tuple(before)))
    after = agent.cells()
    assert before.keys() - after.keys() == collected
    assert all(after[key] == before[key] for key in after.keys() & before.keys())
    agent.check()


def test_a_reset_leaves_the_old_totals_and_begins_new_ones() -> None:
    (agent,) = three(DEFINITIONS["sum"], names="a")
    agent.write("b", Entry("m", add=3))
    old = agent.space("b", "all")
    agent.must(Reset("b", None))
    assert agent.write("b", Entry("m", add=4)).scores[0][0]["all"] == 4
    assert agent.store._totals[old, b"m"].score == 3
    agent.check()
