"""The proxies and the Compose file of deploy/ put a reader next to the agents."""

import os
import re
import ssl
import sys
from contextlib import AsyncExitStack, suppress
from functools import partial
from pathlib import Path

import aiohttp
import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from agent.api.call import runs_on_readers
from agent.api.routes import ROUTES
from bench.rank_servers import start_server
from cluster.local_ring.agent import free_port
from tests.integration.docs.test_docs_install import get, running
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.local_ring_rig import ask
from tests.integration.fixtures.packages_rig import shell
from tests.integration.fixtures.proxy_rig import ALL_BUILDS, reverse_proxy
from tests.unit.documents import ROOT, page
from tests.unit.test_deploy import compose_services
from tests.waiting import eventually


async def echo(name, request):
    return web.json_response([name, request.raw_path, await request.text()])


@pytest.mark.parametrize("program", ALL_BUILDS)
@pytest.mark.parametrize("writes_to", ["agent", "receiver"])
async def test_proxy_routes_to_the_readers_that_are_running(program, writes_to, tmp_path):
    await Cli().says("tls", "init", "eu", "--dir", tmp_path)
    connector = aiohttp.TCPConnector(ssl=ssl.create_default_context(cafile=tmp_path / "ca.pem"))
    async with (
        RawTestServer(partial(echo, "agent")) as agent,
        RawTestServer(partial(echo, "reader")) as reader,
        RawTestServer(partial(echo, "receiver")) as receiver,
        aiohttp.ClientSession(connector=connector) as session,
    ):
        ports = {"port": free_port(), "agent_port": agent.port, "reader_port": reader.port}
        ports["receiver_port"] = receiver.port if writes_to == "receiver" else None
        url = f"https://127.0.0.1:{ports['port']}"

        async def check(route, server):
            # These values are also parts of the paths that the proxy matches.
            path = re.sub(r"\{\w+\}", "live", route.path.replace("{member}", "a%2Frank")) + "?x=1"
            body = "" if route.method == "GET" else "{}"
            async with session.request(route.method, url + path, data=body or None) as response:
                assert await response.json() == [server, path, body]

        async def status_of(path):
            async with session.post(url + path, json={}) as response:
                return response.status

        writes = [route for route in ROUTES if route.scope == "submit"]
        reads = [route for route in ROUTES if route.scope == "read" and runs_on_readers(route)]
        assert {route.method for route in reads} == {"GET", "POST"}
        with reverse_proxy(program, tmp_path / "eu", **ports):
            await eventually(partial(get, session, f"{url}/healthz"), poll_s=0.1)
            for route in ROUTES:
                other = writes_to if route in writes else "agent"
                await check(route, "reader" if route in reads else other)
            await reader.close()
            await receiver.close()
            if program == "caddy-debian":  # it cannot repeat a body, so it needs a health check
                for path in ("/v1/ranks", "/v1/entries"):
                    await eventually(partial(status_of, path), equals=200, poll_s=0.2)
            for route in reads + writes:
                await check(route, "agent")


async def test_compose_services_serve_a_write_from_the_other_regions_reader(tmp_path):
    """Each container's command runs as a process, with a port in place of its host name."""
    services = compose_services("valkeypassword")
    names = [name for name, service in services.items() if service.get("pull_policy") == "never"]
    ports, program = (
        {name: free_port() for name in names},
        Path(sys.executable).parent / "tallyring",
    )
    path = f"{program.parent}{os.pathsep}{os.environ['PATH']}"
    await shell(f"sh '{ROOT}/deploy/secrets.sh' .", tmp_path, PATH=path)
    headers = {"Authorization": f"Bearer {(tmp_path / 'operator.token').read_text().strip()}"}

    def local(text, name):
        text = text.replace("0.0.0.0:7401", f"127.0.0.1:{ports[name]}")
        text = re.sub(r"(?<=[/@])([a-z-]+):\d+", lambda match: f"127.0.0.1:{ports[match[1]]}", text)
        text = re.sub("/(etc|var/lib)/tallyring", str(tmp_path / name), text)
        return text.replace("/run/tallyring", str(tmp_path))

    async with AsyncExitStack() as stack:
        for name in ("eu-valkey", "us-valkey"):
            *options, password_option, password = services[name]["command"][1:]
            server = await start_server(stack, tmp_path / name, *options)
            await server.ask("CONFIG", "SET", password_option.removeprefix("--"), password)
            ports[name] = server.port
        for name in names:
            (tmp_path / name).mkdir()
            (tmp_path / name / "agent.toml").write_text(local(page("deploy/agent.toml"), name))
            default = ["agent", "--config", "/etc/tallyring/agent.toml"]
            arguments = [local(each, name) for each in services[name].get("command", default)]
            settings = {k: local(v, name) for k, v in services[name]["environment"].items()}
            process = running(program, *arguments, folder=tmp_path, **settings)
            await stack.enter_async_context(process)
        session = await stack.enter_async_context(aiohttp.ClientSession(headers=headers))
        urls = {name: f"http://127.0.0.1:{ports[name]}" for name in names}
        for url in urls.values():
            await eventually(partial(get, session, f"{url}/readyz?for=ranks"), poll_s=0.2)
            assert await get(session, f"{url}/metrics?shard=all")  # as deploy/prometheus.yml does
        board = f"{urls['eu-reader']}/v1/boards/cup"
        assert (await ask(session, "PUT", board, {"rule": "best"}))[0] == 200
        entry = {"member": "ann", "score": 3, "data": {"kart": 7}}
        assert (await ask(session, "POST", f"{board}/entries", entry))[0] == 200

        async def read():
            with suppress(KeyError):
                _, row = await ask(session, "GET", f"{urls['us-reader']}/v1/boards/cup/entries/ann")
                return {field: row[field] for field in entry}

        await eventually(read, equals=entry, poll_s=0.2)
