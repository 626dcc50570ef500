"""The programs of the guide for backends run in real servers, through outages and false regions."""

import asyncio
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
from collections import Counter
from contextlib import AsyncExitStack, asynccontextmanager, suppress

import aiohttp
import pytest
from tallyring import AsyncClient

from cluster.local_ring.agent import free_port
from cluster.local_ring.proxy import Proxy
from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.certificates import certificates
from tests.integration.fixtures.hosts import installed_hosts
from tests.integration.fixtures.projection_rig import valkey
from tests.integration.fixtures.scripted_region import scripted_region
from tests.unit.client_types import FOLDER
from tests.unit.documents import fences, page
from tests.waiting import eventually

BLOCKS = fences(page("docs/guides/backends.md"))
FILES = {each.body.split()[1]: each.body for each in BLOCKS if each.info in ("python", "js")}
TOKEN_COMMANDS, GUNICORN, UWSGI, UVICORN, CELERY, NODE = (
    each.body.strip().replace("\\\n", "") for each in BLOCKS if each.info == "sh"
)
WINS = 6  # in each phase

# Both views query the database, which Django forbids in a thread that runs an event loop.
FILES["django_app.py"] = """
import os
from asgiref.sync import sync_to_async
from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.db import connection
from django.http import JsonResponse
from django.urls import path
from scores import game, regions, token
from tallyring import AsyncClient

database = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["*"], DATABASES={"default": database})
async_game = AsyncClient(regions, token=token, outbox="results.outbox")

def query():
    connection.cursor().execute("SELECT 1")

def win(request, player):
    written = game.add("gems", player, 10)
    game.tally.count("matches")
    query()
    return JsonResponse({"queued": written.queued})

async def async_win(request, player):
    written = await async_game.add("gems", player, 10)
    async_game.tally.count("matches")
    await sync_to_async(query)()
    return JsonResponse({"queued": written.queued})

urlpatterns = [path("wins/<player>", async_win if os.getenv("IS_ASYNC") else win)]
app = get_wsgi_application()
"""
FILES["preloaded.py"] = """
from flask_app import app, game
game.count("starts")
game.tally.count("starts")
"""
FILES["threadless.py"] = """
import threading
from flask_app import app
assert threading.active_count() == 1, "a thread before the fork can hang the workers"
"""
FILES["enqueue.py"] = """
import multiprocessing, os, sys
kind, *players = sys.argv[1:]
if kind == "pool":
    from jobs import win
    with multiprocessing.Pool(2) as pool:
        pool.map(win, players)
elif kind == "function":
    from function import handler
    for player in players:
        handler({}, None)
elif kind == "rq":
    import redis, rq
    queue = rq.Queue(connection=redis.from_url(os.environ["BROKER_URL"]))
    for player in players:
        queue.enqueue("jobs.win", player)
else:
    import celery
    app = celery.Celery(broker=os.environ["BROKER_URL"])
    for player in players:
        app.send_task("celery_app.win", [player])
"""
DJANGO = GUNICORN.replace("flask_app", "django_app")
GEVENT = " --worker-class gevent"
COMMANDS = {
    "flask": GUNICORN,
    "preload": GUNICORN.replace("flask_app", "--preload preloaded"),
    "gevent": DJANGO + GEVENT,
    "async-views": f"{DJANGO} --threads 3 --env IS_ASYNC=1",
    "uwsgi": "py" + UWSGI.replace("flask_app", "threadless"),  # the same server, as a wheel
    "fastapi": UVICORN,
    "express": NODE,
    "celery": f"{CELERY} --max-tasks-per-child 4 --loglevel info --without-mingle",
    "rq": "rq worker-pool --num-workers 2 --url BROKER_URL",
    "pool": None,
    "function": None,
    "preload-gevent": GUNICORN.replace("flask_app", "--preload flask_app") + GEVENT,
    "called-before-gevent": GUNICORN.replace("flask_app", "--preload preloaded") + GEVENT,
}
WEB_SERVERS = ["flask", "preload", "gevent", "async-views", "uwsgi", "fastapi", "express"]
JOB_QUEUES = ["celery", "rq", "pool"]
JOB_ENDED = {"celery": "succeeded in", "rq": "Job OK"}


