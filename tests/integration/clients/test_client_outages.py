"""Both clients' outboxes after an outage that outlasts `key_retention`, and with rejections."""

import asyncio
from contextlib import asynccontextmanager
from functools import partial

import pytest_asyncio
from aiohttp import web
from aiohttp.test_utils import RawTestServer
from tallyring import AsyncClient

from agent.store.manual_clock import ManualClock
from cluster.local_ring.agent import free_port
from tests.integration.fixtures.api_rig import now_ms, running_api
from tests.integration.fixtures.client_scripts import both_languages, run_steps
from tests.waiting import eventually

pytestmark = both_languages
DAY_MS = 86_400_000


@pytest_asyncio.fixture
async def agent(tmp_path):
    async with running_api(tmp_path, clock=ManualClock(now_ms())) as api:
        windows = [{"name": "all"}, {"name": "month", "grace": "3d"}]
        await api.define("gems", rule="sum", windows=windows, score={"min": 0, "max": 99})
        yield api


def wait_a_day(agent):
    agent.clock.set_ms(agent.clock.now_ms() + DAY_MS)


def add(member, amount=1, **fields):
    return {"board": "gems", "member": member, "add": amount, **fields}


async def scores(agent, window="all"):
    async with AsyncClient(agent.url) as game:
        return {row.member: row.score async for row in game.list_scores("gems", window=window)}


@asynccontextmanager
async def losing_responses(agent, is_lost, lost=None):
    """Yield the URLs of a proxy that withholds the response if `is_lost` holds for an entry.

    It then breaks the connection, or sets the event `lost` and waits.
    """

    async def forward(request):
        body = await request.json()
        response = await agent.post(request.path_qs, body)
        if any(map(is_lost, body.get("entries", [body]))):
            if lost is not None:
                lost.set()
                await asyncio.Event().wait()
            request.transport.abort()
        return web.json_response(response.body, status=response.status)

    async with RawTestServer(forward) as server:
        yield [str(server.make_url(""))]


async def test_unsent_entries_count_once_after_a_day_and_a_crash(agent, language, tmp_path):
    outbox, down = tmp_path / "outbox", [f"http://127.0.0.1:{free_port()}"]
    last_month = now_ms() - 31 * DAY_MS
    steps = (
        ["write", add("ann", 10)],
        ["send_later", add("bob", 20), add("dee", 40, at=last_month - 4 * DAY_MS)],
        ["tally", "gems", "cy", 30],
        ["flush", 1],
        ["crash"],
    )
    results = await run_steps(language, down, *steps, outbox=outbox, timeout_s=0.3)
    assert results == [True, None, None, "timeout"]
    month = (await agent.get("/v1/boards/gems/scores?window=month")).body["window"]
    wait_a_day(agent)
    for _ in range(2):
        assert await run_steps(language, [agent.url], ["flush"], outbox=outbox) == [None]
    assert await scores(agent) == {"ann": 10, "bob": 20, "cy": 30, "dee": 40}
    assert await scores(agent, month) == {"ann": 10, "bob": 20, "cy": 30}


async def test_a_failing_load_balancer_receives_no_queued_entries(agent, language, tmp_path):
    async def bad_gateway(_request):
        return web.Response(status=502)

    outbox, steps = tmp_path / "outbox", (["send_later", add("ann")], ["flush", 0.5])
    async with RawTestServer(bad_gateway) as server:
        urls = [str(server.make_url(""))]
        results = await run_steps(language, urls, *steps, outbox=outbox, timeout_s=0.3)
    assert results == [None, "timeout"]
    wait_a_day(agent)
    assert await run_steps(language, [agent.url], ["flush"], outbox=outbox) == [None]
    assert await scores(agent) == {"ann": 1}


async def test_entries_that_may_have_counted_are_kept_and_not_resent(agent, language, tmp_path):
    outbox, repeated = tmp_path / "outbox", add("cy", key="order-77", at=now_ms())
    await agent.post("/v1/entries", {"entries": [repeated]})
    async with losing_responses(agent, lambda _entry: True) as urls:
        steps = ["write", add("ann")], ["flush", 0.5]
        results = await run_steps(language, urls, *steps, outbox=outbox, timeout_s=1)
        assert results == [True, "timeout"]
        # Bob's entry may wait behind Ann's retries, so stop the client only once it has counted.
        counted, steps = asyncio.Event(), (["send_later", add("bob")], ["flush", 60])
        async with asyncio.TaskGroup() as tasks:
            options = {"outbox": outbox, "timeout_s": 1, "kill_at": counted}
            tasks.create_task(run_steps(language, urls, *steps, **options))
            await eventually(partial(scores, agent), equals={"ann": 1, "bob": 1, "cy": 1})
            counted.set()
    wait_a_day(agent)
    steps = ["send_later", repeated, add("dee")], ["flush"]
    expired = [[member, "key_expired"] for member in ("ann", "bob", "cy")]
    assert await run_steps(language, [agent.url], *steps, outbox=outbox) == [None, expired]
    assert await scores(agent) == {"ann": 1, "bob": 1, "cy": 1, "dee": 1}


async def test_a_crash_during_the_request_without_a_key_counts_once(agent, language, tmp_path):
    outbox, lost = tmp_path / "outbox", asyncio.Event()
    wait_a_day(agent)
    async with losing_responses(agent, lambda entry: "key" not in entry, lost) as urls:
        async with asyncio.timeout(20):
            steps = ["send_later", add("ann")], ["flush"]
            await run_steps(language, urls, *steps, outbox=outbox, kill_at=lost)
    # The key would now be accepted, but the request that counted the entry did not store it.
    assert (await agent.call("PATCH", "/v1/boards/gems", {"key_retention": "7d"})).status == 200
    results = await run_steps(language, [agent.url], ["flush"], outbox=outbox)
    assert results == [[["ann", "key_expired"]]]
    assert await scores(agent) == {"ann": 1}


async def test_a_rejected_tally_stays_in_the_file_until_it_is_discarded(agent, language, tmp_path):
    outbox, rejected = tmp_path / "outbox", [["ann", "out_of_range"]]
    tallies = [["tally", "gems", "ann", 60]] * 2
    steps = *tallies, ["flush"], ["send_later", add("bob")], ["flush"]
    results = await run_steps(language, [agent.url], *steps, outbox=outbox)
    assert results == [None, None, rejected, None, rejected]
    assert await scores(agent) == {"bob": 1}
    steps = ["flush"], ["rejected"], ["discard"], ["flush"], ["rejected"]
    results = await run_steps(language, [agent.url], *steps, outbox=outbox)
    assert results == [rejected, rejected, rejected, None, []]


async def test_without_a_file_one_flush_reports_a_rejected_entry(agent, language):
    steps = ["send_later", add("ann", 100), add("bob")], ["flush"], ["flush"]
    assert await run_steps(language, [agent.url], *steps) == [None, [["ann", "out_of_range"]], None]
    assert await scores(agent) == {"bob": 1}
