"""The Python client's HTTP layer, in programs of their own, also with its oldest dependencies."""

import asyncio
import os
import ssl
import sys
from asyncio.subprocess import PIPE
from contextlib import closing, suppress
from datetime import UTC, datetime

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer
from tallyring.endpoints import endpoint_of

from cluster.certificate_authority import create_authority, issue
from tests.integration.fixtures.scripted_region import scripted_region
from tests.unit.documents import ROOT

PYTHONS = [sys.executable, *filter(None, [os.environ.get("OLDEST_CLIENT_PYTHON")])]
PRELUDE = "import asyncio, gc, sys\nfrom tallyring import *\nurl = sys.argv[1]\n"


@pytest.fixture(autouse=True)
def no_inherited_settings(monkeypatch):
    for name in [*os.environ]:
        if name.lower().endswith("_proxy") or name.startswith("SSL_CERT_"):
            monkeypatch.delenv(name)


@pytest.fixture(params=PYTHONS, ids=["current", "oldest"][: len(PYTHONS)])
def run(request):
    """Returns a program's lines. It must log nothing."""

    async def run_program(program, url, **variables):
        environment = os.environ | {"PYTHONPATH": str(ROOT / "client")} | variables
        process = await asyncio.create_subprocess_exec(
            request.param, "-c", PRELUDE + program, url, env=environment, stdout=PIPE, stderr=PIPE
        )
        output, errors = await process.communicate()
        assert errors.decode() == ""
        return output.decode().splitlines()

    return run_program


UNCLOSED = """
async def play(game):
    await asyncio.gather(*(game.rank("b", number) for number in range(9)))
    async for page in game.live("b"):
        return page.total

for _ in range(2):
    print(Client(url, timeout_s=60).add("b", "dropped").member)
    print(asyncio.run(play(AsyncClient(url, timeout_s=60))))
    gc.collect()
kept, shared = Client(url, timeout_s=60), AsyncClient(url, timeout_s=60)
kept.write(*(Entry("b", number, add=1) for number in range(2000)))
for loop in (asyncio.new_event_loop() for _ in range(2)):
    loop.run_until_complete(shared.rank("b", "ann"))
    loop.close()
    gc.collect()
kept.tally.count("at exit")
"""


async def test_clients_that_are_never_closed_work_and_log_nothing(run):
    async with scripted_region() as eu:
        assert await run(UNCLOSED, eu.url) == ["dropped", "1"] * 2
    assert (eu.stored["1999"], eu.stored["at exit"], eu.paths["ranks"] >= 2) == (1, 1, True)


UNREPEATABLE = """
with Client(url, timeout_s=60) as game:
    print(game.request("GET", "/a b?x=1", query={"y": True, "z": "é&", "none": None}))
    try:
        game.request("PUT", "/drop", {}, repeatable=False)
    except Unreachable as error:
        print(error.definite)
"""


async def test_the_http_library_does_not_repeat_a_request(run):
    requests = []

    async def respond(request):
        requests.append(request.raw_path)
        if request.path == "/drop":
            request.transport.abort()
        return web.json_response(request.headers["Authorization"])

    async with RawTestServer(respond) as server:
        url = str(server.make_url("").with_user("ann").with_password("p@ss"))
        assert await run(UNREPEATABLE, url) == ["Basic YW5uOnBAc3M=", "False"]
    assert requests == ["/a%20b?x=1&y=true&z=%C3%A9%26", "/drop"]


SECURE = """
try:
    print(Client(url, token="secret", timeout_s=60).add("b", "ann").member)
except BadCertificate as error:
    print("unknown CA" in str(error))
"""


async def test_the_environment_sets_the_proxy_and_the_authority(run, tmp_path):
    authority = create_authority(datetime.now(UTC))
    pair = issue(authority, "eu", ["127.0.0.1"], datetime.now(UTC), 1)
    (tmp_path / "ca.pem").write_bytes(authority.certificate_pem)
    (tmp_path / "pair.pem").write_bytes(pair.certificate_pem + pair.key_pem)
    serving, tunnels = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), []
    serving.load_cert_chain(tmp_path / "pair.pem")

    async def pipe(reader, writer):
        with closing(writer), suppress(ConnectionError):
            while data := await reader.read(4096):
                writer.write(data)

    async def tunnel(reader, writer):
        tunnels.append(await reader.readuntil(b"\r\n\r\n"))
        from_agent, to_agent = await asyncio.open_connection("127.0.0.1", eu.url.split(":")[2])
        writer.write(b"HTTP/1.1 200 OK\r\n\r\n")
        await asyncio.gather(pipe(reader, to_agent), pipe(from_agent, writer))

    async with (
        scripted_region(serving) as eu,
        await asyncio.start_server(tunnel, "127.0.0.1") as proxy,
    ):
        assert await run(SECURE, eu.url) == ["True"]
        variables = {"SSL_CERT_FILE": str(tmp_path / "ca.pem")}
        variables["HTTPS_PROXY"] = f"ann:pass@127.0.0.1:{proxy.sockets[0].getsockname()[1]}"
        assert await run(SECURE, eu.url, **variables) == ["ann"]
    (head,) = tunnels
    assert b"Proxy-Authorization: Basic YW5uOnBhc3M=" in head
    assert b"secret" not in head


@pytest.mark.parametrize(
    ("url", "no_proxy", "is_direct"),
    [
        ("http://eu.game.test:7401", "", False),
        ("http://eu.game.test:7401", "*", True),
        ("http://eu.game.test:7401", "other, GAME.test", True),
        ("http://eu.game.test:7401", "*.game.test", True),
        ("http://game.test:7401", ".game.test", False),
        ("http://mygame.test:7401", "game.test", False),
        ("http://game.test:7401", "game.test:7401", True),
        ("http://game.test:7401", "game.test:7402,https://game.test", False),
        ("http://[::1]:7401", "::1", True),
        ("http://127.0.0.1:7401", "::1,[,127.0.0.1", True),
    ],
)
def test_no_proxy_excludes_hosts(monkeypatch, url, no_proxy, is_direct):
    monkeypatch.setenv("ALL_PROXY", "http://proxy.test:3128")
    monkeypatch.setenv("NO_PROXY", no_proxy)
    assert (endpoint_of(url, None).proxy is None) == is_direct
