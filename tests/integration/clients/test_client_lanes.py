"""The clients' queues in real time: with threads, event loops, forks and a real agent."""

import asyncio
import multiprocessing
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextvars import ContextVar

import pytest
from tallyring import (
    AsyncClient,
    Client,
    NotRanked,
    Overloaded,
    TallyringError,
    Unreachable,
    Written,
)
from tallyring._http.exchange import Connections
from tallyring._http.lanes import PLACES_MIN

from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.node_rig import needs_node, node
from tests.integration.fixtures.scripted_region import scripted_region
from tests.waiting import eventually

THREADS = 2 * PLACES_MIN


@pytest.fixture
def patient(monkeypatch):
    """Only the test ends a held request."""
    for name in ("exchange.CONNECT_S", "transport.ANSWER_S"):
        monkeypatch.setattr(f"tallyring._http.{name}", 600)


@needs_node
async def test_typescript_under_overload():
    await node("test/overload.test.js")


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
@pytest.mark.usefixtures("patient")
async def test_threads_share_the_places_and_a_forked_child_has_its_own():
    loop = asyncio.get_running_loop()
    async with scripted_region() as eu:
        eu.held = lambda request: "held" in request.path
        with (
            Client(eu.url, timeout_s=600, merge=False) as game,
            ThreadPoolExecutor(THREADS) as threads,
        ):
            try:
                ranks = [
                    loop.run_in_executor(threads, game.rank, "b", "held") for _ in range(THREADS)
                ]
                await eventually(lambda: eu.in_flight >= PLACES_MIN)
                child = multiprocessing.get_context("fork").Process(
                    target=game.rank, args=("b", "m")
                )
                child.start()
                await eventually(lambda: child.exitcode, equals=0)
                assert eu.paths["held"] == PLACES_MIN
            finally:
                eu.released.set()
            assert len(await asyncio.gather(*ranks)) == THREADS


@pytest.mark.usefixtures("patient")
async def test_an_event_loop_that_ends_with_waiting_calls_keeps_no_places():
    async def abandon():
        tasks = [asyncio.create_task(game.rank("b", "held")) for _ in range(2 * PLACES_MIN)]
        await eventually(lambda: eu.in_flight >= PLACES_MIN)
        assert (await asyncio.to_thread(asyncio.run, game.rank("b", "m"))).rank == 1
        return tasks

    async with scripted_region() as eu, AsyncClient(eu.url, timeout_s=600, merge=False) as game:
        eu.held = lambda request: "held" in request.path
        tasks = await asyncio.to_thread(asyncio.run, abandon())
        assert all(task.cancelled() for task in tasks)
        assert (await game.rank("b", "m")).rank == 1
        assert eu.paths["held"] == PLACES_MIN


async def test_concurrent_threads_share_batches_and_get_their_own_results():
    def play(number):
        return game.add("b", number).member, game.rank("b", number).rank, game.top("b").total

    loop, count = asyncio.get_running_loop(), 20 * THREADS
    async with scripted_region() as eu:
        eu.delay_s = 0.01
        with Client(eu.url, timeout_s=600) as game, ThreadPoolExecutor(THREADS) as threads:
            plays = (loop.run_in_executor(threads, play, number) for number in range(count))
            results = await asyncio.gather(*plays)
    assert results == [(str(number), 1, 1) for number in range(count)]
    assert eu.stored == {str(number): 1 for number in range(count)}
    assert eu.paths.total() < 2 * count


async def test_a_probe_outlives_the_event_loop_of_the_call_that_started_it(monkeypatch):
    """Some hosts run each request in a new event loop."""

    async def region_of_a_write():
        return (await asyncio.to_thread(asyncio.run, game.add("b", "m"))).region

    monkeypatch.setattr("tallyring._http.regions.BACKOFF_MAX_S", 0.1)
    monkeypatch.setattr("tallyring._http.probes.TIMEOUT_S", 600)
    async with (
        scripted_region() as eu,
        scripted_region() as us,
        AsyncClient([eu.url, us.url], timeout_s=600) as game,
    ):

        async def is_probed():
            assert await region_of_a_write() == us.url
            return eu.paths["readyz"] > 0

        eu.held = lambda _request: True
        await eventually(is_probed)
        assert eu.paths["entries"] == 1
        eu.released.set()
        await eventually(region_of_a_write, equals=eu.url)


async def test_an_agent_stores_no_write_that_failed_as_definite():
    async with LocalRing(("eu",)) as ring, AsyncClient(ring["eu"].url) as operator:
        await operator.create("b", rule="sum")
        async with AsyncClient(ring["eu"].url, timeout_s=1, merge=False) as game:
            outcomes = []
            for size in (1_000, 5_000, 25_000):  # until it is too much for this machine
                writes = (game.add("b", "ann") for _ in range(size))
                outcomes += await asyncio.gather(*writes, return_exceptions=True)
                if any(isinstance(each, Unreachable) and each.definite for each in outcomes):
                    break
        errors = [each for each in outcomes if not isinstance(each, Written)]
        assert {type(error) for error in errors} <= {Overloaded, Unreachable}
        assert any(error.definite for error in errors)
        total = (await operator.add("b", "ann", 1)).score["all"] - 1
    succeeded = len(outcomes) - len(errors)
    assert succeeded <= total <= succeeded + sum(not error.definite for error in errors)


@pytest.mark.usefixtures("patient")
async def test_closing_a_blocking_client_reports_other_threads_writes_as_indefinite():
    async with scripted_region() as eu:
        eu.held = lambda _request: True
        game, loop = Client(eu.url, timeout_s=600), asyncio.get_running_loop()
        with ThreadPoolExecutor(THREADS) as threads:
            likes = [
                loop.run_in_executor(threads, game.like, "b", number, "ann")
                for number in range(THREADS)
            ]
            await eventually(lambda: eu.in_flight, equals=PLACES_MIN)
            await asyncio.to_thread(game.close)
            errors = await asyncio.gather(*likes, return_exceptions=True)
        eu.released.set()
        await eventually(lambda: len(eu.stored), equals=PLACES_MIN)
    assert not any(isinstance(each, Written) for each in errors)
    definite = [each for each in errors if isinstance(each, TallyringError) and each.definite]
    assert {error.entries[0].member for error in definite}.isdisjoint(eu.stored)


async def test_queued_entries_are_sent_in_the_context_of_no_caller(monkeypatch):
    caller, callers, send = ContextVar("caller", default=None), [], Connections.send

    def traced(*arguments):
        callers.append(caller.get())
        return send(*arguments)

    monkeypatch.setattr(Connections, "send", traced)
    async with scripted_region() as eu, AsyncClient(eu.url, timeout_s=600) as game:
        caller.set("ann")
        game.tally.count("views")
        await game.flush()
    assert set(callers) == {None}


def fail(url):
    with Client(url, timeout_s=600) as game:
        game.rank("b", "m")


async def test_an_error_leaves_a_process_pool_usable():
    loop, context = asyncio.get_running_loop(), multiprocessing.get_context("spawn")
    async with scripted_region() as eu:
        eu.errors["/v1/boards/b/entries/m"] = 404, "not_ranked"
        with ProcessPoolExecutor(1, context) as pool:
            for _ in range(2):
                with pytest.raises(NotRanked) as raised:
                    await loop.run_in_executor(pool, fail, eu.url)
                assert (raised.value.code, raised.value.status) == ("not_ranked", 404)
