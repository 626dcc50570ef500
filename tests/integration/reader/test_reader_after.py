"""A reader's waits for `after`. It does not poll here, so only those waits update its policy."""

import asyncio
from contextlib import AsyncExitStack
from types import SimpleNamespace

import pytest
import pytest_asyncio
from tallyring import AsyncClient

from agent.config import load
from agent.errors import Unavailable
from agent.reader.services import reader_services
from agent.region.waiting import deadline, shown_after
from agent.service.dispatch import dispatch
from agent.service.ranks import ShowMember, show_member
from agent.service.tokens import LOOPBACK
from bench.rank_servers import start_server
from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.local_ring_rig import members

pytestmark = pytest.mark.asyncio(loop_scope="module")
NAMES = [members(shard, 1)[0] for shard in range(2)]
FIRST = NAMES[0]  # in shard 0


@pytest_asyncio.fixture(scope="module", loop_scope="module", params=[1, 2])
async def agent(request, tmp_path_factory):
    async with AsyncExitStack() as stack:
        server = await start_server(stack, tmp_path_factory.mktemp("redis") / "eu", "--save", "")
        settings = {
            "ring": {"shards": request.param},
            "redis": {"details": True},
            "keeping": {"clock_settle_s": 86_400},  # a retention mark would change the policy
        }
        async with LocalRing(["eu"], redis_urls={"eu": server.url}, settings=settings) as ring:
            yield ring["eu"]


@pytest_asyncio.fixture(loop_scope="module")
async def reader(agent):
    async with AsyncExitStack() as stack:
        services, calls = reader_services(stack, load(agent.config)), []
        services.shards.machines = (agent.url,)
        ask = services.shards.ask

        def recorded(shard, name, *arguments, **options):
            calls.append(name)
            return ask(shard, name, *arguments, **options)

        async def score(board, member, write):
            request = ShowMember(board=board, member=member, after=write.position)
            return (await dispatch(services, LOOPBACK, show_member, request)).score

        services.shards.ask = recorded
        game = await stack.enter_async_context(AsyncClient(agent.url))
        yield SimpleNamespace(services=services, calls=calls, game=game, score=score)


async def test_concurrent_reads_after_one_commit_make_one_call(reader):
    await reader.game.define("calls", rule="sum")
    for name in NAMES:
        assert await reader.score("calls", name, await reader.game.add("calls", name, 1)) == 1
    for total in range(2, 12):
        write = await reader.game.add("calls", FIRST, 1)
        reader.calls.clear()
        scores = await asyncio.gather(*(reader.score("calls", FIRST, write) for _ in range(5)))
        assert (scores, len(reader.calls)) == ([total] * 5, 1)
    assert not reader.services.awaited


@pytest.mark.parametrize("name", NAMES)
async def test_changed_policy_is_fetched(reader, name):
    board, game = f"changed-{NAMES.index(name)}", reader.game
    await game.define(board, rule="sum")
    assert await reader.score(board, name, await game.add(board, name, 5)) == 5
    await game.ban(f"cheat-{name}", reason="test")
    assert await reader.score(board, name, await game.add(board, name, 1)) == 6
    state = reader.services.state
    assert state.bans.hides(f"cheat-{name}".encode(), state.catalog.board(board).scope)


@pytest.mark.parametrize("fault", ["timeout", "cancel"])
async def test_failure_of_a_shared_wait_is_not_shared(reader, fault):
    services = reader.services
    await reader.game.define(fault, rule="sum")
    write = await reader.game.add(fault, FIRST, 3)
    until_s = 0.0 if fault == "timeout" else deadline(services)
    first = asyncio.create_task(shown_after(services, write.position, fault, None, until_s))
    second = asyncio.create_task(reader.score(fault, FIRST, write))
    await asyncio.sleep(0)
    assert len(services.awaited) == 1
    if fault == "cancel":
        first.cancel()
    with pytest.raises(Unavailable if fault == "timeout" else asyncio.CancelledError):
        await first
    assert await second == 3
    assert not services.awaited


async def test_every_wait_for_a_missing_write_ends_as_too_stale(reader):
    services, until_s = reader.services, asyncio.get_running_loop().time() + 0.2
    waits = (shown_after(services, "7-7-7", "any", None, until_s) for _ in range(3))
    errors = await asyncio.gather(*waits, return_exceptions=True)
    assert [error.code for error in errors] == ["too_stale"] * 3
    assert not services.awaited
