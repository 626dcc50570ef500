"""A program that ends without `close()` sends, stores or reports its last tallies."""

import asyncio
import shutil
import sys
from asyncio.subprocess import PIPE
from uuid import uuid4

import pytest
from tallyring import AsyncClient

from cluster.local_ring.agent import free_port
from tests.unit.client_types import FOLDER

pytestmark = pytest.mark.asyncio(loop_scope="module")

PYTHON = """
import asyncio, atexit, multiprocessing, os, sys, threading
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
    "later handler": "game = Client(url); atexit.register(game.count, name, 5); game.flush()",
    "fork": "blocking(); os.fork() and os.wait()",
    "worker": "multiprocessing.get_context('fork').Process(target=blocking).start()",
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


async def test_on_refused_is_called_at_exit():
    script = "options['on_refused'] = lambda entry, _: print('got', entry.add, file=sys.stderr)"
    arguments = f"http://127.0.0.1:{free_port()}", "name", "", "0.1"
    assert "got 5" in await run(sys.executable, "-c", f"{PYTHON}{script}\nblocking()", *arguments)


@pytest.mark.skipif(not shutil.which("node"), reason="node is not installed")
async def test_node_sends_its_last_tallies_or_logs_their_loss(api):
    node, name = ("node", "--input-type=module", "-e"), uuid4().hex
    assert await run(*node, JAVASCRIPT, api.url, name) == ""
    assert await counter(api, name) == 5
    for step in ("", "game.flush();", "await game.flush(10).catch(() => {});"):
        script, url = f"{JAVASCRIPT}{step} process.exit();", f"http://127.0.0.1:{free_port()}"
        assert "1 unsent entries" in await run(*node, script, url, name)
