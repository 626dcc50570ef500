"""Rejected requests and failed measurements do not end the demo, and appear in its report."""

import asyncio
import sqlite3
from collections import Counter

import aiohttp
import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer
from redis.asyncio import Redis
from redis.exceptions import RedisError
from yarl import URL

from cluster.commands.testing_and_repair.demo_report import document, summary
from cluster.demo import busy
from cluster.demo import run as demo
from cluster.demo.departures import Departures
from cluster.local_ring.agent import LocalAgent

BUSY = {"code": "busy", "detail": "agent is overloaded", "definite": True}


@pytest.fixture
async def overloaded_url():
    async def reject(request):
        await request.read()
        return web.json_response(BUSY, status=503)

    application = web.Application(client_max_size=2**24)
    application.router.add_route("*", "/", reject)
    async with TestServer(application) as server:
        yield server.make_url("/")


async def test_demo_passes_although_requests_of_every_kind_fail(overloaded_url, monkeypatch):
    request, zscore = aiohttp.ClientSession._request, Redis.zscore
    sent, failed = Counter(), Counter()

    def fails(kind, every):
        """Whether a request is among the first two of its kind, or one of a few later ones."""
        sent[kind] += 1
        is_failure = sent[kind] <= 2 or (sent[kind] < 40 and sent[kind] % every == 0)
        failed[kind] += is_failure
        return is_failure

    async def unreliable_request(session, method, url, **options):
        address = URL(url)
        is_setup = address.parent.path in ("/", "/v1/boards") or address.path == "/v1/ring"
        kind = method, *address.parts[2:5], len(address.parts), *address.query
        if method == "GET" and address.path == "/v1/boards/probe/entries":
            if fails("freshness", every=2):
                raise aiohttp.ServerDisconnectedError
        elif not is_setup and fails(kind, every=7):
            url = overloaded_url
        return await request(session, method, url, **options)

    async def unreliable_zscore(redis, *arguments):
        if fails("redis", every=20):
            raise RedisError("LOADING")
        return await zscore(redis, *arguments)

    def locked(_agent):
        raise sqlite3.OperationalError("database is locked")

    async def watch(_progress, _ring):
        await asyncio.Event().wait()

    monkeypatch.setattr(aiohttp.ClientSession, "_request", unreliable_request)
    monkeypatch.setattr(Redis, "zscore", unreliable_zscore)
    monkeypatch.setattr(LocalAgent, "cells", property(locked))
    options = demo.Options(Departures(every=300, rows_max=130), calm_s=0.3)
    result = await demo.run(options, lambda _line: None, watch)

    assert {kind[0] for kind in failed if type(kind) is tuple} == {"GET", "POST", "PUT", "DELETE"}
    assert result.verdict.finals
    *lines, outcome = summary(result)
    assert outcome == "PASSED", lines
    causes = result.loaded.failed + result.calm.failed
    assert causes.keys() == {"busy, 503", "RedisError"}
    assert causes["RedisError"] == failed["redis"]
    assert "failed (busy, 503" in "".join(lines)
    assert "Not measured: the cells of ewr (database is locked)." in lines
    assert document(result)["visible_ms"]["replaying"]["failed"] >= 2


async def test_request_that_is_always_rejected_times_out_with_the_reason(
    overloaded_url, monkeypatch
):
    monkeypatch.setattr(busy, "PATIENCE_S", 0.1)
    async with aiohttp.ClientSession() as session:
        with pytest.raises(TimeoutError, match=r"agent is overloaded \(busy, 503\)"):
            await busy.patient_request(session, "GET", overloaded_url).__aenter__()
