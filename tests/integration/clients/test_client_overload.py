"""Overload costs the Python client waiting, never useful work, and is not held against a region.

The regions are scripted, and time is virtual. Each request costs the client COST_S.
client/typescript/test/overload.test.js has the same cases.
"""

import asyncio
import ssl
import statistics
from contextlib import AsyncExitStack, aclosing
from datetime import UTC, datetime
from functools import partial
from typing import NamedTuple

import pytest
from tallyring import (
    AsyncClient,
    Entry,
    Overloaded,
    Rebuilding,
    TallyringError,
    TooStale,
    Unreachable,
)
from tallyring._batching.batcher import BACKLOG_CALLS_MAX, CALLS_MAX, REQUESTS_MAX

from cluster.commands.operations.certificate_authority import create_authority, issue
from tests.integration.fixtures.scripted_region import scripted_region

pytestmark = pytest.mark.virtual_time

COST_S, CAPACITY_PER_S, TIMEOUT_S = 0.01, 100, 10
PLACES_MIN, PLACES_MAX = 16, 256
BUSY_PER_S, ROOM = 2_500, 64


@pytest.fixture(autouse=True)
async def virtual_client(monkeypatch):
    """Run the client's probes on the test's loop, which has the virtual clock."""
    loop = asyncio.get_running_loop()
    probes = []
    monkeypatch.setattr(
        "tallyring._host.background.Background.submit",
        lambda _self, probe: probes.append(loop.create_task(probe)),
    )
    yield
    await asyncio.gather(*probes, return_exceptions=True)


@pytest.fixture
async def regions():
    async with scripted_region() as eu, scripted_region() as us:
        eu.cost_s = us.cost_s = COST_S
        yield eu, us


@pytest.fixture
async def game(regions):
    async with AsyncClient([region.url for region in regions]) as client:
        yield client


@pytest.fixture
async def tls_ring(tmp_path):
    """A client and its two regions, with TLS."""
    authority = create_authority(datetime.now(UTC))
    pair = issue(authority, "eu", ["127.0.0.1"], datetime.now(UTC), 1)
    (tmp_path / "pair.pem").write_bytes(pair.certificate_pem + pair.key_pem)
    serving = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    serving.load_cert_chain(tmp_path / "pair.pem")
    trusting = ssl.create_default_context(cadata=authority.certificate_pem.decode())
    async with scripted_region(serving) as eu, scripted_region(serving) as us:
        eu.cost_s = us.cost_s = COST_S
        async with AsyncClient([eu.url, us.url], tls=trusting) as client:
            yield client, eu, us


class Outcome(NamedTuple):
    error: TallyringError | None
    wait_s: float


async def outcome_of(call):
    loop = asyncio.get_running_loop()
    began_s = loop.time()
    try:
        await call
    except TallyringError as error:
        return Outcome(error, loop.time() - began_s)
    return Outcome(None, loop.time() - began_s)


async def offer(call, per_s, seconds):
    """Start `call(number)` at a fixed rate, however many are unfinished."""
    loop, tasks = asyncio.get_running_loop(), []
    began_s = loop.time()
    for number in range(round(per_s * seconds)):
        if (early_s := began_s + number / per_s - loop.time()) > 0:
            await asyncio.sleep(early_s)
        tasks.append(asyncio.create_task(outcome_of(call(number))))
    return await asyncio.gather(*tasks)


def errors(outcomes):
    return [each.error for each in outcomes if each.error]


def mixed(game):
    return lambda number: game.rank("b", number) if number % 2 else game.add("b", number)


async def test_no_call_fails_when_the_home_freezes_at_70_percent_load(tls_ring):
    game, eu, us = tls_ring
    asyncio.get_running_loop().call_later(1, eu.freeze)
    outcomes = await offer(mixed(game), 0.7 * CAPACITY_PER_S, 12)
    assert errors(outcomes) == []
    assert eu.stored
    assert len(us.stored) > 300
    assert eu.connections + us.connections < len(outcomes) / 5


