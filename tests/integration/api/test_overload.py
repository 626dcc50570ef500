"""Under load reads give way in their order, and writes last: from inside and from outside."""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path

import aiohttp
import pytest

from agent.boards.catalog import BoardWindow
from agent.ranks.reads import READS_MAX
from agent.ranks.sorted_sets import SortedSets
from agent.ranks.views import View
from agent.region.overload import SAMPLES, Overload, Reads
from agent.service.admin.rank_alarms import rank_alarms
from agent.store.committer import Committer
from bench.faulty_proxy import FaultyProxy
from cluster.local_ring.agent import free_port
from cluster.local_ring.board_spec import BoardSpec
from cluster.local_ring.ring import LocalRing
from tests.alarms import alarms_at, following_advice
from tests.integration.fixtures.api_rig import Answer, Api, running_api
from tests.integration.fixtures.either_client import background
from tests.integration.fixtures.local_ring_rig import SUM, add, ask, define
from tests.integration.fixtures.projection_rig import valkey
from tests.waiting import eventually

MEMBERS = [f"m{number:03}" for number in range(200)]
FRIENDS = "/v1/boards/b/among"


def test_overload_requires_sustained_queueing_delay() -> None:
    overload = Overload(400)
    for late_s in [9.0] * (SAMPLES - 1) + [0.01]:
        overload.add(late_s)
        assert not any(map(overload.gives_way, Reads))
    gave_way = []
    for late_ms in (50, 51, 101, 201, 401):
        for _ in range(SAMPLES):
            overload.add(late_ms / 1_000)
        gave_way.append([reads.name for reads in Reads if overload.gives_way(reads)])
    order = ["FAR_RANKS", "FRIENDS", "TOPS", "RANKS"]
    assert gave_way == [order[:count] for count in range(5)]
    overload.add(0.0)
    assert not any(map(overload.gives_way, Reads))


@asynccontextmanager
async def _board(folder: Path, late_ms_max: int) -> AsyncIterator[Api]:
    async with running_api(folder, late_ms_max=late_ms_max, stopped=["overload"]) as api:
        await api.define("b", rule="sum", ties="member")
        entries = [{"member": member, "add": 1} for member in MEMBERS]
        written = await api.post("/v1/boards/b/entries", {"entries": entries})
        assert written.status == 200
        after = written.body["position"]
        assert (await api.get(f"/v1/boards/b/entries?limit=1&after={after}")).status == 200
        yield api


async def test_reads_are_shed_in_priority_order_and_writes_never(tmp_path: Path) -> None:
    async with _board(tmp_path, 1_000) as api:
        reads: dict[str, Callable[[], Awaitable[Answer]]] = {
            "friends": lambda: api.post(FRIENDS, {"members": MEMBERS[:9]}),
            "top": lambda: api.get("/v1/boards/b/entries?limit=1"),
            "page": lambda: api.get("/v1/boards/b/entries?offset=5"),
            "member": lambda: api.get("/v1/boards/b/entries/m001"),
            "several": lambda: api.post("/v1/ranks", {"reads": [{"board": "b", "member": "m001"}]}),
        }
        refused: dict[int, list[str]] = {}
        for late_ms in (0, 260, 510, 1_010):
            for _ in range(SAMPLES):
                api.services.overload.add(late_ms / 1_000)
            answers = {name: await read() for name, read in reads.items()}
            refused[late_ms] = [name for name, answer in answers.items() if answer.status != 200]
            assert {answers[name].code for name in refused[late_ms]} <= {"busy"}
            written = await api.post("/v1/boards/b/entries?rank=true", {"member": "m1", "add": 1})
            assert written.status == 200
            assert ("rank" in written.body["entries"][0]) == (late_ms < 1_000)
        others = ["friends", "page", "member", "several"]
        assert refused == {0: [], 260: ["friends"], 510: ["friends"], 1_010: others}


