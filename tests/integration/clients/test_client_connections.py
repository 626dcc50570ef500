"""The Python client's HTTP layer, in programs of their own, also with its oldest dependencies."""

import asyncio
import os
import sys
from asyncio.subprocess import PIPE
from contextlib import asynccontextmanager, closing, suppress

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer
from tallyring._http.endpoints import endpoint_of

from tests.integration.fixtures.certificates import certificates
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
from tallyring._batching import batched_ranks
batched_ranks.HOLD_S = 60  # so that the ranks merge even if the process is slow to start them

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


LATE_TASK = """
from tallyring._host.background import Background
from tallyring._host.process import at_loop_end

async def start_task():  # as the garbage collector does for a dropped async generator
    asyncio.create_task(asyncio.sleep(60))

async def register():
    return at_loop_end(start_task)

background = Background(RuntimeError)
generator = background.wait(register)
background.join()
gc.collect()
"""


async def test_a_task_that_starts_while_the_loop_shuts_down_logs_nothing(run):
    assert await run(LATE_TASK, "") == []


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


TRACED = """
from opentelemetry import propagate
from opentelemetry.sdk.trace import TracerProvider

with Client(url, timeout_s=60) as game:
    print(game.request("GET", "/"))
    with TracerProvider().get_tracer("game").start_as_current_span("match") as span:
        print(f"{span.get_span_context().trace_id:032x}" in game.request("GET", "/"))
"""


@pytest.mark.parametrize("run", PYTHONS[:1], ids=["current"], indirect=True)
async def test_a_request_joins_the_callers_trace(run):
    async def respond(request):
        return web.json_response(request.headers.get("traceparent"))

    async with RawTestServer(respond) as server:
        assert await run(TRACED, str(server.make_url(""))) == ["None", "True"]


LINE_BREAK = """
try:
    Client(url, token="secret\\r\\nX-Admin: 1").request("GET", "/v1/ring", wait_max_s=0)
except Unreachable as error:
    print(error.definite, "line break" in str(error), "secret" in str(error))
"""


async def test_a_token_cannot_add_a_header(run):
    async with scripted_region() as eu:
        assert await run(LINE_BREAK, eu.url) == ["True True False"]
    assert not eu.paths


THREADS = """
import threading
game = Client(url, timeout_s=60)
game.rank("b", "ann", after=game.add("b", "ann"))
print(next(game.live("b")).total, threading.active_count())
"""


async def test_blocking_calls_start_no_thread(run):
    async with scripted_region() as eu:
        assert await run(THREADS, eu.url) == ["1 1"]


SECURE = """
try:
    print(Client(url, token="secret", timeout_s=60).add("b", "ann").member)
except BadCertificate as error:
    print("unknown CA" in str(error))
"""


@pytest.fixture
def serving(tmp_path):
    """A server's TLS context, whose authority is in `ca.pem`."""
    return certificates(tmp_path).valid


async def pipe(reader, writer):
    with closing(writer), suppress(ConnectionError):
        while data := await reader.read(4096):
            writer.write(data)


async def test_the_environment_sets_the_proxy_and_the_authority(run, tmp_path, serving):
    tunnels = []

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


@asynccontextmanager
async def socks_proxy():
    """A SOCKS5 server for the login ann:p@ss. Yields its address and the requested host names."""
    hosts = []

    async def serve(reader, writer):
        async def field():
            return await reader.readexactly((await reader.readexactly(1))[0])

        await reader.readexactly(1)
        await field()  # the methods of authentication
        writer.write(b"\5\2")
        await reader.readexactly(1)
        if (await field(), await field()) != (b"ann", b"p@ss"):
            writer.write(b"\1\1")
            writer.close()
            return
        writer.write(b"\1\0")
        assert await reader.readexactly(3) == b"\5\1\0"  # connect
        is_name = await reader.readexactly(1) == b"\3"
        hosts.append((await field()).decode() if is_name else [*await reader.readexactly(4)])
        port = int.from_bytes(await reader.readexactly(2))
        from_agent, to_agent = await asyncio.open_connection("127.0.0.1", port)
        writer.write(b"\5\0\0\1" + bytes(6))
        await asyncio.gather(pipe(reader, to_agent), pipe(from_agent, writer))

    async with await asyncio.start_server(serve, "127.0.0.1") as server:
        yield f"127.0.0.1:{server.sockets[0].getsockname()[1]}", hosts


async def test_socks_proxy_carries_tls_and_reports_a_bad_certificate(run, tmp_path, serving):
    async with scripted_region(serving) as eu, socks_proxy() as (address, hosts):
        url, proxy = eu.url.replace("127.0.0.1", "localhost"), f"socks5://ann:p%40ss@{address}"
        assert await run(SECURE, url, HTTPS_PROXY=proxy) == ["True"]
        authority = str(tmp_path / "ca.pem")
        assert await run(SECURE, url, HTTPS_PROXY=proxy, SSL_CERT_FILE=authority) == ["ann"]
    assert set(hosts) == {"localhost"}


async def test_unclosed_clients_work_through_a_socks_proxy(run):
    async with scripted_region() as eu, socks_proxy() as (address, hosts):
        url, proxy = eu.url.replace("127.0.0.1", "localhost"), f"socks5h://ann:p%40ss@{address}"
        assert await run(UNCLOSED, url, ALL_PROXY=proxy) == ["dropped", "1"] * 2
    assert (eu.stored["at exit"], set(hosts)) == (1, {"localhost"})


async def test_a_socks_proxy_gets_an_ip_address_in_binary(run):
    async with scripted_region() as eu, socks_proxy() as (address, hosts):
        assert await run(SECURE, eu.url, ALL_PROXY=f"socks5://ann:p%40ss@{address}") == ["ann"]
    assert hosts == [[127, 0, 0, 1]]


FAILOVER = """
with Client([url.replace("127.0.0.1", "localhost"), url], timeout_s=60) as game:
    print(game.add("b", "ann").member)
"""


async def test_rejection_by_a_socks_proxy_fails_over_to_a_direct_region(run):
    async with scripted_region() as eu, socks_proxy() as (address, hosts):
        variables = {"ALL_PROXY": f"socks5://ann:wrong@{address}", "NO_PROXY": "127.0.0.1"}
        assert await run(FAILOVER, eu.url, **variables) == ["ann"]
    assert (eu.stored["ann"], hosts) == (1, [])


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
        ("http://10.1.2.3:7401", "localhost,10.0.0.0/8", True),
        ("http://10.1.2.3:7401", "10.1.2.200/24", True),
        ("http://10.1.2.3:7401", "http://10.0.0.0/8", True),
        ("http://10.1.2.3:7401", "https://10.0.0.0/8,10.2.0.0/16,::/0,10.0.0.0/99", False),
        ("http://[fd00::7]:7401", "fd00::/8", True),
        ("http://[fd00::7]:7401", "[fd00::]/8", True),
        ("http://[fd00::7]:7401", "FD00:0::7", True),
        ("http://[fd00::7]:7401", "fe80::/10,0.0.0.0/0", False),
        ("http://game.test:7401", "0.0.0.0/0", False),
    ],
)
def test_no_proxy_excludes_hosts(monkeypatch, url, no_proxy, is_direct):
    monkeypatch.setenv("ALL_PROXY", "http://proxy.test:3128")
    monkeypatch.setenv("NO_PROXY", no_proxy)
    assert (endpoint_of(url, None).proxy is None) == is_direct
