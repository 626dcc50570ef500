"""The advice of the alarms about lost, forked and corrupt data restores the exact totals.

Most of these agents run no scrub, which would repair some faults before the operator does. Nor do
they ask their peers at startup, so a copied or rolled-back file is like a resumed virtual machine.
"""

import shutil
from contextlib import AsyncExitStack
from functools import partial

import pytest
import structlog

from agent.finals.steps import DISAGREE_S
from agent.service.admin.ring_changes import RemoveRequest, remove
from agent.store.lock import DATABASE
from cluster.local_ring.agent import free_port
from tests.alarms import alarms_of, following_advice
from tests.integration.fixtures.file_damage import edit
from tests.integration.fixtures.finals_rig import CLOSED, certified, rows, shown
from tests.integration.fixtures.gossip_rig import Options, Shard, running
from tests.integration.fixtures.operator_rig import (
    CLEARS_IN_A_DAY,
    DAY_S,
    alarm_reader,
    audit_and_repair,
    call,
    correct,
    import_database,
    skip_time,
)
from tests.integration.fixtures.ring_rig import DAY, entry, put_back, ring_of, writes_alone
from tests.virtual_time import idle

pytestmark = pytest.mark.virtual_time


@pytest.fixture
async def ring(tmp_path):
    """Agents a and b, with the scores ann=5 and bob=3."""
    async with ring_of(tmp_path, ("a", "b")) as ring:
        await ring.agents["a"].do(entry("ann", add=5))
        await ring.agents["a"].do(entry("bob", add=3))
        await ring.idle()
        yield ring


@pytest.fixture
def start():
    """Like `running`, but an agent that is restarted or cloned keeps its address."""
    ports = {name: free_port() for name in "abc"}
    return partial(running, options=Options(shard=Shard(0, 1, ports)))


async def lose_cells(ring, name):
    """Delete ann's cells from a file. The daily recount then makes its checksums admit that."""
    await ring.agents[name].async_store.flush()
    assert edit(ring.folder / name / DATABASE, "DELETE FROM cells WHERE member = ?", b"ann")
    await ring.agents[name].cell_scrubber.recount_and_correct()


async def assert_total(agents, member, expected, board="daily"):
    await idle()
    assert {await agent.total(member, board) for agent in agents} == {expected}


@pytest.mark.parametrize("damaged", ["a", "b"])
async def test_audit_restores_cells_that_one_agent_has_lost(ring, damaged):
    agents, victim = ring.agents.values(), ring.agents[damaged]
    await lose_cells(ring, damaged)
    assert await victim.total("ann", "daily") == 0
    advice = "run 'tallyring audit --repair' on each of these agents"
    async with following_advice("diverged", advice, alarm_reader(ring.agents["a"])):
        await audit_and_repair(*agents)
    await assert_total(agents, "ann", 5)

    advice = "run 'tallyring audit --repair' to find any others"
    async with following_advice("covered_changed", advice, alarm_reader(victim)) as message:
        assert CLEARS_IN_A_DAY in message
        await audit_and_repair(victim)
        await skip_time(DAY_S)
    await victim.do(entry("ann"))
    await assert_total(agents, "ann", 6)


async def test_window_is_certified_after_an_audit_of_every_agent(ring):
    a, b = ring.agents.values()
    await lose_cells(ring, "b")
    ring.clock.ms = CLOSED
    await skip_time(DISAGREE_S)
    advice = "run 'tallyring audit --repair' on every agent"
    async with following_advice("finals_differ", advice, alarm_reader(a)):
        await audit_and_repair(a, b)
    await certified(ring, "daily")
    assert shown(await rows(a, "daily")) == [(1, "ann", 5), (2, "bob", 3)]


@pytest.mark.parametrize("waits_for_peer", [True, False])
async def test_corrupt_cell_waits_for_a_peer_or_an_audit(tmp_path, start, waits_for_peer):
    async with start(tmp_path, "a") as a, start(tmp_path, "b", [a.url]) as b:
        await a.add("ann", 5)
        await a.add("bob", 3)
        await idle()
    corruption = "UPDATE cells SET major = 1234567, minor = 1 WHERE member = ?"
    assert edit(tmp_path / "b" / DATABASE, corruption, b"ann")
    async with start(tmp_path, "b", repairs=True) as b, AsyncExitStack() as stack:
        advice = "bring any unreachable agent back"
        async with following_advice("damaged", advice, alarm_reader(b)) as message:
            assert "deletes the cells that no reachable agent has" in message
            if waits_for_peer:
                await stack.enter_async_context(start(tmp_path, "a"))
            else:
                await audit_and_repair(b)
        await assert_total([b], "ann", 5 if waits_for_peer else 0, "counters")
        await assert_total([b], "bob", 3, "counters")
        assert ("tail_lost" in alarms_of(b.services).names) != waits_for_peer


