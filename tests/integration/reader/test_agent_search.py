"""Without ring.machines, a reader prefers its agent's listening address to ring.advertise."""

import copy
from contextlib import AsyncExitStack
from datetime import UTC, datetime
from functools import partial

import aiohttp
import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from bench.local_reader import LocalReader
from bench.rank_servers import start_server
from cluster.commands.operations.certificate_authority import create_authority, issue
from cluster.local_ring.agent import free_port
from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.local_ring_rig import SETTINGS, ask, members
from tests.integration.fixtures.tls_rig import strict_context
from tests.waiting import eventually

BOARD = "/v1/boards/cup"


async def start_ring(stack, folder, shards, **settings):
    """A ring whose agent `eu` is not started yet."""
    redis = await start_server(stack, folder / "redis", "--save", "")
    settings = SETTINGS | settings | {"ring": {"shards": shards, "machines": []}}
    ring = LocalRing([], settings=settings, redis_urls={"eu": redis.url})
    await stack.enter_async_context(ring)
    await ring.add("eu", start=False)
    return ring


def wildcard_reader(agent, port):
    """A reader with the agent's configuration, except that agent.listen is 0.0.0.0:PORT."""
    twin = copy.copy(agent)
    twin.folder = agent.folder.with_name("reader")
    twin.folder.mkdir()
    twin.settings = agent.settings | {"agent": {"region": "eu", "listen": f"0.0.0.0:{port}"}}
    twin.settings["tls"] = agent.settings.get("tls", {}) | {"allow_plaintext": True}
    twin.write_config()
    return LocalReader(twin)


async def until_ready(request):
    async def status():
        return (await request("GET", "/readyz?for=ranks"))[0]

    await eventually(status, equals=200, poll_s=0.1)


async def write(request, member):
    return (await request("POST", f"{BOARD}/entries", {"member": member, "add": 1}))[0]


async def check_new_board(request):
    assert (await request("PUT", BOARD, {"rule": "sum"}))[0] == 200
    assert [await write(request, members(shard, 1)[0]) for shard in (0, 1)] == [200, 200]

    async def total():
        return (await request("GET", f"{BOARD}/entries"))[1].get("total")

    await eventually(total, equals=2, poll_s=0.1)


@pytest.mark.parametrize("shards", [1, 2])
async def test_receiver_never_sends_writes_to_the_advertised_proxy(shards, tmp_path):
    """The proxy would send them back. Its one port reaches only shard 0."""
    proxied = []

    async def proxy(incoming):
        proxied.append(incoming.path)
        url, headers = ring["eu"].url + incoming.raw_path, incoming.headers
        try:
            async with session.post(url, data=await incoming.read(), headers=headers) as response:
                return web.Response(status=response.status, body=await response.read())
        except aiohttp.ClientError:
            return web.Response(status=502)

    async with AsyncExitStack() as stack:
        session = await stack.enter_async_context(aiohttp.ClientSession())
        server = await stack.enter_async_context(RawTestServer(proxy, port=free_port(count=2)))
        ring = await start_ring(stack, tmp_path, shards)
        ring.change("eu", "ring", "advertise", f"http://127.0.0.1:{server.port}")
        reader = LocalReader(ring["eu"])
        stack.push_async_callback(reader.stop)

        def request(method, path, body=None):
            return ask(session, method, reader.url + path, body)

        async def has_searched():
            return bool(proxied)

        reader.launch()
        await eventually(has_searched, poll_s=0.1)
        assert await write(request, "ann") == 503
        await ring.start("eu")
        await until_ready(request)
        await check_new_board(request)

        await ring.stop("eu")
        assert await write(request, "ann") == 503
        await ring.start("eu")
        await eventually(partial(write, request, "ann"), equals=200, poll_s=0.1)
    assert all(path.startswith(("/v1/shard/", "/v1/peer")) for path in proxied)


async def test_local_agent_needs_no_valid_name_in_dns_or_its_certificate(tmp_path):
    authority = create_authority(now := datetime.now(UTC))
    pair = issue(authority, "eu", ["new.invalid"], now, 1)
    files = {"cert_file": pair.certificate_pem, "key_file": pair.key_pem}
    files["ca_file"] = authority.certificate_pem
    for name, content in files.items():
        (tmp_path / name).write_bytes(content)
    context = strict_context(tmp_path / "ca_file")
    context.check_hostname = False
    async with AsyncExitStack() as stack:
        session = aiohttp.ClientSession(connector=aiohttp.TCPConnector(ssl=context))
        await stack.enter_async_context(session)
        tls = {name: str(tmp_path / name) for name in files} | {"mutual": True}
        ring = await start_ring(stack, tmp_path, 2, tls=tls)
        ring.change("eu", "ring", "advertise", f"https://127.0.0.1:{free_port(count=2)}")
        ring.launch("eu")
        reader = await stack.enter_async_context(wildcard_reader(ring["eu"], ring["eu"].port))

        def request(method, path, body=None):
            return ask(session, method, f"https://127.0.0.1:{reader.port}{path}", body)

        await until_ready(request)
        await check_new_board(request)


@pytest.mark.parametrize("occupant", ["nothing", "the reader", "another region"])
async def test_reader_on_another_machine_uses_the_advertised_url(occupant, tmp_path):
    """On the reader's machine, `occupant` has the port of agent.listen."""
    async with AsyncExitStack() as stack:
        session = await stack.enter_async_context(aiohttp.ClientSession())
        ring = await start_ring(stack, tmp_path, 1)
        await ring.start("eu")
        port = (await ring.add("us")).port if occupant == "another region" else free_port()
        reader = wildcard_reader(ring["eu"], port)
        if occupant == "the reader":
            reader.port, reader.url = port, f"http://127.0.0.1:{port}"
        await stack.enter_async_context(reader)

        def request(method, path, body=None):
            return ask(session, method, reader.url + path, body)

        assert (await request("GET", "/v1/ring"))[1]["agent"] == "eu"
        await check_new_board(request)
