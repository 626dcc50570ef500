"""A client works across forks and event loops, and sends, stores or reports its last tallies."""

import asyncio
import shutil
import sys
from asyncio.subprocess import PIPE
from uuid import uuid4

import pytest
from tallyring import AsyncClient

from cluster.local_ring.agent import free_port
from tests.integration.fixtures.projection_rig import valkey
from tests.unit.client_types import FOLDER

pytestmark = pytest.mark.asyncio(loop_scope="module")

PYTHON = """
import asyncio, atexit, gc, logging, multiprocessing, os, signal, sys, threading, time
late = []
atexit.register(lambda: [call() for call in late])  # runs after the client's own exit handler
from tallyring import AsyncClient, Client, Entry
url, name, outbox, timeout_s = sys.argv[1:]
options = {"outbox": outbox or None, "timeout_s": float(timeout_s)}
def blocking():
    game = Client(url, **options)
    game.tally.count(name, 5)
    return game
async def main():
    AsyncClient(url, **options).tally.count(name, 5)
"""
ENDINGS = {
    "blocking": "blocking()",
    "asyncio": "asyncio.run(main())",
    "closed loop": "loop = asyncio.new_event_loop(); loop.run_until_complete(main()); loop.close()",
}
OTHER_ENDINGS = {
    "own handler": "atexit.register(blocking().close)",
    "closed by an earlier handler": "late.append(blocking().close)",
    "later handler": "game = Client(url); atexit.register(game.count, name, 5); game.flush()",
    "fork": "blocking(); os.fork() and os.wait()",
    "worker": "multiprocessing.get_context('fork').Process(target=blocking).start()",
    "earlier handler": """
game = Client(url, **options); game.tally.count(name)
late += [lambda: game.count(name), lambda: game.tally.count(name, 2)]
late.append(lambda: game.send_later(Entry("counters", name, add=1)))
""",
    "logging handler": """
game = Client(url, **options); game.tally.count(name)
class Handler(logging.Handler):
    def close(self):
        game.tally.count(name, 4)
handler = Handler()
""",
    "dropped client": "blocking(); gc.collect()",
    "ctrl-c": """
game = AsyncClient(url, **options)
async def play():
    try:
        await asyncio.Event().wait()
    finally:
        await asyncio.sleep(0.1)
        await game.count(name)
async def serve():
    await game.counter(name)
    tasks = [asyncio.create_task(play()) for _ in range(5)]
    await asyncio.sleep(0)
    signal.raise_signal(signal.SIGINT)
    await asyncio.Event().wait()
signal.signal(signal.SIGINT, signal.default_int_handler)
try:
    asyncio.run(serve())
except KeyboardInterrupt:
    pass
""",
    "end of asyncio.run": "asyncio.run(main()); os._exit(0)",
    "several loops": """
game = AsyncClient(url, **options)
asyncio.run(game.count(name))
threads = [threading.Thread(target=lambda: asyncio.run(game.count(name))) for _ in range(4)]
for step in (threading.Thread.start, threading.Thread.join):
    for thread in threads:
        step(thread)
""",
    "used before a fork": """
game = Client(url, **options); tally = game.tally
game.count(name); tally.count(name)
if os.fork() == 0:
    tally.count(name); game.count(name); game.close()
else:
    assert os.wait()[1] == 0
    game.count(name)
""",
    "fork during the first request": """
class SlowImports:
    def find_spec(self, *_):
        if os.getpid() == parent and not importing.is_set():
            importing.set(); time.sleep(0.5)
game, importing, parent = Client(url, **options), threading.Event(), os.getpid()
game.start(); sys.meta_path.insert(0, SlowImports())
game.tally.count(name, 2); assert importing.wait(60)
if os.fork() == 0:
    signal.alarm(30); game.count(name, 3)
else:
    assert os.wait()[1] == 0
""",
    "fork during name resolution": """
import socket
resolve, lock, resolving = socket.getaddrinfo, threading.Lock(), threading.Event()
def slow_resolve(*arguments):
    with lock:  # like that of the codec's import, or one in the C library
        resolving.set(); time.sleep(0.5)
        return resolve(*arguments)
socket.getaddrinfo = slow_resolve
game = Client(url, **options)
game.tally.count(name, 2); assert resolving.wait(60)
if os.fork() == 0:
    signal.alarm(30); game.count(name, 3)
else:
    assert os.wait()[1] == 0
""",
    "worker that joins its threads": """
def work():
    blocking()
    for thread in threading.enumerate():
        if not thread.daemon and thread is not threading.current_thread():
            thread.join()
multiprocessing.get_context("fork").Process(target=work).start()
""",
    "thread of a worker": """
def work():
    tally = Client(url, **options).tally
    threading.Thread(target=lambda: (threading.main_thread().join(), tally.count(name, 5))).start()
multiprocessing.get_context("fork").Process(target=work).start()
""",
    "thread": """
tally = Client(url, **options).tally
threading.Thread(target=lambda: (threading.main_thread().join(), tally.count(name, 5))).start()
""",
    "cancelled owner": """
async def serve():
    async with AsyncClient(url, **options) as game:
        game.tally.count(name, 5)
        await asyncio.Event().wait()
async def start():
    task = asyncio.create_task(serve())
    await asyncio.sleep(0)
asyncio.run(start())
""",
}
JAVASCRIPT = """
import { Client } from "tallyring-client";
const game = new Client(process.argv[1]);
game.tally.count(process.argv[2], 5);
"""


async def run(*command):
    """Return the standard error of a successful program."""
    process = await asyncio.create_subprocess_exec(*command, stderr=PIPE, cwd=FOLDER)
    try:
        _, errors = await process.communicate()
    finally:
        if process.returncode is None:
            process.kill()
    assert process.returncode == 0, errors.decode()
    return errors.decode()