async def test_under_load_far_ranks_may_be_estimates_unless_exact_ones_are_asked_for(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with _board(tmp_path, 1_000) as api:
        ranks, estimated = api.services.ranks, list[str]()
        read = ranks.estimate

        async def estimate(
            placed: BoardWindow, member: str, neighbors: int, *, profiles: bool
        ) -> View:
            estimated.append(member)
            return await read(placed, member, neighbors, profiles=profiles)

        monkeypatch.setattr(ranks, "estimate", estimate)
        for late_ms in (120, 130):
            for _ in range(SAMPLES):
                api.services.overload.add(late_ms / 1_000)
            for query in ("", "?exact=true"):
                member = MEMBERS[late_ms]
                assert (await api.get(f"/v1/boards/b/entries/{member}{query}")).status == 200
        assert estimated == [MEMBERS[130]]


async def _work(_api: Api) -> None:
    """The agent's own work, in steps of 20 ms."""
    while True:
        end_s = time.perf_counter() + 0.02
        while time.perf_counter() < end_s:
            pass
        await asyncio.sleep(0)


async def _ask(api: Api) -> None:
    """Many clients, each with one request after the other."""

    async def client() -> None:
        while True:
            await api.post(FRIENDS, {"members": MEMBERS})

    async with asyncio.TaskGroup() as clients:
        for _ in range(60):
            clients.create_task(client())


@pytest.mark.parametrize("load", [_work, _ask], ids=["from inside", "from outside"])
@pytest.mark.slow
async def test_writes_are_accepted_during_overload(
    tmp_path: Path, load: Callable[[Api], Coroutine[None, None, None]]
) -> None:
    async def friends() -> int:
        return (await api.post(FRIENDS, {"members": MEMBERS[:9]})).status

    async with _board(tmp_path, 16) as api, asyncio.TaskGroup() as tasks:
        measuring = tasks.create_task(api.services.overload.run())
        loading = tasks.create_task(load(api))
        while await friends() == 200:
            pass
        for number in range(20):
            entry = {"member": f"new{number}", "add": 1}
            assert (await api.post("/v1/boards/b/entries", entry)).status == 200
        loading.cancel()
        while await friends() == 503:
            pass
        measuring.cancel()


@pytest.mark.slow
async def test_readers_relieve_an_overloaded_agent(session, tmp_path, monkeypatch) -> None:
    """One slow connection to Redis limits a process to 50 reads per second on any machine."""
    monkeypatch.setenv("TALLYRING_API_LATE_MS_MAX", "2000")
    boards = [BoardSpec(f"board-{number}", "sum") for number in range(40)]
    async with (
        valkey(tmp_path) as server,
        FaultyProxy(("127.0.0.1", server.port)) as link,
        LocalRing(
            ["eu"], redis_urls={"eu": f"redis://127.0.0.1:{link.address[1]}/0?max_connections=1"}
        ) as ring,
    ):
        agent, readers_address = ring["eu"], f"127.0.0.1:{free_port()}"
        await define(session, ring, SUM, *boards)
        await add(session, agent, "ann", 7)
        clients_url, responses = agent.url, Counter[str]()

        async def client(board: BoardSpec) -> None:
            while True:
                url = clients_url
                with suppress(aiohttp.ClientError):
                    await ask(session, "GET", f"{url}/v1/boards/{board.name}/entries/ann")
                    responses[url] += 1
                await asyncio.sleep(0.02)

        async def friends() -> list[int] | None:
            status, body = await ask(session, "POST", agent.url + FRIENDS, {"members": ["ann"]})
            return [each["score"] for each in body["entries"]] if status == 200 else None

        link.delay(0.01)
        alarms = partial(alarms_at, session, *agent.urls)
        async with background(*map(client, boards)):
            async with following_advice("overload", "Set agent.readers", alarms):
                await eventually(friends, equals=None)
                ring.change("eu", "agent", "readers", 2)
                ring.change("eu", "agent", "readers_listen", readers_address)
                clients_url = f"http://{readers_address}"
                await ring.stop("eu")
                await ring.start("eu")
                # A restart clears the alarm anyway, so let the load last.
                await eventually(lambda: responses[clients_url] > 5 * len(boards))
            await eventually(friends, equals=[7])


@pytest.mark.parametrize("kind", ["writes", "reads"])
async def test_a_saturated_agent_raises_the_alarm_although_it_sheds_nothing(
    tmp_path, monkeypatch, kind
):
    monkeypatch.setattr("agent.region.saturation.SAMPLE_S", 0.02)
    commit, read, delay_s = Committer.run, SortedSets.read, 0.0

    def slow_commit(*arguments):
        time.sleep(delay_s)
        return commit(*arguments)

    async def slow_read(*arguments, **options):
        await asyncio.sleep(delay_s)
        return await read(*arguments, **options)

    monkeypatch.setattr(Committer, "run", slow_commit)
    monkeypatch.setattr(SortedSets, "read", slow_read)
    async with _board(tmp_path, 2_000) as api:
        ranks, window = api.services.ranks, api.services.window("b", None)

        async def writer():
            entries = [{"member": member, "add": 1} for member in MEMBERS[:50]]
            while True:
                assert (await api.post("/v1/boards/b/entries", {"entries": entries})).status == 200

        async def reader():
            while True:
                await ranks.member(window, "m001", 0)

        def is_raised():
            assert api.services.overload.late_s == ranks.backlog_s() == 0
            return "overload" in rank_alarms(api.services, "eu")

        delay_s = 0.6 if kind == "writes" else 0.3
        clients = [writer] * 20 if kind == "writes" else [reader] * 4 * READS_MAX
        async with background(*(each() for each in clients)):
            await eventually(is_raised)
        delay_s = 0.0
        await eventually(is_raised, equals=False)


async def test_reads_are_shed_by_their_wait_while_the_event_loop_is_responsive(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    now_s, calls = 0.0, asyncio.Semaphore(0)
    monkeypatch.setattr("agent.ranks.coalesce.monotonic", lambda: now_s)
    async with _board(tmp_path, 600_000) as api, asyncio.TaskGroup() as tasks:
        ranks, overload = api.services.ranks, api.services.overload
        placed, read = api.services.window("b", None), ranks.sets.read

        async def slow_read(*arguments, **options):
            nonlocal now_s
            await calls.acquire()
            now_s += 600
            return await read(*arguments, **options)

        monkeypatch.setattr(ranks.sets, "read", slow_read)
        measuring = tasks.create_task(overload.run())
        queued = [tasks.create_task(ranks.member(placed, "m001", 0)) for _ in range(900)]
        await asyncio.sleep(0)
        calls.release()
        calls.release()
        await eventually(lambda: overload.gives_way(Reads.RANKS))
        assert (await api.get("/v1/boards/b/entries/m001")).code == "busy"
        assert (await api.post("/v1/boards/b/entries", {"member": "m1", "add": 1})).status == 200
        for _ in queued:
            calls.release()
        await asyncio.gather(*queued)
        await eventually(lambda: not overload.gives_way(Reads.FAR_RANKS))
        assert (await api.get("/v1/boards/b/entries/m001")).status == 200
        measuring.cancel()
