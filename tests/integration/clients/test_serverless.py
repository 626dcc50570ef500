"""A shared client counts exactly on hosts that stop its background work after a response."""

import asyncio
import os
import shutil
import signal
import sys
from collections import Counter
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import aiohttp
import psutil
import pytest
import pytest_asyncio
from aiohttp import web
from tallyring import AsyncClient

from cluster.local_ring.agent import free_port
from cluster.local_ring.ring import LocalRing
from tests.unit.client_types import FOLDER
from tests.unit.documents import fences, page
from tests.waiting import eventually

RECIPES = {
    block.body.split()[1]: block.body
    for block in fences(page("docs/guides/backends.md"))
    if block.info in ("python", "js")
}
SCENARIOS = Path(__file__).with_name("scenarios.worker.mjs").read_text()
VIEWS = 50

# The service "internet" receives the Worker's requests. It may connect only to loopback.
WORKERD_CONFIG = """
using Workerd = import "/workerd/workerd.capnp";
const config :Workerd.Config = (
  services = [
    (name = "main", worker = (
      compatibilityDate = "2026-12-01",
      modules = [{modules}],
      bindings = [{bindings}],
    )),
    (name = "internet", network = (
      allow = ["127.0.0.1/32"],
      tlsOptions = (trustedCertificates = [{authorities}]),
    )),
  ],
  sockets = [(name = "http", address = "127.0.0.1:{port}", http = (), service = "main")],
);
"""

# Each host freezes itself as soon as the handler has returned.
PYTHON_HOST = f"""
{RECIPES["function.py"]}
import signal
while True:
    handler({{}}, None)
    os.kill(os.getpid(), signal.SIGSTOP)
"""
NODE_HOST = f"""
import {{ Client }} from "{(FOLDER / "dist/tallyring.js").as_uri()}";
const game = new Client(process.env.REGIONS);
for (;;) {{
  game.tally.count("views");
  await game.flush(5_000);
  process.kill(process.pid, "SIGSTOP");
}}
"""

needs_workerd = pytest.mark.skipif(not shutil.which("workerd"), reason="workerd is not installed")
needs_node = pytest.mark.skipif(not shutil.which("node"), reason="node is not installed")


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def agent_url():
    async with LocalRing(["eu"]) as ring:
        yield ring["eu"].url


@pytest.fixture
async def game(agent_url):
    async with AsyncClient(agent_url, timeout_s=100) as client:
        yield client


class Relay:
    """Forwards requests to the agent, records the entries in them, and injects faults."""

    def __init__(self, agent_url, session):
        self._agent_url, self._session = agent_url, session
        self.port = free_port()
        self.variables = {"REGIONS": f"http://127.0.0.1:{self.port}"}
        self.entries = []
        self.is_down = False
        self.rejected_requests = 0
        self.withholds_next_response = False
        self.has_withheld = asyncio.Event()

    async def handle(self, request):
        if request.path == "/until-withheld":
            await self.has_withheld.wait()
            return web.Response()
        body = await request.read()
        if self.is_down:
            self.rejected_requests += 1
            return web.Response(status=502)
        url, headers = self._agent_url + request.path_qs, {"Content-Type": "application/json"}
        async with self._session.request(request.method, url, data=body, headers=headers) as reply:
            document = await reply.json(content_type=None)
        if request.path == "/v1/entries":
            self.entries += (await request.json())["entries"]
        if self.withholds_next_response:
            self.withholds_next_response = False
            self.has_withheld.set()
            await asyncio.Future()  # until the Worker disconnects
        return web.json_response(document, status=reply.status)


@pytest.fixture
async def relay(agent_url):
    async with aiohttp.ClientSession() as session:
        relay = Relay(agent_url, session)
        runner = web.ServerRunner(web.Server(relay.handle, handler_cancellation=True))
        await runner.setup()
        await web.TCPSite(runner, "127.0.0.1", relay.port).start()
        yield relay
        await runner.cleanup()


class Worker:
    """Sends requests to a running workerd."""

    def __init__(self, session, log_file):
        self._session, self._log_file = session, log_file

    def log(self):
        return self._log_file.read_text()

    async def get(self, path):
        async with self._session.get(path) as response:
            assert response.status == 200, self.log()
            return await response.text()

    async def run(self, scenario, name=""):
        """Return the scenario's `result`, or the class of its `error`."""
        async with self._session.get(f"/{scenario}", params={"name": name}) as response:
            assert response.status == 200, self.log()
            return await response.json()


@asynccontextmanager
async def child_process(*command, **options):
    process = await asyncio.create_subprocess_exec(*command, start_new_session=True, **options)
    try:
        yield process
    finally:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        await process.wait()


