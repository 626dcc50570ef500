"""No timer runs while a request waits on an idle agent.

Work takes no virtual time, so a request that waits for no timer takes less than a millisecond.
The agents have their default settings.
"""

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, replace

import aiohttp
import pytest
from aiohttp import web

from agent.api.frontend import Frontend
from agent.api.server import AgentServer
from agent.config import parse
from agent.entry import Entry
from agent.gossip import schedule, wire
from agent.gossip.client import Client
from agent.limits import WRITE_GAP_MAX_S
from agent.projection import pace as projection_pace
from agent.projection import projector
from agent.projection.follower import Follower
from agent.projection.status import Phase
from agent.ranks.embedded import as_agent
from agent.reader.services import reader_services
from agent.scheduling import batching
from agent.service.dispatch import dispatch
from agent.service.entries import WriteEntries, write_entries
from agent.service.services import Services
from agent.service.tokens import LOOPBACK
from agent.store.journal import Journal
from cluster.local_ring.agent import free_port
from tests.integration.fixtures.api_rig import start_agent
from tests.integration.fixtures.loops import running_loops
from tests.integration.fixtures.reuse import empty_valkey
from tests.virtual_time import idle

pytestmark = pytest.mark.virtual_time

INSTANT_S = 0.001
ONE_WAY_S = 0.06
ENTRIES = "/v1/boards/cup/entries"
# Before each request: none, shorter than every batching interval, and long enough to be idle.
PAUSES_S = (0, 0, 0, 0.003, 0.03, 0.3, 0, 3, 0)


@dataclass
class Agent:
    url: str
    redis_url: str
    services: Services
    session: aiohttp.ClientSession

    async def call(self, method, path, body=None):
        async with self.session.request(method, self.url + path, json=body) as response:
            assert response.status == 200, await response.text()
            return await response.json()

    def add(self, query="", member="ann"):
        return self.call("POST", f"{ENTRIES}?{query}", {"member": member, "add": 1})

    async def score_after(self, write, member="ann"):
        return (await self.call("GET", f"{ENTRIES}/{member}?after={write['position']}"))["score"]

    @property
    def exchanges(self):
        return {link.name: link.exchanges for link in self.services.peers.links.values()}


@asynccontextmanager
async def ring_of(folder, *names):
    """Start agents, each named REGION-NUMBER. The first one of a region projects."""
    (folder / "secret").write_text("an integration test's secret")
    async with AsyncExitStack() as stack:
        agents, redis_urls = [], {}
        for name in names:
            region, port = name.partition("-")[0], free_port()
            (folder / name).mkdir()
            if region not in redis_urls:
                redis_urls[region] = stack.enter_context(empty_valkey())
            url, seeds = f"http://127.0.0.1:{port}", [agent.url for agent in agents]
            settings = {
                "agent": {"region": region, "name": name, "data_dir": name},
                "ring": {"name": "test", "secret_file": "secret", "advertise": url, "seeds": seeds},
            }
            agent = await start_agent(stack, parse(settings, folder, {}), redis_urls[region])
            server = AgentServer(())
            server.serve(Frontend(agent.services))
            await (runner := web.ServerRunner(server)).setup()
            stack.push_async_callback(runner.cleanup)
            await web.TCPSite(runner, "127.0.0.1", port).start()
            stopped = ["cell_scrubber", "auditor", "collector", "certifier"]
            await stack.enter_async_context(running_loops(agent.loops, stopped))
            session = await stack.enter_async_context(aiohttp.ClientSession())
            agents.append(Agent(url, redis_urls[region], agent.services, session))
            await idle()
        await agents[0].call("PUT", "/v1/boards/cup", {"rule": "sum"})
        await idle()
        yield agents


async def end_periodic_exchanges(monkeypatch):
    monkeypatch.setattr(schedule, "jittered", lambda *_: 3_600)
    await asyncio.sleep(2)


async def timed(request):
    """Return a request's result, and the virtual time that it took."""
    clock = asyncio.get_running_loop().time
    began_s = clock()
    return await request, clock() - began_s