@pytest.fixture(scope="module")
def installed():
    return installed_hosts()


class Backend:
    """One host with the guide's files. Its board and counter have its name."""

    def __init__(self, name, folder, installed, environment):
        self.name, self.folder, self.port = name, folder, free_port()
        self.expected = Counter()
        self.environment = {
            **os.environ,
            **environment,
            "PYTHONPATH": f"{folder}{os.pathsep}{installed}",
            "HOME": str(folder),  # gunicorn keeps a control socket there
            "XDG_RUNTIME_DIR": str(folder),
        }
        (folder / "node_modules").mkdir(parents=True)
        (folder / "node_modules/express").symlink_to(installed / "node_modules/express")
        (folder / "node_modules/tallyring-client").symlink_to(FOLDER)
        self._programs = installed / "bin"
        for file, text in FILES.items():
            (folder / file).write_text(self._own(text))

    def _own(self, text):
        text = re.sub(r'"(gems|matches)"', f'"{self.name}"', text)
        return text.replace("8000", str(self.port))

    def log(self):
        return (self.folder / "log").read_text()

    async def _start(self, *command, **environment):
        with (self.folder / "log").open("a") as log:
            return await asyncio.create_subprocess_exec(
                *command,
                cwd=self.folder,
                env=self.environment | environment,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    async def python(self, *arguments, **environment):
        process = await self._start(sys.executable, *arguments, **environment)
        assert await process.wait() == 0, self.log()

    @asynccontextmanager
    async def running(self, workers=2):
        if (line := COMMANDS[self.name]) is None:
            yield
            return
        line = self._own(line).replace("BROKER_URL", self.environment["BROKER_URL"])
        program, *arguments = shlex.split(line.replace(" 2", f" {workers}", 1))
        first = [program] if program == "node" else [sys.executable, self._programs / program]
        process = await self._start(*first, *arguments)
        try:
            yield
            process.terminate()
            await process.wait()
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            await process.wait()

    async def play(self, *, is_queued):
        players = [f"p{number % 4}" for number in range(WINS)]
        self.expected.update(players * 10)
        if self.name in (*JOB_QUEUES, "function"):
            await self.python("enqueue.py", self.name, *players)
            if ended := JOB_ENDED.get(self.name):
                await eventually(lambda: self.log().count(ended) == self.expected.total() // 10)
            return
        url = f"http://127.0.0.1:{self.port}"
        async with aiohttp.ClientSession(connector=aiohttp.TCPConnector(force_close=True)) as http:

            async def is_listening():
                with suppress(aiohttp.ClientConnectionError):
                    async with http.get(url) as response:
                        return response.status == 404

            async def win(player):
                async with http.post(f"{url}/wins/{player}") as response:
                    assert response.status == 200, self.log()
                    assert await response.json() == {"queued": is_queued}

            await eventually(is_listening, poll_s=0.2)
            await asyncio.gather(*map(win, players))


async def through_an_outage(backend, ring, links, tokens):
    await backend.python("boards.py", TALLYRING_TOKEN=tokens["deploy"])
    async with AsyncClient(ring["us"].url, token=tokens["backend"]) as us:

        async def has_board():
            return backend.name in [board.board async for board in us.boards()]

        await eventually(has_board)
        async with backend.running():
            await backend.play(is_queued=False)
            for link in links:
                link.cut()
            await backend.play(is_queued=True)
        assert await us.counter(backend.name) <= WINS, "the outage blocked every write"
        for link in links:
            link.heal()

        async def scores():
            return {entry.member: entry.score for entry in await us.top(backend.name, window="all")}

        if backend.name == "pool":
            await backend.python("drain.py", "results.outbox")
            await eventually(scores, equals=backend.expected, poll_s=0.2)
        async with backend.running(workers=1):
            if backend.name not in ("rq", "pool"):  # their workers exist only during a job
                await eventually(scores, equals=backend.expected, poll_s=0.2)
            await backend.play(is_queued=False)  # the stop follows at once, with pending tallies
        await eventually(scores, equals=backend.expected, poll_s=0.2)
        await eventually(lambda: us.counter(backend.name), equals=3 * WINS, poll_s=0.2)
        if backend.name == "preload":
            await eventually(lambda: us.counter("starts"), equals=4)
    assert "Traceback" not in backend.log()


@pytest.mark.skipif(not shutil.which("npm"), reason="npm is not installed")
@pytest.mark.parametrize("names", [WEB_SERVERS, JOB_QUEUES], ids=["web servers", "job queues"])
async def test_totals_are_exact_through_an_outage_and_a_restart(names, installed, tmp_path):
    """The hosts run concurrently, because each waits ten seconds when it stops in the outage."""
    tokens = {}
    for line in TOKEN_COMMANDS.splitlines()[1:]:
        command = f"umask 077; {sys.executable} -m cluster.cli {line.partition(' ')[2]}"
        shell = await asyncio.create_subprocess_shell(command, cwd=tmp_path, stderr=subprocess.PIPE)
        output = (await shell.communicate())[1].decode()
        tokens[line.split()[2]] = output.split()[-1]
    settings = {"auth": {"tokens_file": str(tmp_path / "tokens.toml")}}
    async with AsyncExitStack() as stack:
        enter = stack.enter_async_context
        ring = await enter(LocalRing([], settings=settings))
        for region in ("eu", "us"):  # the ring's own readiness check has no token
            agent = await ring.add(region, start=False)
            ring.launch(region)
            async with AsyncClient(agent.url, token=tokens["backend"], timeout_s=100) as game:
                await game.top("counters")
        broker = await enter(valkey(tmp_path))
        hosts = await enter(asyncio.TaskGroup())
        runs = []
        for number, name in enumerate(names):
            links = [await enter(Proxy(("127.0.0.1", each.port))) for each in ring.agents.values()]
            environment = {
                "REGIONS": " ".join(f"http://127.0.0.1:{link.address[1]}" for link in links),
                "TALLYRING_TOKEN": tokens["backend"],
                "BROKER_URL": f"{broker.url.rpartition('/')[0]}/{number}",
            }
            backend = Backend(name, tmp_path / name, installed, environment)
            runs.append(hosts.create_task(through_an_outage(backend, ring, links, tokens)))
        await asyncio.wait(runs)


@pytest.mark.skipif(not shutil.which("npm"), reason="npm is not installed")
@pytest.mark.parametrize("name", COMMANDS)
async def test_no_request_reaches_a_server_with_a_bad_certificate(name, installed, tmp_path):
    """Two impostors come first in the list of regions, so every write must pass over both."""
    issued = certificates(tmp_path)
    async with (
        scripted_region(issued.wrong_authority) as wrong_authority,
        scripted_region(issued.wrong_name) as wrong_name,
        scripted_region(issued.valid) as genuine,
        valkey(tmp_path) as broker,
    ):
        environment = {
            "REGIONS": f"{wrong_authority.url} {wrong_name.url} {genuine.url}",
            "TALLYRING_TOKEN": "secret",
            "BROKER_URL": broker.url,
            "SSL_CERT_FILE": str(issued.ca_file),
            "NODE_EXTRA_CA_CERTS": str(issued.ca_file),
        }
        backend = Backend(name, tmp_path / name, installed, environment)
        async with backend.running(workers=1):
            await backend.play(is_queued=False)
    for impostor in (wrong_authority, wrong_name):
        assert not impostor.paths
        assert impostor.connections > 0
    assert genuine.stored.total() >= WINS


# The client's thread loses the processor after it has woken a waiter, and before it exits.
SLOW_EXIT = """
from gevent import monkey
monkey.patch_all()
import threading, tallyring
sleep, notify_all = monkey.get_original("time", "sleep"), threading.Condition.notify_all
threading.Condition.notify_all = lambda condition: (notify_all(condition), sleep(0.05))
for _ in range(5):
    with tallyring.Client("http://127.0.0.1:9"):
        pass
"""


def test_close_returns_under_gevent():
    path = os.pathsep.join([str(installed_hosts()), *sys.path])
    command = sys.executable, "-c", SLOW_EXIT
    subprocess.run(command, env=os.environ | {"PYTHONPATH": path}, timeout=120, check=True)