async def test_only_the_attempts_in_flight_wait_for_the_timeout_of_a_frozen_region(game, regions):
    eu, us = regions
    eu.cost_s = us.cost_s = 0
    eu.freeze()
    outcomes = await offer(lambda number: game.add("b", number), 20, 6)
    assert errors(outcomes) == []
    assert sum(each.wait_s > 2.5 for each in outcomes) == PLACES_MIN


@pytest.mark.parametrize("pause_s", [2.05, 3, 6])
async def test_a_pause_of_the_process_fails_no_call_and_moves_none(tls_ring, pause_s):
    game, eu, us = tls_ring
    loop = asyncio.get_running_loop()
    calls = asyncio.create_task(offer(mixed(game), 0.7 * CAPACITY_PER_S, 3))
    await eu.has_accepted.wait()  # the pause begins during a handshake
    loop.now_s += pause_s
    assert errors(await calls) == []
    assert us.connections == 0


async def test_a_burst_that_fits_succeeds(game, regions):
    eu, us = regions
    await asyncio.gather(*(game.rank("b", number) for number in range(6 * CAPACITY_PER_S)))
    assert eu.connections <= 3 * PLACES_MIN
    assert us.connections == 0


@pytest.mark.parametrize(("timeout_s", "merge"), [(TIMEOUT_S, False), (5, False), (2, True)])
async def test_of_twice_as_many_writes_as_fit_the_rest_never_leave(regions, timeout_s, merge):
    eu, us = regions
    fitting = CAPACITY_PER_S * timeout_s * (BACKLOG_CALLS_MAX if merge else 1)
    async with AsyncClient([eu.url, us.url], timeout_s=timeout_s, merge=merge) as game:
        await asyncio.gather(*(game.request("GET", "/v1/ring") for _ in range(PLACES_MIN)))
        await game.add("b", "first")  # shows that there are no shards
        eu.stored.clear()
        calls = (outcome_of(game.add("b", number)) for number in range(2 * fitting))
        outcomes = await asyncio.gather(*calls)
    succeeded = {str(number) for number, each in enumerate(outcomes) if not each.error}
    assert len(succeeded) >= 0.8 * fitting
    assert eu.stored == dict.fromkeys(succeeded, 1)
    assert max(each.wait_s for each in outcomes) <= 1.1 * timeout_s
    for error in errors(outcomes):
        assert isinstance(error, Overloaded)
        assert error.definite
        assert len(error.entries) == 1
    assert isinstance(errors(outcomes)[0], Unreachable)
    assert "client is overloaded" in str(errors(outcomes)[0])
    assert us.connections == 0


async def test_under_lasting_overload_the_calls_that_succeed_are_prompt(regions):
    eu, _ = regions
    async with AsyncClient(eu.url, timeout_s=4) as game:
        outcomes = await offer(lambda number: game.add("b", number), 3 * CAPACITY_PER_S, 10)
        assert await game.add("b", "later")
    assert len(outcomes) - len(errors(outcomes)) == len(eu.stored) - 1 >= 0.8 * 10 * CAPACITY_PER_S
    late_waits = [each.wait_s for each in outcomes[-600:] if not each.error]
    assert statistics.median(late_waits) < 2


@pytest.mark.parametrize("method", ["add", "rank"])
async def test_merged_calls_recover_from_a_pause_at_80_percent_load(game, regions, method):
    eu, _ = regions
    eu.cost_per_call_s = COST_S / 16  # so a batch of 16 takes twice COST_S
    loop = asyncio.get_running_loop()
    await game.add("b", "first")  # shows that there are no shards
    loop.call_later(1, eu.spend, 2)
    outcomes = await offer(partial(getattr(game, method), "b"), 0.8 * 16 / (2 * COST_S), 7)
    assert errors(outcomes) == []
    assert outcomes[-1].wait_s < 0.5