async def at_once(request):
    result, took_s = await timed(request)
    assert took_s < INSTANT_S
    return result


async def totals():
    """Yield 1, 2, 3 and so on, after each of the pauses."""
    for total, pause_s in enumerate(PAUSES_S, 1):
        await asyncio.sleep(pause_s)
        yield total


@pytest.mark.parametrize("names", [["eu-1"], ["eu-1", "eu-2"]], ids=["projecting", "standby"])
async def test_write_and_its_rank(tmp_path, names):
    async with ring_of(tmp_path, *names) as agents:
        agent = agents[-1]
        assert (agent.services.projector.status().phase == Phase.WAITING) == (len(names) == 2)
        async for total in totals():
            assert await at_once(agent.score_after(await at_once(agent.add()))) == total
            ranked = await at_once(agent.add("rank=true", f"new{total}"))
            assert ranked["entries"][0]["rank"] >= 1


@pytest.mark.parametrize("workers", [4, 16, 64])
async def test_workers_that_make_one_call_at_a_time(tmp_path, workers):
    async with ring_of(tmp_path, "eu-1") as (agent,):

        async def work(member):
            for total in range(1, 6):
                write = await at_once(agent.add(member=member))
                assert await at_once(agent.score_after(write, member)) == total

        await asyncio.gather(*(work(f"m{number}") for number in range(workers)))


async def test_write_and_its_rank_through_a_reader(tmp_path):
    async with ring_of(tmp_path, "eu-1") as (agent,), AsyncExitStack() as stack:
        config = agent.services.config
        redis = replace(config.redis, url=as_agent(agent.redis_url))
        reader = reader_services(stack, replace(config, redis=redis))
        reader.shards.machines = (agent.url,)
        await reader.refresh_policy()
        async for total in totals():
            request = WriteEntries("cup", Entry(f"m{total}", add=total), rank=True)
            written = await at_once(dispatch(reader, LOOPBACK, write_entries, request))
            assert written.entries[0].rank == 1


async def test_read_of_a_new_board_does_not_fail_during_the_projectors_pause(tmp_path):
    async with ring_of(tmp_path, "eu-1") as (agent,):
        await agent.add()  # the projector pauses after this one
        await agent.call("PUT", "/v1/boards/new", {"rule": "sum"})
        await agent.call("POST", "/v1/boards/new/entries", {"member": "ann", "add": 7})
        assert (await at_once(agent.call("GET", "/v1/boards/new/entries/ann")))["score"] == 7


async def test_replicated_write(tmp_path):
    async with ring_of(tmp_path, "eu-1", "us-1") as (eu, us):
        async for total in totals():
            await at_once(eu.add("ack=replicated"))
            assert us.services.queue.state.vv[eu.services.queue.state.inc] >= total


@pytest.mark.parametrize("reader", [1, 2], ids=["projecting", "standby"])
async def test_rank_in_another_region(tmp_path, reader):
    async with ring_of(tmp_path, "eu-1", "us-1", "us-2") as agents:
        async for total in totals():
            assert await at_once(agents[reader].score_after(await agents[0].add())) == total


@pytest.fixture
def delayed_links(monkeypatch):
    call = Client.call

    async def delayed(*arguments, **options):
        await asyncio.sleep(ONE_WAY_S)
        frame = await call(*arguments, **options)
        await asyncio.sleep(ONE_WAY_S)
        return frame

    monkeypatch.setattr(Client, "call", delayed)


@pytest.mark.usefixtures("delayed_links")
async def test_quiet_replicated_write_takes_one_round_trip_and_two_syncs(tmp_path, monkeypatch):
    async with ring_of(tmp_path, "eu-1", "us-1") as (eu, _):
        await end_periodic_exchanges(monkeypatch)
        syncs, append = [], Journal.append
        monkeypatch.setattr(Journal, "append", lambda *each: syncs.append(append(*each)))
        _, took_s = await timed(eu.add("ack=replicated"))
        assert took_s == pytest.approx(2 * ONE_WAY_S, abs=INSTANT_S)
        assert len(syncs) <= 3  # the third stores the peer's reply, and no request waits for it
        for _ in range(5):  # no needless exchange gets between consecutive writes
            _, took_s = await timed(eu.add("ack=replicated"))
            assert took_s == pytest.approx(2 * ONE_WAY_S, abs=INSTANT_S)


