"""The proxies of deploy/ keep serving when a reader fails, and when clients misbehave."""

import asyncio
import ssl
from collections import Counter
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from itertools import count, starmap

import aiohttp
import msgspec
import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from agent.api.http.problem import Problem
from agent.config import GossipSection
from cluster.local_ring.agent import free_port
from tests.integration.docs.test_docs_install import get
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.proxy_rig import ALL_BUILDS, NGINX_BUILDS, replaced, reverse_proxy
from tests.unit.documents import page
from tests.waiting import eventually

TOP, LIVE = "/v1/boards/cup/entries", "/v1/boards/cup/live"
READS = (("POST", "/v1/ranks"), ("GET", TOP))
LIKE = "/v1/boards/cup/actors/song/ann"
WRITES = (("POST", TOP), ("PUT", LIKE), ("DELETE", LIKE))
OTHER_WRITES = (
    ("PUT", "/v1/counters/visits"),
    ("DELETE", f"{TOP}/ann"),
    *((method, "/v1/any/other/route") for method in ("POST", "PUT", "PATCH", "DELETE")),
)
SERVERS = "agent", "reader", "receiver"
REPLICATED_S = GossipSection().replicated_s


class Region:
    """Stand-ins for a region's servers, which respond with their name and the request body."""

    def __init__(self, session):
        self.session, self.port = session, free_port()
        self.url = f"https://127.0.0.1:{self.port}"
        self.faults, self.writes = {}, []
        self.servers = {name: RawTestServer(partial(self.serve, name)) for name in SERVERS}

    async def serve(self, name, request):
        if "write" in request.query:
            self.writes.append((request.query["write"], name))
            if self.faults.get(name) == "crashing":
                request.transport.abort()
            await asyncio.sleep(REPLICATED_S if "ack" in request.query else 0)
        while self.faults.get(name) == "hung":  # noqa: ASYNC110
            await asyncio.sleep(0.1)
        if self.faults.get(name) == "unready":
            return web.Response(status=503, text=name)
        if request.path == LIVE:
            stream = web.StreamResponse(headers={"X-Accel-Buffering": "no"})
            await stream.prepare(request)
            while True:
                await stream.write(f"{name}\n".encode())
                await asyncio.sleep(1)
        response = web.Response(text=name + await request.text())
        if request.path == "/healthz":
            response.force_close()
        return response

    async def served_by(self, method, path, headers=None):
        """The server's name, or the status of an error."""
        body = "{}" if method == "POST" else ""
        request = self.session.request(method, self.url + path, data=body or None, headers=headers)
        async with request as response:
            if response.status != 200:
                return response.status
            text = (await response.content.readline()).decode().strip()
        assert text
        assert text.endswith(body)
        return text.removesuffix(body)


@asynccontextmanager
async def region_behind(program, folder, site=None, *, has_receiver=False):
    await Cli().says("tls", "init", "eu", "--dir", folder)
    tls = ssl.create_default_context(cafile=folder / "ca.pem")
    async with AsyncExitStack() as stack:
        connector = aiohttp.TCPConnector(ssl=tls, limit=0)
        session = aiohttp.ClientSession(connector=connector, timeout=aiohttp.ClientTimeout(50))
        region = Region(await stack.enter_async_context(session))
        ports = {
            f"{name}_port": (await stack.enter_async_context(server)).port
            for name, server in region.servers.items()
            if has_receiver or name != "receiver"
        }
        stack.enter_context(
            reverse_proxy(program, folder / "eu", port=region.port, site=site, **ports)
        )
        await eventually(partial(get, session, f"{region.url}/healthz"), poll_s=0.1)
        await eventually(partial(region.served_by, "GET", TOP), equals="reader", poll_s=0.2)
        yield region


@pytest.mark.parametrize("program", ALL_BUILDS)
@pytest.mark.parametrize("fault", ["stopped", "unready", "hung"])
async def test_agent_serves_the_reads_of_a_failed_reader(program, fault, tmp_path):
    async with region_behind(program, tmp_path) as region:
        region.faults["reader"] = fault
        if fault == "stopped":
            await region.servers["reader"].close()
        first = await asyncio.gather(*(region.served_by(*read) for read in READS * 2))
        if program.startswith("nginx"):
            assert first == ["agent"] * 4
        else:  # until its next health check
            await eventually(partial(region.served_by, *READS[0]), equals="agent", poll_s=0.2)
        for read in (*READS * 5, ("GET", LIVE)):
            assert await region.served_by(*read) == "agent"
        if fault == "unready":
            del region.faults["reader"]
            await eventually(partial(region.served_by, "GET", TOP), equals="reader", poll_s=0.2)


@pytest.mark.parametrize("program", ALL_BUILDS)
@pytest.mark.parametrize("fault", ["stopped", "crashing", "hung"])
async def test_failed_receiver_is_bypassed_and_no_write_is_sent_twice(program, fault, tmp_path):
    async with region_behind(program, tmp_path, has_receiver=True) as region:
        numbers = count()

        def write_each():
            writes = [(method, f"{path}?write={next(numbers)}") for method, path in WRITES]
            return asyncio.gather(*starmap(region.served_by, writes))

        if fault == "stopped":  # with no connection left open, on which a write could still be sent
            await region.servers["receiver"].close()
        else:
            await eventually(write_each, equals=["receiver"] * 3, poll_s=0.2)
        region.faults["receiver"] = fault
        first = await write_each()
        if fault == "hung":
            assert first == [504] * 3
        elif fault == "crashing":
            assert 502 in first
            await region.servers["receiver"].close()
        elif program != "caddy-debian":  # it cannot repeat a body, so it needs a health check
            assert first == ["agent"] * 3
        await eventually(write_each, equals=["agent"] * 3, poll_s=0.2)
        assert len(dict(region.writes)) == len(region.writes), region.writes