@pytest.mark.parametrize(("method", "merge"), [("add", False), ("add", True), ("rank", True)])
async def test_lasting_overload_is_rejected_at_once_and_keeps_the_queue_short(
    regions, method, merge
):
    eu, _ = regions
    capacity_per_s, seconds = 1_500 if merge else 150, 12
    eu.cost_s, eu.cost_per_call_s = 0, 1 / capacity_per_s
    async with AsyncClient(eu.url, timeout_s=4, merge=merge) as game:
        await game.add("b", "first")
        call = partial(getattr(game, method), "b")
        outcomes = await offer(call, 2 * capacity_per_s, seconds)
    assert len(outcomes) - len(errors(outcomes)) >= 0.8 * capacity_per_s * seconds
    late = outcomes[-len(outcomes) // 6 :]
    assert len(errors(late)) > len(late) / 4
    for error, wait_s in late:
        if error:
            assert (type(error), error.definite, wait_s) == (Overloaded, True, 0)
            assert len(error.entries) == (method == "add")
        else:
            assert wait_s < 2


def with_start_cost(region, method):
    """Give merged calls a capacity of BUSY_PER_S, of which starting them takes the larger part."""
    region.cost_s, region.cost_per_call_s = 0, 0.3 / BUSY_PER_S

    async def call(number):
        region.spend(0.7 / BUSY_PER_S)
        return await method("b", number)

    return call


@pytest.mark.parametrize(("method", "multiple", "seconds"), [("add", 2, 3.5), ("rank", 3, 2.5)])
async def test_a_burst_that_fits_succeeds_although_starting_it_occupies_the_loop(
    game, regions, method, multiple, seconds
):
    call = with_start_cost(regions[0], getattr(game, method))
    await game.add("b", "first")
    outcomes = await offer(call, multiple * BUSY_PER_S, seconds)
    assert errors(outcomes) == []
    assert max(each.wait_s for each in outcomes) > 2


@pytest.fixture
def small_room(monkeypatch):
    monkeypatch.setattr("tallyring._http.admission.BATCHED_MAX", ROOM)


@pytest.mark.usefixtures("small_room")
class TestCallsThatWaitForRoomInABatch:
    async def test_they_follow_the_others_to_the_next_region(self, game, regions):
        eu, us = regions
        await game.add("b", "first")
        eu.freeze()
        outcomes = await offer(partial(game.add, "b"), 100 * ROOM, 0.1)
        assert errors(outcomes) == []
        assert us.stored == dict.fromkeys(map(str, range(10 * ROOM)), 1)

    @pytest.mark.parametrize("method", ["add", "rank"])
    async def test_they_time_out_unsent_if_the_only_region_is_frozen(self, regions, method):
        eu, _ = regions
        async with AsyncClient(eu.url, timeout_s=2) as game:
            await game.add("b", "first")
            eu.freeze()
            calls = (getattr(game, method)("b", number) for number in range(10 * ROOM))
            outcomes = await asyncio.gather(*map(outcome_of, calls))
        assert {type(each.error) for each in outcomes} == {Unreachable}
        assert all(each.error.definite for each in outcomes[2 * ROOM :])
        assert max(each.wait_s for each in outcomes) <= 2.2

    async def test_a_batch_is_not_sent_just_before_its_deadline(self, game, regions):
        eu, loop = regions[0], asyncio.get_running_loop()
        await game.add("b", "first")
        eu.stored.clear()
        calls = asyncio.gather(*(outcome_of(game.add("b", number)) for number in range(3 * ROOM)))
        await asyncio.sleep(0)
        loop.now_s += 0.95 * TIMEOUT_S
        outcomes = await calls
        assert {type(each.error) for each in outcomes[REQUESTS_MAX:]} == {Overloaded}
        assert len(eu.stored) <= REQUESTS_MAX

    async def test_cancelled_ones_leak_no_room(self, game, regions):
        eu, _ = regions
        eu.cost_s = 0
        await game.add("b", "first")
        for iterations in range(30):
            calls = [asyncio.create_task(game.add("b", number)) for number in range(3 * ROOM)]
            for _ in range(iterations):
                await asyncio.sleep(0)
            for call in calls:
                call.cancel()
            await asyncio.wait(calls)
        await asyncio.sleep(1)
        eu.held = lambda _request: True
        async with asyncio.TaskGroup() as calls:
            for number in range(2 * ROOM):
                calls.create_task(game.add("b", number))
            await asyncio.sleep(0.5)
            in_flight = eu.in_flight
            eu.released.set()
        assert in_flight == REQUESTS_MAX + ROOM // CALLS_MAX

    async def test_those_that_join_no_batch_pass_their_room_on(self, game, regions):
        eu, _ = regions
        eu.cost_s = 0
        await game.add("b", "first")
        adds = [game.add("b", number) for number in range(2 * ROOM)]
        likes = [game.like("b", number, "ann") for number in range(3 * ROOM)]
        outcomes = await asyncio.wait_for(asyncio.gather(*map(outcome_of, adds + likes)), 1)
        assert errors(outcomes) == []


async def test_periodic_bursts_that_fit_succeed_again_after_overload(regions):
    eu, _ = regions
    eu.cost_s, eu.cost_per_call_s = 0, 1 / 1_000
    async with AsyncClient(eu.url, timeout_s=4) as game:
        add = partial(game.add, "b")
        await add("first")
        assert errors(await offer(add, 2_000, 6))
        for _ in range(4):
            pause = asyncio.create_task(asyncio.sleep(2.5))
            burst = await asyncio.gather(*(outcome_of(add(number)) for number in range(2_000)))
            await pause
    assert errors(burst) == []


async def test_callers_with_shorter_timeouts_of_their_own_still_get_work_done(game):
    async def impatient(number):
        try:
            await asyncio.wait_for(game.rank("b", number), 2)
        except TimeoutError:
            raise TallyringError from None

    outcomes = await offer(impatient, 2 * CAPACITY_PER_S, 10)
    second_half = outcomes[len(outcomes) // 2 :]  # the client takes seconds to notice
    assert len(second_half) - len(errors(second_half)) >= 0.8 * 5 * CAPACITY_PER_S


async def test_a_distant_region_gets_more_places(game, regions):
    eu, _ = regions
    eu.cost_s, eu.delay_s = 0, 0.3  # PLACES_MIN would carry 53 calls per second
    outcomes = await offer(lambda number: game.rank("b", number), 500, 2)
    assert errors(outcomes) == []
    assert max(each.wait_s for each in outcomes) < 2
    assert PLACES_MIN < eu.most_in_flight <= PLACES_MAX


async def test_a_region_that_becomes_slower_gets_more_places_too(game, regions):
    eu, _ = regions
    eu.cost_s, eu.delay_s = 0, 0.02
    asyncio.get_running_loop().call_later(0.5, setattr, eu, "delay_s", 0.25)
    outcomes = await offer(lambda number: game.rank("b", number), 150, 8)
    assert errors(outcomes) == []
    assert outcomes[-1].wait_s < 0.5


async def test_a_write_that_cannot_leave_goes_to_the_outbox(regions, tmp_path, monkeypatch):
    eu, queued = regions[0], []

    async def put(_delivery, entries):
        queued.extend(entry.member for entry in entries)

    monkeypatch.setattr("tallyring._outbox.delivery.Delivery.start", lambda _delivery: None)
    monkeypatch.setattr("tallyring._outbox.delivery.Delivery.put", put)
    async with AsyncClient(eu.url, timeout_s=2, outbox=tmp_path / "outbox") as game:
        results = await asyncio.gather(*(game.add("b", number) for number in range(400)))
    assert sum(each.queued for each in results) == len(queued) > 100
    assert len({*eu.stored, *queued}) == 400


SLOW_CALLS = {
    "after": lambda game: game.rank("b", "m", after="1.1"),
    "ack": lambda game: game.add("b", "m", ack="replicated"),
}


@pytest.mark.parametrize("parameter", SLOW_CALLS)
async def test_calls_that_wait_in_the_agent_leave_places_for_others(regions, parameter):
    eu, _ = regions
    eu.cost_s, eu.held = 0, lambda request: parameter in request.query
    async with AsyncClient(eu.url) as game, asyncio.TaskGroup() as calls:
        for _ in range(PLACES_MAX + 20):
            calls.create_task(SLOW_CALLS[parameter](game))
        await asyncio.sleep(0.1)
        assert eu.in_flight == PLACES_MAX
        outcomes = await offer(mixed(game), 100, 0.1)
        assert max(each.wait_s for each in outcomes) < 0.1
        eu.released.set()
    assert errors(outcomes) == []


async def test_open_streams_hold_no_places(game, regions):
    eu, _ = regions
    eu.cost_s, eu.delay_s = 0, 0.1
    async with AsyncExitStack() as stack:
        streams = [game.live("b") for _ in range(3 * PLACES_MIN)]
        for stream in streams:
            await stack.enter_async_context(aclosing(stream))
        await asyncio.gather(*map(anext, streams))
        assert eu.most_in_flight == PLACES_MIN
        assert errors(await offer(mixed(game), 100, 0.1)) == []


async def test_streams_do_not_try_a_frozen_region_in_turns(game, regions):
    eu, us = regions
    eu.cost_s = us.cost_s = 0
    eu.freeze()
    async with AsyncExitStack() as stack:
        streams = [game.live("b") for _ in range(4 * PLACES_MIN)]
        for stream in streams:
            await stack.enter_async_context(aclosing(stream))
        outcomes = await asyncio.gather(*(outcome_of(anext(stream)) for stream in streams))
    assert sum(each.wait_s > 2.5 for each in outcomes) == PLACES_MIN


async def test_the_outbox_and_other_writes_do_not_wait_for_each_other(game, regions):
    eu, _ = regions
    eu.cost_s, eu.held = 0, lambda request: "partial" not in request.query

    async def guard():
        pass

    async with asyncio.TaskGroup() as calls:
        for number in range(2 * PLACES_MIN):
            calls.create_task(game.add("b", number))
        await asyncio.sleep(0.1)
        await asyncio.wait_for(game._sender.send_queued([Entry("b", "queued", add=1)], guard), 0.1)
        assert [*eu.stored] == ["queued"]
        eu.released.set()


async def test_cancelled_calls_leak_no_places(game, regions):
    eu, _ = regions
    eu.cost_s = 0
    keeper = asyncio.create_task(game.rank("b", "held"))  # an idle lane would be discarded
    eu.held = lambda request: "held" in request.path
    for iterations in range(0, 60, 4):
        calls = [asyncio.create_task(game.rank("b", number)) for number in range(50)]
        for _ in range(iterations):
            await asyncio.sleep(0)
        for call in calls:
            call.cancel()
        await asyncio.wait(calls)
    async with asyncio.TaskGroup() as calls:
        for _ in range(PLACES_MIN):
            calls.create_task(game.request("GET", "/held"))
        await asyncio.sleep(0.5)
        assert eu.in_flight >= PLACES_MIN
        eu.released.set()
    await keeper


async def test_a_frozen_region_is_not_reported_as_the_clients_overload(regions):
    eu, _ = regions
    eu.cost_s = 0
    eu.freeze()
    async with AsyncClient(eu.url, timeout_s=2) as game:
        outcomes = await asyncio.gather(*(outcome_of(game.add("b", n)) for n in range(100)))
    assert {type(each.error) for each in outcomes} == {Unreachable}
    assert sum(each.error.definite for each in outcomes) == 100 - PLACES_MIN
    assert max(each.wait_s for each in outcomes) <= 2.2


async def test_a_blocked_event_loop_is_not_reported_as_the_regions_failure(game, regions):
    eu, _ = regions
    eu.delay_s = 0.1
    calls = asyncio.gather(*(outcome_of(game.add("b", number)) for number in range(100)))
    await asyncio.sleep(0.01)
    asyncio.get_running_loop().now_s += 0.95 * TIMEOUT_S
    assert {type(error) for error in errors(await calls) if error.definite} == {Overloaded}


async def test_a_read_that_needs_its_write_reports_overload_as_too_stale(regions):
    eu, _ = regions
    eu.cost_s, eu.delay_s = 0, 1
    async with AsyncClient(eu.url, timeout_s=2.1) as game:
        reads = (game.counter("c", after="1.1") for _ in range(2 * PLACES_MAX + 1))
        *_, last = await asyncio.gather(*reads, return_exceptions=True)
    assert isinstance(last, TooStale)
    assert last.definite
    assert "client is overloaded" in last.detail


@pytest.mark.parametrize("timeout_s", [TIMEOUT_S, 2])
async def test_no_call_waits_for_a_region_that_is_known_to_be_frozen(regions, timeout_s):
    eu, us = regions
    async with AsyncClient([eu.url, us.url], timeout_s=timeout_s) as game:
        eu.freeze()
        await offer(mixed(game), 5, 6)
        outcomes = await offer(mixed(game), 5, 30)
        assert max(each.wait_s for each in outcomes) < 0.5
        assert errors(outcomes) == []
        eu.thaw()
        await offer(mixed(game), 5, 8)
        assert (await game.add("b", "ann")).region == eu.url


async def test_writes_avoid_a_region_until_it_is_ready_for_them(game, regions):
    eu, us = regions
    eu.is_ready, eu.held = False, lambda request: request.method == "POST"
    assert (await game.add("b", "first")).region == us.url
    outcomes = await offer(lambda number: game.add("b", number), 2, 20)
    assert max(each.wait_s for each in outcomes) < 0.5
    assert 3 <= eu.paths["readyz"] <= 8
    eu.is_ready = True
    eu.released.set()
    await offer(lambda number: game.add("b", number), 2, 6)
    assert (await game.add("b", "last")).region == eu.url


async def test_reads_avoid_a_region_that_is_starting(game, regions):
    """Such an agent responds to its health checks, and holds all other requests."""
    eu, _ = regions
    eu.is_ready, eu.held = False, lambda request: request.path.startswith("/v1/")
    await game.rank("b", "m")
    outcomes = await offer(lambda number: game.rank("b", number), 2, 20)
    assert max(each.wait_s for each in outcomes) < 0.5


async def test_a_client_that_only_follows_a_stream_returns_home(game, regions):
    eu, us = regions
    eu.freeze()
    await game.rank("b", "m")
    async with aclosing(game.live("b")) as stream:
        await anext(stream)
        assert us.paths["live"] == 1
        eu.thaw()
        await asyncio.wait_for(anext(stream), 30)
    assert eu.paths["live"] == 1


async def test_calls_try_the_region_if_no_thread_can_start(game, regions, monkeypatch):
    def submit(_coroutine):
        raise RuntimeError("can't create new thread at interpreter shutdown")

    eu, us = regions
    monkeypatch.setattr(game._transport, "_submit", submit)
    eu.freeze()
    assert (await game.add("b", "first")).region == us.url
    eu.thaw()
    await offer(lambda number: game.add("b", number), 2, 6)
    assert (await game.add("b", "last")).region == eu.url


@pytest.mark.parametrize("stall_s", [0, 0.25])
async def test_no_like_fails_when_responses_slow_from_20_ms_to_a_second(regions, stall_s):
    """The application also blocks its event loop for `stall_s` in every second."""
    eu, loop = regions[0], asyncio.get_running_loop()
    eu.cost_s, eu.delay_s = 0, 0.02

    def stall():
        loop.now_s += stall_s

    for second in range(20):
        loop.call_later(second, stall)
    loop.call_later(2, setattr, eu, "delay_s", 1)
    loop.call_later(3, eu.released.set)
    eu.held = lambda request: request.path == "/held"
    async with AsyncClient(eu.url) as game:
        keeper = asyncio.create_task(game.request("POST", "/held", {}))  # an idle lane is reset
        outcomes = await offer(lambda number: game.like("b", number, "ann"), 40, 20)
        await keeper
    assert errors(outcomes) == []
    assert outcomes[-1].wait_s < 1.5


@pytest.mark.parametrize("after", [None, "1.1"])
async def test_reads_that_need_no_redis_do_not_wait_for_those_that_do(regions, after):
    eu, _ = regions
    eu.cost_s, eu.held = 0, lambda request: "counters" not in request.path
    async with AsyncClient(eu.url, merge=False) as game:
        slow = []
        for number in range(PLACES_MAX + 1):
            slow += [
                game.rank("b", number, after=after),
                game.request("GET", f"/v1/explain/b/{number}", query={"after": after}),
                game.request("POST", "/v1/boards/b/lookup", {}, {"after": after}),
            ]
        held = asyncio.gather(*slow)
        await asyncio.sleep(0.1)
        counter = await outcome_of(game.request("GET", "/v1/counters/c", query={"after": after}))
        eu.released.set()
        await held
    assert counter.error is None
    assert counter.wait_s < 0.1


async def test_ranks_that_time_out_do_not_delay_other_reads_from_the_only_region(regions):
    eu, _ = regions
    eu.cost_s, eu.held = 0, lambda request: request.path.endswith(("/ranks", "/m"))
    async with AsyncClient(eu.url) as game:

        def other(number):
            if number % 2:
                return game.request("GET", "/v1/counters/c")
            return game.request("POST", "/v1/boards/b/lookup", {})

        ranks, others = await asyncio.gather(
            offer(lambda _number: game.rank("b", "m"), 15, 15), offer(other, 1.5, 16)
        )
    assert errors(others) == []
    assert max(each.wait_s for each in others) < 0.1
    assert len(errors(ranks)) == len(ranks)
    assert not any(isinstance(error, Overloaded) for error in errors(ranks))


async def test_other_reads_prefer_another_region_after_ranks_have_timed_out(game, regions):
    eu, _ = regions
    eu.held = lambda _request: True
    await game.rank("b", "m")
    assert (await outcome_of(game.request("GET", "/v1/counters/c"))).wait_s < 0.1


RANGE, COMPUTING_S = "day:2026-12-01..2026-12-15", 3


async def first_page(game):
    async with aclosing(game.live("b", window=RANGE)) as pages:
        return await anext(pages)


@pytest.mark.parametrize("error", [(503, "rebuilding"), (429, "rate_limited")])
@pytest.mark.parametrize(
    ("path", "read"),
    [
        ("/v1/boards/b/entries", lambda game: game.top("b", window=RANGE)),
        ("/v1/ranks", lambda game: game.read([{"board": "b", "window": RANGE, "member": "m"}])),
        ("/v1/boards/b/live", first_page),
    ],
)
async def test_a_range_is_retried_in_the_same_region(game, regions, path, read, error):
    eu, us = regions
    eu.errors[path] = error
    asyncio.get_running_loop().call_later(1.5, eu.errors.clear)
    await read(game)
    assert eu.paths.total() > 1
    assert not us.paths


async def test_a_range_that_is_not_ready_in_time_raises_rebuilding(game, regions):
    eu, us = regions
    eu.delay_s, eu.errors["/v1/boards/b/entries"] = COMPUTING_S, (503, "rebuilding")
    with pytest.raises(Rebuilding):
        await game.top("b", window=RANGE)
    assert not us.paths


async def test_slow_ranges_neither_delay_nor_move_other_reads(regions):
    eu, us = regions
    eu.cost_s, eu.held = 0, lambda request: "window" in request.query
    async with AsyncClient([eu.url, us.url], timeout_s=2.5) as game:
        for _ in range(2):
            reads = (game.rank("b", number, window=RANGE) for number in range(PLACES_MAX + 1))
            ranges = asyncio.gather(*map(outcome_of, reads))
            others = await asyncio.gather(*(outcome_of(game.rank("b", n)) for n in range(20)))
            assert errors(others) == []
            assert max(each.wait_s for each in others) < 0.1
            assert len(errors(await ranges)) == PLACES_MAX + 1
        await game.rank("b", "m")
    assert not us.paths


async def test_a_range_fails_over_from_a_frozen_region(game, regions):
    eu, us = regions
    eu.held = lambda _request: True
    await game.top("b", window=RANGE)
    assert us.paths["entries"] == 1
