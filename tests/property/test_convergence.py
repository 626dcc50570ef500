"""The three CRDTs converge, whichever messages are lost, repeated or reordered. Read this first.

Three regions write and merge through the agent's own code (three_regions.py). After every step, a
region's score must equal plain integer arithmetic over the writes that have reached it. The last
steps heal the network, so all regions then have the same score.
"""

import asyncio
from contextlib import AsyncExitStack
from functools import reduce
from itertools import count

import pytest
import pytest_asyncio
from hypothesis import given, settings
from hypothesis import strategies as st

from agent.crdt import counter, max_register
from tests.integration.fixtures.projection_rig import KEYS, rig, valkey
from tests.property.three_regions import MEMBERS, NAMES, Regions, histories

_board_numbers = count()


@given(histories(st.integers(0, 9)))
def test_g_counter_is_the_sum_of_its_increments(history):
    regions = Regions(rule="sum", grow_only=True)
    for at in regions.play(history):
        assert (regions.score(*at) or 0) == sum(regions.numbers(*at))


@given(histories(st.integers(-9, 9)))
def test_pn_counter_is_its_increments_minus_its_decrements(history):
    regions = Regions(rule="sum", ties="member")
    for at in regions.play(history):
        assert (regions.score(*at) or 0) == sum(regions.numbers(*at))
        if 0 not in regions.numbers(*at):  # whether it adds a slot depends on the other regions
            assert_cells_equal_counter_update_and_merge(regions, at)


@pytest.mark.parametrize(("order", "best"), [("high", max), ("low", min)])
@given(histories(st.integers(0, 9)))
def test_max_register_is_the_best_score(order, best, history):
    regions = Regions(rule="best", order=order)
    for at in regions.play(history):
        assert regions.score(*at) == best(regions.numbers(*at), default=None)
        if order == "high":
            assert_cells_equal_max_register_update_and_merge(regions, at)


@pytest.mark.asyncio(loop_scope="module")
@pytest.mark.parametrize(("rule", "total"), [("sum", sum), ("best", max)])
@settings(max_examples=15)
@given(history=histories(st.integers(0, 9)))
async def test_sqlite_and_the_redis_sorted_sets_converge(real_agents, rule, total, history):
    board = f"board-{next(_board_numbers)}"
    regions = Regions(real_agents, board, rule=rule, ties="member")
    for name, _ in regions.play(history):
        await real_agents[name].projected(board)
        ranked = await real_agents[name].redis.zrange(
            KEYS.board(board, "all"), 0, -1, withscores=True
        )
        numbers = {member: regions.numbers(name, member) for member in MEMBERS}
        assert dict(ranked) == {
            m.encode(): total(values) for m, values in numbers.items() if values
        }


# The write and merge paths inline the functions of agent/crdt. These show that they are equal.


def assert_cells_equal_counter_update_and_merge(regions, at):
    vectors = {}
    for replica, amount, at_ms in regions.writes(*at):
        vectors[replica] = counter.update(vectors.get(replica, {}), replica, amount, at_ms)
    merged = reduce(counter.merge, vectors.values(), {})
    assert regions.cells(*at) == merged == counter.merge(merged, merged)
    assert (regions.score(*at) or 0) == counter.value(merged.items())


def assert_cells_equal_max_register_update_and_merge(regions, at):
    registers = {}
    for replica, score, at_ms in regions.writes(*at):
        registers[replica] = max_register.update(registers.get(replica), score, at_ms)
    if merged := reduce(max_register.merge, registers.values(), None):
        assert [*regions.cells(*at).values()] == [merged]
        assert regions.score(*at) == max_register.value(merged)[0]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def real_agents(tmp_path_factory):
    """Each with its own SQLite file, projector and Valkey."""
    async with AsyncExitStack() as stack:
        agents = {}
        for name in NAMES:
            folder = tmp_path_factory.mktemp(name)
            server = await stack.enter_async_context(valkey(folder / "redis"))
            agents[name] = await stack.enter_async_context(rig(folder, server.url, agent=name))
        projectors = [asyncio.create_task(agent.projector.run()) for agent in agents.values()]
        yield agents
        for projector in projectors:
            projector.cancel()
        await asyncio.wait(projectors)
