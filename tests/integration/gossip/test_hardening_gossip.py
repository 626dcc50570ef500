"""Gossip recovers from late seeds, and from servers that are not agents."""

from __future__ import annotations

from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path

import pytest

from agent.gossip.incidents import RESTARTS_MAX
from agent.replica.exchange import ChunkLimits, build_chunk
from agent.replica.received import Merge
from agent.replica.ring_changes import Announce, ChangeAgent
from cluster.local_ring.proxy import Proxy
from tests.alarms import alarms_of, following_advice
from tests.integration.fixtures.gossip_rig import Agent, running
from tests.integration.fixtures.operator_rig import CLEARS_IN_A_DAY, DAY_S, alarm_reader, skip_time
from tests.virtual_time import idle
from tests.waiting import eventually

pytestmark = pytest.mark.virtual_time


async def test_a_seed_that_comes_late_is_found_by_agents_that_found_each_other(
    tmp_path: Path,
) -> None:
    """They answer each other, so none of them is alone; the seed itself knows nobody."""
    async with AsyncExitStack() as agents:
        first = await agents.enter_async_context(running(tmp_path, "a"))
        door = Proxy(("127.0.0.1", int(first.url.rpartition(":")[2])))
        await door.start()
        agents.push_async_callback(door.stop)
        door.cut()
        seed = f"http://127.0.0.1:{door.address[1]}"
        second = await agents.enter_async_context(running(tmp_path, "b", [seed]))
        third = await agents.enter_async_context(running(tmp_path, "c", [seed, second.url]))
        await eventually(lambda: len(second.queue.state.ring.active()) == 2)
        await eventually(
            lambda: any(p.exchanges > 3 for p in third.peers.status() if p.name == "b")
        )
        assert len(first.queue.state.ring.active()) == 1
        await eventually(lambda: door.traffic.refused_connections + door.traffic.reset_connections)
        door.heal()
        found = [first, second, third]
        await eventually(lambda: all(len(a.queue.state.ring.active()) == 3 for a in found))
        # Met, a seed is not called under its other name any more.
        await eventually(lambda: all(p.url != seed for a in found for p in a.peers.status()))


async def test_an_address_that_no_resolver_takes_ends_no_agent(tmp_path: Path) -> None:
    """It travels through the ring as a cell, so it would end every agent, at every start."""
    async with AsyncExitStack() as agents:
        # It does not call, so it does not find out by itself either.
        second = await agents.enter_async_context(running(tmp_path, "b", calls=False))
        first = await agents.enter_async_context(running(tmp_path, "a", [second.url]))
        await second.do(Announce("b", "http://eu..example:7401"))
        await eventually(
            lambda: any(p.failures > 1 and p.name == "b" for p in first.peers.status())
        )
        contact = next(peer for peer in first.peers.status() if peer.failures)
        assert "eu..example" in contact.url
        assert contact.last_error.startswith("unreachable")
        await second.add("x", 1)
        await eventually(lambda: first.total("x"))


async def test_an_address_that_is_not_mine_is_announced_anew(tmp_path: Path) -> None:
    """As after an operator's mistake: where the ring looks for me, nobody answers."""
    async with AsyncExitStack() as agents:
        first = await agents.enter_async_context(running(tmp_path, "a"))
        second = await agents.enter_async_context(running(tmp_path, "b", [first.url]))
        await eventually(lambda: "b" in first.queue.state.ring.agents)
        await first.do(ChangeAgent("b", url="http://eu..example:7401"))
        await eventually(lambda: second.queue.state.ring.agents["b"].epoch == 3)
        await eventually(lambda: first.queue.state.ring.agents["b"].url == second.url)


async def test_of_two_agents_at_one_address_the_one_that_answers_is_called(tmp_path: Path) -> None:
    """As after an agent was replaced by one of another name: the ring still has both."""
    async with AsyncExitStack() as agents:
        first = await agents.enter_async_context(running(tmp_path, "a"))
        second = await agents.enter_async_context(running(tmp_path, "b", [first.url]))
        third = await agents.enter_async_context(running(tmp_path, "c", [first.url], calls=False))
        await third.do(Announce("c", second.url))
        log = third.queue.state.log
        news = await third.async_store.read(lambda s: build_chunk(s, log, 0, {}, {}, ChunkLimits()))
        await second.do(Merge("c", news, None))  # c itself stays silent
        await eventually(lambda: "c" in first.queue.state.ring.agents)
        late = await agents.enter_async_context(running(tmp_path, "d", [first.url]))
        for agent in (first, late):
            await eventually(partial(_calls, agent, second))


def _calls(caller: Agent, called: Agent) -> bool:
    peers = caller.peers.status()
    return any(p.url == called.url and p.name == called.name and p.exchanges > 3 for p in peers)


@pytest.mark.parametrize("stopped", ["original", "twin"])
async def test_either_of_two_agents_with_one_name_can_be_stopped(tmp_path, stopped):
    folders = {"original": tmp_path, "twin": tmp_path / "elsewhere"}
    folders["twin"].mkdir()
    (remaining,) = folders.keys() - {stopped}
    async with running(tmp_path, "b") as b, AsyncExitStack() as first, AsyncExitStack() as second:
        stacks, agents = {"original": first, "twin": second}, {}

        async def start(which):
            agent = running(folders[which], "a", [b.url])
            agents[which] = await stacks[which].enter_async_context(agent)

        for which in folders:
            await start(which)
            await idle()
            await b.add("m", 1)

        def read():
            return alarms_of(agents[remaining].services)

        advice = "and restart the remaining one if it rejects writes"
        async with (
            following_advice("twin", advice, read) as message,
            following_advice("twin", f"stop one of them, {advice}", alarm_reader(b)),
        ):
            assert "the alarm clears 2 min after" in message
            await stacks[stopped].aclose()
            assert bool(agents[remaining].queue.refusing_clients) == (remaining == "twin")
            if agents[remaining].queue.refusing_clients:
                await stacks[remaining].aclose()
                await start(remaining)
            await skip_time(120)
        await agents[remaining].add("m", 10)
        await idle()
        for agent in (agents[remaining], b):
            assert (await agent.total("m"), alarms_of(agent.services).names) == (12, set())


async def test_alarm_about_restarts_clears_a_day_after_they_have_ended(tmp_path):
    async with running(tmp_path, "a") as a, AsyncExitStack() as b_running:
        await b_running.enter_async_context(running(tmp_path, "b", [a.url]))
        await idle()  # until then, b is not in the ring, and a ignores its start
        for restarts in range(1, RESTARTS_MAX + 2):
            await b_running.aclose()
            b = await b_running.enter_async_context(running(tmp_path, "b", [a.url]))
            await b.add("m", 1)
            await eventually(partial(a.total, "m"), equals=restarts)
        async with following_advice("restarts", "fix the cause", alarm_reader(a)) as message:
            assert CLEARS_IN_A_DAY in message
            await skip_time(DAY_S)
        await b.add("m", 100)
        await eventually(partial(a.total, "m"), equals=restarts + 100)
