"""When the Python client merges calls and shares pages. Regions are scripted, and time is virtual.

test_merging_equivalence.py compares the outcomes on real agents.
"""

import asyncio
import copy
from collections import defaultdict
from contextvars import ContextVar

import pytest
from tallyring import AsyncClient, Entry, Malformed, TallyringError, Unreachable
from tallyring._batching import batched_ranks, sender, shared_pages
from tallyring._batching.batcher import CALLS_MAX, REQUESTS_MAX
from tallyring._http.exchange import Connections
from tallyring._http.lanes import PLACES_MIN

from agent.region.consistency import Position
from agent.shards import ShardId
from tests.integration.clients.test_client_overload import outcome_of, virtual_client  # noqa: F401
from tests.integration.fixtures.local_ring_rig import members
from tests.integration.fixtures.scripted_region import scripted_region

pytestmark = pytest.mark.virtual_time
COUNT = REQUESTS_MAX + 3 * CALLS_MAX
TIMEOUT_S = 12  # leaves time for a second attempt after the longest back-off
ROW = {"rank": 1, "member": "ann", "score": 1}


@pytest.fixture
async def eu():
    async with scripted_region() as region:
        region.delay_s = 0.001
        yield region


@pytest.fixture
async def game(eu):
    async with AsyncClient(eu.url, timeout_s=TIMEOUT_S) as client:
        await client.add("b", "first")  # shows that there are no shards
        eu.stored.clear()
        eu.paths.clear()
        yield client


def start(calls):
    return [asyncio.create_task(call) for call in calls]


async def test_a_lone_call_leaves_at_once_on_its_own_route(game, eu):
    for _ in range(5):
        assert (await outcome_of(game.rank("b", "ann"))).wait_s < 2 * eu.delay_s
    assert eu.paths == {"ann": 5}


async def test_no_timer_delays_consecutive_calls(game, eu):
    eu.delay_s, loop = 0, asyncio.get_running_loop()
    began_s = loop.time()
    for _ in range(2 * REQUESTS_MAX):
        await game.rank("b", "ann", after=await game.add("b", "ann"))
        await game.rank("b", "ann")
        await game.top("b")
    assert loop.time() - began_s < 0.001


async def test_concurrent_calls_leave_in_batches(game, eu):
    written = await asyncio.gather(*(game.add("b", number) for number in range(COUNT)))
    await asyncio.gather(*(game.rank("b", "ann", around=2) for _ in range(COUNT)))
    assert [each.member for each in written] == [*map(str, range(COUNT))]
    assert eu.paths == {"entries": REQUESTS_MAX + 3, "ann": REQUESTS_MAX, "ranks": 3}


@pytest.mark.parametrize(
    "call",
    [
        lambda game: game.like("b", "clip", "ann"),
        lambda game: game.add("b", "ann", ack="replicated"),
        lambda game: game.add("b", "ann", rank=True),
        lambda game: game.write(Entry("b", "ann", add=1), Entry("c", "ann", add=1)),
        lambda game: game.rank("b", "ann", after="1-1-1"),
        lambda game: game.rank("b", "ann", details=False),
        lambda game: game.rank("b", "ann", around=2.0),
        lambda game: game.top("b", after="1-1-1"),
        lambda game: game.for_player("ann").rank("b", "ann"),
        lambda game: game.for_player("ann").top("b"),
    ],
)
async def test_calls_that_a_batch_would_change_are_sent_alone(game, eu, call):
    await asyncio.gather(*(call(game) for _ in range(10)))
    assert eu.paths.total() == 10


async def test_merging_can_be_turned_off(eu):
    async with AsyncClient(eu.url, merge=False) as game:
        for call in (game.add, game.rank, lambda board, _: game.top(board)):
            await asyncio.gather(*(call("b", "ann") for _ in range(10)))
    assert eu.paths.total() == 30


async def test_slow_calls_delay_others_only_briefly(game, eu):
    eu.held = lambda request: "slow" in request.path
    slow = start(game.rank("b", "slow") for _ in range(REQUESTS_MAX))
    for outcome in await asyncio.gather(*start(outcome_of(game.rank("b", n)) for n in range(5))):
        assert outcome.error is None
        assert outcome.wait_s < batched_ranks.HOLD_S + 3 * eu.delay_s
    eu.released.set()
    await asyncio.gather(*slow)