@pytest.mark.parametrize("program", NGINX_BUILDS)
@pytest.mark.parametrize("has_receiver", [False, True])
async def test_write_that_fails_at_the_agent_affects_no_other(program, has_receiver, tmp_path):
    async with region_behind(program, tmp_path, has_receiver=has_receiver) as region:
        await region.servers["receiver"].close()
        region.faults["agent"] = "crashing"  # on requests with `write`
        for method, path in WRITES:
            assert await region.served_by("POST", TOP) == "agent"
            assert await region.served_by(method, f"{path}?write={method}") == 502
        assert region.writes == [(method, "agent") for method, _ in WRITES]


@pytest.mark.parametrize("program", ALL_BUILDS)
async def test_only_reads_are_repeated_when_a_kept_connection_drops(program, tmp_path):
    async with region_behind(program, tmp_path) as region:
        region.faults["agent"] = "crashing"

        async def times_sent(method, path, headers=None):
            region.writes.clear()
            for each in ("GET", method):  # these leave a connection open
                assert await region.served_by(each, "/v1/ring", headers) == "agent"
            assert await region.served_by(method, f"{path}?write=1", headers) == 502
            return len(region.writes)

        # Go repeats a request with such a header, though some routes ignore it.
        for headers in ({}, {"Idempotency-Key": "k"}, {"X-Idempotency-Key": "k"}):
            counts = {each: await times_sent(*each, headers) for each in WRITES + OTHER_WRITES}
            assert counts == dict.fromkeys(counts, 1), headers
        assert await times_sent("GET", "/v1/ring") > 1


@pytest.mark.parametrize("program", ALL_BUILDS)
async def test_write_may_wait_for_replication(program, tmp_path):
    async with region_behind(program, tmp_path, has_receiver=True) as region:
        path = f"{TOP}?write=1&ack=replicated"
        assert await region.served_by("POST", path, {"Idempotency-Key": "k"}) == "receiver"


@pytest.mark.parametrize("program", ALL_BUILDS)
async def test_reader_serves_without_its_agent_and_writes_fail(program, tmp_path):
    async with region_behind(program, tmp_path) as region:
        await region.servers["agent"].close()
        assert await region.served_by("POST", TOP) == 502
        assert await region.served_by("GET", "/readyz") == 502
        assert await region.served_by("GET", TOP) == "reader"
        await region.servers["reader"].close()
        assert await region.served_by("GET", TOP) in (502, 503)


@pytest.mark.parametrize("program", ALL_BUILDS)
async def test_clients_that_disconnect_do_not_fail_other_reads(program, tmp_path):
    async with region_behind(program, tmp_path) as region:
        tls = ssl.create_default_context(cafile=tmp_path / "ca.pem")
        head = f"POST /v1/ranks HTTP/1.1\r\nHost: 127.0.0.1:{region.port}\r\nContent-Length: 99"
        for _ in range(20):
            _, writer = await asyncio.open_connection("127.0.0.1", region.port, ssl=tls)
            writer.write(f"{head}\r\n\r\n{{".encode())
            assert await region.served_by("GET", TOP) in ("reader", "agent")
            writer.transport.abort()


@pytest.mark.parametrize("program", NGINX_BUILDS)
async def test_streams_beyond_the_cap_are_rejected_and_writes_continue(program, tmp_path):
    """The cap is a quarter of the connections, as in the guide, but of Debian's 768."""
    own = {"/etc/ssl/eu.example.com": str(tmp_path / "eu"), " 4096;": " 192;"}
    site = replaced(page("deploy/nginx.conf"), own)
    async with region_behind(program, tmp_path, site) as region, AsyncExitStack() as streams:
        statuses = Counter()
        for number in range(766):
            region.faults["reader"] = "unready" if number % 2 else None
            response = await streams.enter_async_context(region.session.get(region.url + LIVE))
            statuses[response.status] += 1
            if response.status != 200:
                assert msgspec.json.decode(await response.read(), type=Problem).code == "busy"
        assert statuses == {200: 192, 503: 574}
        writes = await asyncio.gather(*(region.served_by("POST", TOP) for _ in range(20)))
        assert writes == ["agent"] * 20
        assert await region.served_by("GET", TOP) == "agent"


@pytest.mark.parametrize("program", NGINX_BUILDS)
async def test_agent_gets_a_bounded_part_of_the_reads_that_a_reader_sheds(program, tmp_path):
    async with region_behind(program, tmp_path) as region:
        region.faults = {"reader": "unready", "agent": "hung"}
        reads = [asyncio.create_task(region.served_by("GET", TOP)) for _ in range(140)]
        await eventually(lambda: sum(read.done() for read in reads), equals=12)
        del region.faults["agent"]
        assert Counter(await asyncio.gather(*reads)) == {"agent": 128, 503: 12}