async def counter(api, name, outbox=None):
    async with AsyncClient(api.url, outbox=outbox) as game:
        await game.flush()
        return await game.counter(name)


@pytest.mark.parametrize(
    ("ending", "has_outbox"),
    [(each, False) for each in ENDINGS | OTHER_ENDINGS] + [(each, True) for each in ENDINGS],
)
async def test_last_tallies_are_sent(api, tmp_path, ending, has_outbox):
    name, outbox = uuid4().hex, tmp_path / "outbox" if has_outbox else ""
    url = api.url.replace("127.0.0.1", "localhost")  # resolving a name needs an executor
    script = PYTHON + (ENDINGS | OTHER_ENDINGS)[ending]
    errors = await run(sys.executable, "-c", script, url, name, outbox, "60")
    assert await counter(api, name) == 5, errors
    assert "Traceback" not in errors or ending == "closed loop"  # asyncio reports its pending tasks


@pytest.mark.parametrize("ending", ENDINGS)
async def test_without_an_agent_they_are_stored_or_logged(api, tmp_path, ending):
    name, url = uuid4().hex, f"http://127.0.0.1:{free_port()}"
    command = sys.executable, "-c", PYTHON + ENDINGS[ending], url, name
    assert f"member='{name}', add=5" in await run(*command, "", "0.1")
    assert name not in await run(*command, tmp_path / "outbox", "0.1")
    assert await counter(api, name, tmp_path / "outbox") == 5


async def test_unused_and_closed_clients_leave_no_threads(api, tmp_path):
    script = """
blocking().close()
blocking()
while threading.active_count() > 1:
    gc.collect(); time.sleep(0.05)
"""
    name = uuid4().hex
    await run(sys.executable, "-c", PYTHON + script, api.url, name, tmp_path / "outbox", "60")
    assert await counter(api, name) == 10


async def test_eight_workers_restart_as_two_after_a_crash(api, tmp_path):
    """The parent forks while it has queued entries, and keeps writing to the same file."""
    script = """
game = Client(url, **options)
def queue():
    for _ in range(20):
        game.send_later(*(Entry("counters", name, add=1) for _ in range(10)))
queue()
for _ in range(8):
    if os.fork() == 0:
        queue()
        os.kill(os.getpid(), signal.SIGKILL)
queue()
for _ in range(8):
    os.wait()
os._exit(0)
"""
    name, outbox, python = uuid4().hex, tmp_path / "outbox", (sys.executable, "-c")
    await run(*python, PYTHON + script, f"http://127.0.0.1:{free_port()}", name, outbox, "60")
    assert await counter(api, name) == 0
    restart = *python, PYTHON + "blocking().flush()", api.url, name, outbox, "60"
    await asyncio.gather(run(*restart), run(*restart))
    assert await counter(api, name) == 2_010


async def test_a_direct_reader_reconnects_after_a_fork(tmp_path):
    script = """
import os, sys
from tallyring import TallyringError
from tallyring.redis import Reader
def outcome():
    try:
        reader.top("missing")
    except TallyringError as error:
        return error.code
reader = Reader(sys.argv[1], timeout_s=60)
before = outcome()
assert before != "rank_store_down"
assert os.fork() == 0 or os.wait()[1] == 0
assert outcome() == before
reader.close()
"""
    async with valkey(tmp_path) as redis:
        assert await run(sys.executable, "-W", "ignore", "-c", script, redis.url) == ""


async def test_on_refused_is_called_at_exit():
    script = "options['on_refused'] = lambda entry, _: print('got', entry.add, file=sys.stderr)"
    arguments = f"http://127.0.0.1:{free_port()}", "name", "", "0.1"
    assert "got 5" in await run(sys.executable, "-c", f"{PYTHON}{script}\nblocking()", *arguments)


async def test_unsent_entries_are_handed_back_before_the_loop_ends(api):
    """The client stays open, and the next loop's entry is sent once the outage is over."""
    script = """
import socket
resolve, refused, loops = socket.getaddrinfo, [], []
def outage(*_):
    raise socket.gaierror
async def on_refused(entry, error):
    refused.append((entry.add, type(error).__name__, asyncio.get_running_loop()))
async def play(amounts):
    loops.append(asyncio.get_running_loop())
    await game.send_later(*(Entry("counters", name, add=amount) for amount in amounts))
game = AsyncClient(url, on_refused=on_refused, **options)
socket.getaddrinfo = outage
asyncio.run(play(range(1, 11)))
assert refused == [(amount, "Unreachable", loops[0]) for amount in range(1, 11)], refused
socket.getaddrinfo = resolve
async def recover():
    while True:
        with contextlib.suppress(Unreachable):
            return await game.write(first)
first = Entry("counters", name, add=100)
asyncio.run(recover())
asyncio.run(play([200]))
"""
    imports = "import contextlib; from tallyring import Unreachable"
    name, url = uuid4().hex, api.url.replace("127.0.0.1", "localhost")
    await run(sys.executable, "-c", PYTHON + imports + script, url, name, "", "3")
    assert await counter(api, name) == 300


@pytest.mark.skipif(not shutil.which("node"), reason="node is not installed")
async def test_node_sends_its_last_tallies_or_logs_their_loss(api):
    node, name = ("node", "--input-type=module", "-e"), uuid4().hex
    assert await run(*node, JAVASCRIPT, api.url, name) == ""
    assert await counter(api, name) == 5
    for step in ("", "game.flush();", "await game.flush(10).catch(() => {});"):
        script, url = f"{JAVASCRIPT}{step} process.exit();", f"http://127.0.0.1:{free_port()}"
        assert "1 unsent entries" in await run(*node, script, url, name)