async def test_writes_that_wait_for_ranks_delay_no_other_write(game, eu):
    eu.held = lambda request: "rank" in request.query
    ranked = start(game.add("b", number, rank=True) for number in range(2 * PLACES_MIN))
    await asyncio.sleep(eu.delay_s)
    assert (await outcome_of(game.add("b", "ann"))).wait_s < 2 * eu.delay_s
    assert eu.in_flight == len(ranked)
    eu.released.set()
    await asyncio.gather(*ranked)


async def test_a_frozen_shard_holds_only_its_own_writes(game, eu):
    eu.position = Position(1, 1, 1).text(ShardId(0, 2))
    await game.add("b", "first")
    frozen, healthy = members(1, 20), members(0, 20)
    eu.held_members = set(frozen)
    calls = start(
        game.add("b", name) for pair in zip(frozen, healthy, strict=True) for name in pair
    )
    await asyncio.wait_for(asyncio.gather(*calls[1::2]), 0.1)
    assert not any(call.done() for call in calls[::2])
    eu.released.set()
    await asyncio.gather(*calls)
    assert eu.paths["entries"] < 15


@pytest.mark.parametrize("count", [1, 2, 4, 64])
@pytest.mark.parametrize("lsn", [0, 1, 0x100])
def test_a_position_shows_the_number_of_shards(count, lsn):
    assert sender._shard_count(Position(7, 8, lsn).text(ShardId(count - 1, count))) == count


async def test_each_call_of_a_failed_batch_has_its_own_error(game, eu):
    eu.freeze()
    outcomes = await asyncio.gather(*(outcome_of(game.add("b", n)) for n in range(COUNT)))
    for number, (error, wait_s) in enumerate(outcomes):
        assert isinstance(error, Unreachable)
        assert not error.definite
        assert [entry.member for entry in error.entries] == [str(number)]
        assert wait_s <= TIMEOUT_S + 0.01


async def test_a_cancelled_write_is_left_out_of_later_attempts(game, eu):
    eu.freeze()
    calls = start(outcome_of(game.add("b", number)) for number in range(REQUESTS_MAX + 4))
    await asyncio.sleep(0)
    calls.pop().cancel()  # while it gathers
    await asyncio.sleep(1)
    calls.pop().cancel()  # while its batch is in flight
    await asyncio.sleep(4.5)
    eu.thaw()
    assert not any(outcome.error for outcome in await asyncio.gather(*calls))
    assert eu.stored == {**dict.fromkeys(map(str, range(len(calls))), 2), str(len(calls)): 1}


async def test_a_write_stays_indefinite_after_its_batch_failed(game, eu):
    eu.errors = {"/v1/entries": (500, "internal"), "/v1/boards/b/entries": (422, "out_of_range")}
    outcomes = await asyncio.gather(*(outcome_of(game.add("b", n)) for n in range(COUNT)))
    assert {each.error.code for each in outcomes} == {"out_of_range"}
    assert [each.error.definite for each in outcomes] == [n < REQUESTS_MAX for n in range(COUNT)]


async def test_closing_ends_the_calls_that_gather(game, eu):
    eu.freeze()
    calls = start(outcome_of(game.rank("b", number)) for number in range(COUNT + 3))
    await asyncio.sleep(0)
    await game.close()
    assert all(isinstance(each.error, TallyringError) for each in await asyncio.gather(*calls))


@pytest.mark.parametrize(
    "fields",
    [{}, {"data": {"kart": [7]}}, {"score": {"won": 1}}, {"profile": {"name": "A", "data": [1]}}],
)
async def test_callers_that_share_a_page_cannot_change_each_others(game, eu, fields):
    def ruin(value):
        if isinstance(value, dict | list):
            value.clear()

    eu.rows = [ROW | fields]
    expected = None
    for _ in range(2):
        for page in await asyncio.gather(*(game.top("b", max_age_s=9) for _ in range(3))):
            expected = expected or copy.deepcopy(page)
            assert page == expected
            row = page.entries[0]
            for value in (row.score, row.data, row.profile and row.profile.data, page.entries):
                ruin(value)
            page.as_of["other"] = None
    assert eu.paths.total() == 1


async def test_only_identical_concurrent_pages_are_shared(game, eu):
    await asyncio.gather(*(game.top("b", limit=limit) for limit in (5, 5, 6, 5)))
    await game.top("b", limit=5)
    assert eu.paths.total() == 3


