"""While Redis, the queue or a client fails, the API answers with the right error."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path
from typing import cast
from unittest.mock import AsyncMock

import pytest
import pytest_asyncio
from aiohttp import web
from structlog.testing import capture_logs

from agent.api.server import AgentServer
from agent.errors import StoreError
from agent.gossip.peer_connection import PeerConnection
from tests.integration.fixtures.api_rig import Api, running_api
from tests.integration.fixtures.command_rig import Cli
from tests.waiting import eventually

pytestmark = pytest.mark.asyncio(loop_scope="module")


@pytest_asyncio.fixture(loop_scope="module")
async def api(tmp_path: Path) -> AsyncIterator[Api]:
    async with running_api(tmp_path) as running:
        await running.define("b", rule="sum")
        await running.post("/v1/boards/b/entries", {"member": "m", "add": 1})
        yield running


async def test_an_empty_rank_store_is_never_shown_as_a_board(api: Api) -> None:
    member = "/v1/boards/b/entries/m"
    await eventually(lambda: found(api, member, 200))
    await api.redis.flushall()
    seen: set[int] = set()
    async with asyncio.timeout(60):
        while 200 not in seen or len(seen) < 2:
            answer = await api.get(member)
            seen.add(answer.status)
            if answer.status == 200:
                assert (answer.body["rank"], answer.body["score"]) == (1, 1)
            else:
                assert (answer.status, answer.code) == (503, "rebuilding")


async def found(api: Api, path: str, status: int) -> bool:
    return (await api.get(path)).status == status


async def test_a_write_succeeds_if_its_profiles_are_unreadable(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with running_api(tmp_path) as api:
        await api.define("b", rule="sum")
        await eventually(lambda: found(api, "/v1/boards/b/entries", 200))
        one, path = {"member": "m", "add": 1}, "/v1/boards/b/entries?neighbors=1&profiles=true"
        (entry,) = (await api.post(path, one)).body["entries"]
        assert (entry["rank"], entry["neighbors"], entry["profile"]) == (1, [], None)

        failing = AsyncMock(side_effect=StoreError("the disk failed"))
        for module in ("write_ranks", "dispatch"):
            monkeypatch.setattr(f"agent.service.{module}.add_profiles", failing)
        written = await api.post(path, one)
        assert failing.called
        assert written.body["entries"] == [{"member": "m", "score": {"all": 2}}]


@pytest.mark.usefixtures("production_deadlines")
async def test_writes_and_counters_work_without_a_rank_store(tmp_path: Path) -> None:
    unused = "redis://127.0.0.1:1/0"
    async with running_api(tmp_path, unused) as api:
        await api.define("b", rule="sum")
        one = {"member": "m", "add": 1}
        written = await api.post("/v1/boards/b/entries?rank=true", one)
        assert written.body["entries"] == [{"member": "m", "score": {"all": 1}}]
        counted = await api.post("/v1/counters/c", {"by": 2})
        position = counted.body["position"]
        read = await api.get(f"/v1/counters/c?after={position}&max_lag_ms=1000")
        assert read.body["value"] == 2
        for path in ("/v1/boards/b/entries", "/v1/boards/b/entries/m"):
            answer = await api.get(path)
            assert (answer.status, answer.code) == (503, "rank_store_down")
            assert answer.headers["Retry-After"] == "1"
            assert "127.0.0.1" not in answer.body["detail"]
        why = await Cli().says("explain", "b", "m", "--url", api.url)
        assert why.startswith("m on b, all: score 1, rank unknown: Redis")
        assert "the score has not reached Redis yet" not in why
        ready = await api.get("/readyz")  # a balancer leaves the region in
        assert (ready.status, ready.body) == (200, {"ready": True, "reasons": []})
        ranks = await api.get("/readyz?for=ranks")
        assert (ranks.status, ranks.body) == (
            503,
            {"ready": False, "reasons": ["ranks: Redis is down or rejecting commands"]},
        )
        assert (await api.get("/readyz?for=scores")).code == "malformed"
        assert (await api.get("/healthz")).status == 200
        (alarm,) = (await api.get("/v1/ring")).body["alarms"]
        assert "cannot write to Redis" in alarm


async def test_stopping_queue_rejects_writes_with_a_definite_error(api: Api) -> None:
    assert (await api.get("/readyz")).status == 200
    await api.queue.stop()
    ready = await api.get("/readyz")
    assert (ready.status, ready.body["reasons"]) == (503, ["writes: this agent is stopping"])
    answer = await api.post("/v1/counters/x", {"by": 1})
    assert (answer.status, answer.code, answer.body["definite"]) == (503, "busy", True)
    assert answer.headers["Retry-After"] == "1"
    assert (await api.get("/v1/counters/x")).body["value"] == 0


async def test_unexpected_error_returns_500_and_logs_the_request_id(api: Api) -> None:
    api.links["x"] = cast("PeerConnection", object())
    with capture_logs() as events:
        answer = await api.get("/v1/ring")
        await api.call("GET", "/v1/ring", headers={"X-Request-ID": "mine-7"})
        await api.call("GET", "/v1/ring", headers={"X-Request-ID": "x" * 65})
    assert (answer.status, answer.code, answer.body["definite"]) == (500, "internal", False)
    assert "AttributeError" not in answer.body["detail"]
    failures = [each for each in events if each["event"] == "request_failed"]
    assert {(each["method"], each["route"]) for each in failures} == {("GET", "/v1/ring")}
    ids = [each["request"] for each in failures]
    assert (ids[0], ids[1], len(ids[2])) == (answer.headers["X-Request-ID"], "mine-7", 16)
    api.links.clear()
    assert (await api.get("/v1/ring")).status == 200


async def test_an_alarm_about_another_agent_is_raised_in_metrics(api: Api) -> None:
    api.services.peers.incidents.note("restarts", "us was started too often", subject="us")
    api.services.peers.incidents.note("restarts", "asia was started too often", subject="asia")
    assert len((await api.get("/v1/ring")).body["alarms"]) == 2
    metrics = await api.get("/metrics")
    assert 'tallyring_alarm_raised{alarm="restarts"} 1.0' in str(metrics.body)


async def test_clients_that_disconnect_early_store_nothing(api: Api) -> None:
    before = api.queue.state.lsn
    host, port = api.url.removeprefix("http://").split(":")
    for body in (b"", b'{"by"', b'{"by": 1}'):
        _, writer = await asyncio.open_connection(host, int(port))
        writer.write(
            b"POST /v1/counters/left HTTP/1.1\r\nHost: 127.0.0.1\r\n"
            b"Content-Type: application/json\r\nContent-Length: 100\r\n\r\n" + body
        )
        await writer.drain()
        writer.close()
        await writer.wait_closed()
    assert (await api.get("/v1/counters/left")).body["value"] == 0
    assert api.queue.state.lsn == before


async def test_starting_agent_serves_probes_and_delays_other_requests(
    api: Api, monkeypatch: pytest.MonkeyPatch
) -> None:
    server = AgentServer(())
    runner = web.ServerRunner(server)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    starting = replace(api, url=f"http://127.0.0.1:{runner.addresses[0][1]}")
    server.tell("fetching a snapshot, 7 cells to go")
    assert (await starting.get("/healthz")).body == {"status": "ok"}
    ready = await starting.get("/readyz")
    reasons = ["starting: fetching a snapshot, 7 cells to go"]
    assert (ready.status, ready.body) == (503, {"ready": False, "reasons": reasons})
    with monkeypatch.context() as patch:
        patch.setattr("agent.api.server.START_S", 0.01)
        refused = await starting.post("/v1/counters/s", {"by": 1})
        assert (refused.status, refused.code, refused.body["definite"]) == (503, "busy", True)
    async with asyncio.TaskGroup() as tasks:
        waiting = tasks.create_task(starting.post("/v1/counters/s", {"by": 2}))
        while not server.connections:  # noqa: ASYNC110 -- it has no event
            await asyncio.sleep(0)
        server.serve(api.frontend)
    assert (waiting.result().status, waiting.result().body["value"]) == (200, 2)
    assert (await starting.get("/readyz")).status == 200
    await runner.cleanup()


async def test_failed_start_rejects_waiting_requests(
    api: Api, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("agent.api.server.START_S", None)  # without a limit
    server = AgentServer(())
    runner = web.ServerRunner(server)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    starting = replace(api, url=f"http://127.0.0.1:{runner.addresses[0][1]}")
    async with asyncio.TaskGroup() as tasks:
        waiting = tasks.create_task(starting.post("/v1/counters/s", {"by": 1}))
        while not server.requests_count:  # noqa: ASYNC110 -- it has no event
            await asyncio.sleep(0)
        await runner.cleanup()
    refused = waiting.result()
    assert (refused.status, refused.code, refused.body["definite"]) == (503, "busy", True)