@pytest.mark.parametrize("seed", ["a", "b"])
async def test_corrupt_cell_is_repaired_after_both_agents_have_moved(tmp_path, seed):
    async with running(tmp_path, "a") as a, running(tmp_path, "b", [a.url]) as b:
        await a.add("ann", 5)
        await b.add("bob", 3)
        await idle()
    corruption = "UPDATE cells SET major = 1234567, minor = 1 WHERE member = ?"
    assert edit(tmp_path / "b" / DATABASE, corruption, b"ann")
    ports = {name: free_port() for name in "ab"}
    start = partial(running, tmp_path, options=Options(shard=Shard(0, 1, ports)))
    seeds = {name: [f"http://127.0.0.1:{ports[seed]}"] for name in "ab" if name != seed}
    async with start("b", seeds.get("b"), repairs=True) as b, AsyncExitStack() as stack:
        async with following_advice("damaged", "bring any unreachable agent back", alarm_reader(b)):
            await stack.enter_async_context(start("a", seeds.get("a")))
        await assert_total([b], "ann", 5, "counters")


async def test_agent_recovers_its_rolled_back_writes_by_itself(ring):
    """Agent c has the lost writes from b. A peer that read them from a would say so first."""
    await ring.start("c")
    await ring.idle()
    await ring.stop("c")
    await ring.agents["a"].async_store.flush()
    edit(ring.folder / "a" / DATABASE, "VACUUM INTO ?", str(ring.folder / "a.old"))
    for _ in range(10):
        await ring.agents["a"].do(entry("ann"))
    await ring.idle()
    await ring.stop("a")
    await ring.start("c")
    await ring.idle()
    await ring.stop("b")
    put_back(ring, "a")
    a = await ring.start("a")
    advice = "recovers them from its peers by itself"
    async with following_advice("peer_ahead", advice, alarm_reader(a)) as message:
        assert CLEARS_IN_A_DAY in message
        await skip_time(DAY_S)
    await a.do(entry("ann", add=100))
    await assert_total(ring.agents.values(), "ann", 115)


async def test_clone_that_wrote_as_the_original_rejoins_under_its_own_name(tmp_path, start):
    folder, clones = tmp_path, tmp_path / "clones"
    async with start(folder, "a") as a, start(folder, "b", [a.url]):
        await idle()
    shutil.copytree(folder / "a", clones / "a")
    # Alone, each continues the same incarnation with the same sequence numbers.
    for parent, amount in ((folder, 10), (clones, 200)):
        async with start(parent, "a", calls=False) as agent:
            await agent.add("m", amount)
    async with start(folder, "b", repairs=True) as b, AsyncExitStack() as stack:
        async with start(folder, "a", [b.url]) as a:
            await assert_total([a, b], "m", 10, "counters")
        logs = stack.enter_context(structlog.testing.capture_logs())
        clone_running = await stack.enter_async_context(AsyncExitStack())
        clone = await clone_running.enter_async_context(start(clones, "a", [b.url]))
        advice = (
            "run 'tallyring audit --repair' on both, then give one its own name and an empty"
            " data_dir. Correct the scores that an audit lists as forked, or that the"
            " write_with_two_values log events name"
        )
        async with following_advice("forked", advice, alarm_reader(b)):
            await idle()  # b rejects the clone's calls until it has taken a new incarnation
            await audit_and_repair(clone)
            await clone_running.aclose()  # the original needs the same port
            a = await stack.enter_async_context(start(folder, "a", [b.url]))
            await idle()
            differences = await audit_and_repair(a)
            c = await stack.enter_async_context(start(clones, "c", [b.url]))
            await assert_total([a, b, c], "m", 200, "counters")
            listed = [each.member for each in differences if each.kind == "forked"]
            logged = [each["member"] for each in logs if each["event"] == "write_with_two_values"]
            assert ("m" in listed, "m" in logged) == (True, True)
            await correct(b, "counters", "m", 210)
            await skip_time(DAY_S)
        await a.add("m", 1)
        await assert_total([a, b, c], "m", 211, "counters")
        assert [alarms_of(agent.services).names for agent in (a, b, c)] == [set()] * 3


async def test_retry_that_a_late_import_counts_twice_is_corrected(ring):
    await writes_alone(ring, "b", entry("cy", "match-7", add=10))
    a = ring.agents["a"]
    await a.do(entry("cy", "match-7", add=10))
    await call(a, remove, name="b", options=RemoveRequest(force=True))
    ring.clock.ms += DAY // 4
    await ring.idle()
    assert a.queue.state.records == 0
    await import_database(a, ring.folder / "b" / DATABASE)
    await assert_total([a], "cy", 20)
    advice = "compare the scores with your own records, and correct them"
    async with following_advice("late_facts", advice, alarm_reader(a)) as message:
        assert CLEARS_IN_A_DAY in message
        await correct(a, "daily", "cy", 10, "all")
        await skip_time(DAY_S)
    await assert_total([a], "cy", 10)