async def test_only_waiting_requests_cause_extra_exchanges(tmp_path, monkeypatch):
    async with ring_of(tmp_path, "eu-1", "us-1", "ap-1") as (eu, us, _):
        await end_periodic_exchanges(monkeypatch)
        before = eu.exchanges
        for _ in range(20):
            await eu.score_after(await eu.add())
        assert eu.exchanges == before  # the writes wait for `gossip.poke_s`
        before = us.exchanges
        assert await us.score_after(await eu.add()) == 21
        assert us.exchanges == before | {"eu-1": before["eu-1"] + 1}


async def test_position_that_nobody_has_causes_one_exchange_and_times_out(tmp_path, monkeypatch):
    async with ring_of(tmp_path, "eu-1", "us-1") as (eu, _):
        await end_periodic_exchanges(monkeypatch)
        before = eu.exchanges["us-1"]
        async with eu.session.get(f"{eu.url}{ENTRIES}?after=7-7-7") as response:
            assert (await response.json())["code"] == "too_stale"
        assert eu.exchanges["us-1"] == before + 1
        assert eu.services.peers.waiters == 0


async def test_standby_polls_an_older_agent_that_ignores_its_request(tmp_path, monkeypatch):
    monkeypatch.setattr(wire, "read_wants_turn", lambda _: False)
    async with ring_of(tmp_path, "eu-1", "eu-2") as (_, standby):
        waits_s = []
        async for total in totals():
            score, took_s = await timed(standby.score_after(await standby.add()))
            assert score == total
            waits_s.append(took_s)
        limit_s = projection_pace.SUSTAINED_PAUSE_S + projection_pace.STANDBY_POLL_S
        assert INSTANT_S < max(waits_s) < limit_s + INSTANT_S


async def test_stuck_projector_delays_replication_only_briefly(tmp_path, monkeypatch):
    async with ring_of(tmp_path, "eu-1", "eu-2") as (_, standby):
        resumed, catch_up = asyncio.Event(), Follower.catch_up

        async def stuck(follower):
            await resumed.wait()
            return await catch_up(follower)

        monkeypatch.setattr(Follower, "catch_up", stuck)
        before = standby.exchanges["eu-1"]
        read = asyncio.create_task(standby.score_after(await standby.add()))
        await asyncio.sleep(projector.TURN_WAIT_S + INSTANT_S)
        assert standby.exchanges["eu-1"] > before
        assert not read.done()
        resumed.set()
        assert await read == 1


async def test_writes_share_commits_only_while_cpu_time_is_short(tmp_path, monkeypatch):
    async with ring_of(tmp_path, "eu-1") as (agent,):

        async def commits_of_200_writes():
            before = agent.services.queue.state.seq
            async with asyncio.TaskGroup() as tasks:
                for number in range(200):
                    batching.cpu.note_arrivals(20, 20)  # in virtual time, requests never overlap
                    tasks.create_task(agent.add("rank=true", f"m{number}"))
                    await asyncio.sleep(0.002)
            return agent.services.queue.state.seq - before

        assert await commits_of_200_writes() == 200
        with monkeypatch.context() as patch:
            clock = asyncio.get_running_loop().time
            patch.setattr(batching, "read_usage", lambda: batching.Usage(clock(), 0.0))
            await commits_of_200_writes()  # the gap widens meanwhile
            assert await commits_of_200_writes() == pytest.approx(0.4 / WRITE_GAP_MAX_S, abs=2)
            for _ in range(3 * batching.AVERAGED_BATCHES):
                await agent.add()
            for _ in range(5):  # a lone caller has nobody to wait for
                await at_once(agent.add("rank=true"))
        await asyncio.sleep(1)
        assert await commits_of_200_writes() == 200