@asynccontextmanager
async def running_worker(folder, source, variables, ca_file=None):
    """Run a Worker whose `env` has the variables. `ca_file` must be in the folder."""
    (folder / "worker.mjs").write_text(source)
    files = {"worker.mjs": "worker.mjs", "tallyring-client": "tallyring.js"}
    shutil.copytree(FOLDER / "dist", folder, dirs_exist_ok=True)
    for built in (FOLDER / "dist").rglob("*.js"):
        name = built.relative_to(FOLDER / "dist").as_posix()
        files[name] = name
    modules = ", ".join(f'(name = "{name}", esModule = embed "{files[name]}")' for name in files)
    port, log_file = free_port(), folder / "log"
    config = WORKERD_CONFIG.format(
        modules=modules,
        bindings=", ".join(f'(name = "{name}", text = "{variables[name]}")' for name in variables),
        authorities=f'embed "{ca_file.name}"' if ca_file else "",
        port=port,
    )
    (folder / "config.capnp").write_text(config)

    async def is_listening():
        assert process.returncode is None, log_file.read_text()
        with suppress(ConnectionRefusedError):
            _, writer = await asyncio.open_connection("127.0.0.1", port)
            writer.close()
            return True

    with log_file.open("w") as log:
        command = "workerd", "serve", "config.capnp"
        async with (
            child_process(*command, cwd=folder, stdout=log, stderr=log) as process,
            aiohttp.ClientSession(f"http://127.0.0.1:{port}") as session,
        ):
            await eventually(is_listening)
            yield Worker(session, log_file)


@pytest.fixture
async def worker(tmp_path, relay):
    async with running_worker(tmp_path, SCENARIOS, relay.variables) as worker:
        yield worker


@needs_workerd
async def test_worker_recipe_counts_sequential_and_concurrent_views(tmp_path, relay, game):
    recipe = RECIPES["worker.mjs"].replace('"views"', '"recipe"')
    async with running_worker(tmp_path, recipe, relay.variables) as worker:
        for _ in range(VIEWS):
            await worker.get("/")
        await eventually(lambda: game.counter("recipe"), equals=VIEWS)
        await asyncio.gather(*(worker.get("/") for _ in range(VIEWS)))
        await eventually(lambda: game.counter("recipe"), equals=2 * VIEWS)


@needs_workerd
async def test_concurrent_flushes_send_keyless_entries_once(worker, relay, game):
    await game.create("trending", rule="trend", members="players", half_life="1h")
    await asyncio.gather(*(worker.run("trend", "song") for _ in range(VIEWS)))
    assert await worker.run("flush") == {}
    # The board rejects the first entries, which have keys.
    assert sum(entry["add"] for entry in relay.entries if "key" not in entry) == VIEWS


@needs_workerd
@pytest.mark.parametrize("scenario", ["tally", "send-later"])
async def test_flush_sends_what_earlier_requests_left(worker, game, scenario):
    for _ in range(3):
        assert await worker.run(scenario, scenario) == {}
    assert await worker.run("flush") == {}
    assert await game.counter(scenario) == 3


@needs_workerd
@pytest.mark.parametrize("scenario", ["tally", "send-later", "tally-in-own-client"])
async def test_missing_flush_is_logged(worker, scenario):
    async def is_logged():
        await worker.run(scenario, "forgotten")
        return "waitUntil" in worker.log()

    await eventually(is_logged, poll_s=0.2)


@needs_workerd
async def test_long_request_sends_without_a_flush(worker, game):
    assert await worker.run("tally-and-stay", "long") == {}
    assert await game.counter("long") == 1


@needs_workerd
async def test_cancelled_flush_is_resent_and_counts_once(worker, relay, game):
    relay.withholds_next_response = True
    await worker.run("abandon-flush", "cancelled")
    assert await game.counter("cancelled") == 1
    await worker.run("tally", "cancelled")
    assert await worker.run("flush") == {}
    assert await game.counter("cancelled") == 2
    sends_by_key = Counter(entry["key"] for entry in relay.entries)
    assert sends_by_key[relay.entries[0]["key"]] > 1


@needs_workerd
async def test_flush_fails_during_an_outage_and_keeps_its_entries(worker, relay, game):
    relay.is_down = True
    for _ in range(3):
        await worker.run("tally", "outage")
        assert await worker.run("flush-briefly") == {"error": "TallyringError"}
    assert await worker.run("count-with-outbox", "outage") == {"result": True}
    assert relay.rejected_requests > 0
    relay.is_down = False
    assert await asyncio.gather(worker.run("flush"), worker.run("flush-outbox")) == [{}, {}]
    assert await game.counter("outage") == 4


@needs_workerd
async def test_ordinary_calls_share_the_client(worker, game):
    assert await worker.run("count-and-read", "calls") == {"result": 1}
    replies = await asyncio.gather(*(worker.run("count-and-read", "calls") for _ in range(VIEWS)))
    assert max(reply["result"] for reply in replies) == await game.counter("calls") == 1 + VIEWS


@pytest.mark.parametrize(
    ("command", "source"),
    [
        pytest.param([sys.executable, "-c"], PYTHON_HOST, id="python"),
        pytest.param(["node", "--input-type=module", "-e"], NODE_HOST, id="node", marks=needs_node),
    ],
)
async def test_frozen_function_has_sent_its_tallies(command, source, agent_url, game):
    counter = f"frozen-{Path(command[0]).name}"
    source = source.replace('"views"', f'"{counter}"')
    async with child_process(*command, source, env=os.environ | {"REGIONS": agent_url}) as child:
        function = psutil.Process(child.pid)
        for invocations in (1, 2, 3):
            await eventually(function.status, equals=psutil.STATUS_STOPPED)
            assert await game.counter(counter) == invocations
            function.resume()