async def test_a_page_outlives_the_cancellation_of_its_first_caller(game, eu):
    eu.freeze()
    first, *others = start(game.top("b") for _ in range(3))
    await asyncio.sleep(1)
    first.cancel()
    eu.thaw()
    await asyncio.gather(*others)
    assert eu.paths.total() == 2


async def test_a_late_call_for_a_page_keeps_its_own_deadline(game, eu):
    eu.freeze()
    early = start(outcome_of(game.top("b")) for _ in range(2))
    await asyncio.sleep(TIMEOUT_S - 0.5)
    late = asyncio.create_task(game.top("b"))
    first, second = await asyncio.gather(*early)
    assert isinstance(second.error, Unreachable)
    assert second.error is not first.error
    eu.thaw()
    assert await late


async def test_max_age_keeps_a_page_but_no_error(game, eu):
    eu.errors = {"/v1/boards/b/entries": (404, "unknown_board")}
    assert (await outcome_of(game.top("b", max_age_s=1))).error
    eu.errors = {}
    await game.top("b", max_age_s=1)
    await asyncio.sleep(0.9)
    assert 890 <= (await game.top("b", max_age_s=1)).max_lag_ms <= 900
    assert eu.paths.total() == 2
    await game.top("b")
    await game.top("b", max_age_s=1, after="1-1-1")
    await asyncio.sleep(0.1)
    await game.top("b", max_age_s=1)
    assert eu.paths.total() == 5


async def test_the_oldest_kept_pages_are_dropped(game, eu, monkeypatch):
    monkeypatch.setattr(shared_pages, "KEPT_MAX", 10)
    for offset in (*range(11), 10, 0):
        await game.top("b", offset=offset, max_age_s=60)
    assert eu.paths.total() == 12


@pytest.mark.parametrize("value", [-1, float("nan"), "1", None])
async def test_an_invalid_max_age_is_rejected(game, value):
    with pytest.raises(Malformed, match="max_age_s"):
        await game.top("b", max_age_s=value)


async def test_a_value_of_a_newer_agent_is_passed_through(game, eu):
    eu.rows = [ROW | {"move": "sideways", "new": 1}]
    assert (await game.top("b")).entries[0].move == "sideways"


async def test_a_write_that_gathers_ignores_later_changes_of_its_data(game, eu):
    data = {"lap": 1}
    calls = start(game.score("b", number, 1, data=data) for number in range(REQUESTS_MAX + 2))
    await asyncio.sleep(0)
    data["lap"] = {"not JSON"}
    assert len(await asyncio.gather(*calls)) == len(eu.stored)


async def test_a_batch_has_the_context_of_no_caller(game, eu, monkeypatch):
    """Tracing libraries keep the current trace and its baggage in context variables."""
    caller, callers_by_path = ContextVar("caller", default=None), defaultdict(set)
    send = Connections.send

    def traced(connections, url, request, timer):
        callers_by_path[request.path].add(caller.get())
        return send(connections, url, request, timer)

    async def play(name):
        caller.set(name)
        await asyncio.gather(game.add("b", name), game.rank("b", "m"))

    monkeypatch.setattr(Connections, "send", traced)
    await asyncio.gather(*map(play, range(COUNT)))
    assert len(eu.stored) == COUNT
    assert callers_by_path["/v1/entries"] == callers_by_path["/v1/ranks"] == {None}
    assert None not in callers_by_path["/v1/boards/b/entries"]


@pytest.mark.parametrize("count", [1, COUNT, 40 * CALLS_MAX])
async def test_close_reports_only_unsent_writes_as_definite(game, eu, count):
    eu.held = lambda _request: True
    writes = [asyncio.create_task(game.add("b", number)) for number in range(count)]
    await asyncio.sleep(0.5)
    await game.close()
    errors = await asyncio.gather(*writes, return_exceptions=True)
    eu.released.set()
    await asyncio.sleep(0.5)
    assert eu.stored
    assert {error.entries[0].member for error in errors if not error.definite} == {*eu.stored}


async def test_close_reports_a_received_request_as_indefinite(game, eu):
    eu.held = lambda _request: True
    calls = asyncio.gather(
        game.like("b", "clip", "ann", after="1.1"),
        game.set_score("b", "ann", 1, reason="refund"),
        game.request("POST", "/v1/entries", {}),
        return_exceptions=True,
    )
    await asyncio.sleep(0.5)
    await game.close()
    assert [error.definite for error in await calls] == [False] * 3
