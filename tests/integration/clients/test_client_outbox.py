"""Both clients with late entries, a frozen worker, a read-only folder and abandoned outboxes."""

import asyncio
import json
import os
import signal
import sys
from asyncio.subprocess import PIPE
from contextlib import asynccontextmanager
from datetime import datetime
from uuid import uuid4

import pytest
from aiohttp import web
from tallyring import AsyncClient

from agent.store.manual_clock import ManualClock
from cluster.local_ring.agent import free_port
from tests.integration.fixtures.api_rig import running_api
from tests.integration.fixtures.node_rig import NODE, needs_node
from tests.unit.client_types import FOLDER
from tests.unit.test_client_surroundings import serving

pytestmark = [
    pytest.mark.asyncio(loop_scope="module"),
    pytest.mark.parametrize("language", ["python", pytest.param("node", marks=needs_node)]),
]

PYTHON = """
import json, os, sys
from tallyring import Client, Entry, TallyringError
url, outbox, action, entries = sys.argv[1:]
def on_late(entry, written):
    print(entry.member, *written.late)
    raise RuntimeError("a failing callback")
options = {"on_late": on_late} if action == "report" else {}
with Client(url.split(), outbox=outbox, timeout_s=100, **options) as game:
    if action == "read":
        game.count(outbox[-40:], 3)
        print(game.counter(outbox[-40:]))
    try:
        game.send_later(*(Entry(**each) for each in json.loads(entries)))
        os._exit(0) if action == "crash" else game.flush()
    except TallyringError:
        print("not queued")
"""
JAVASCRIPT = """
import { Client } from "tallyring-client";
import { FileOutbox } from "tallyring-client/file-outbox";
const [url, outbox, action, entries] = process.argv.slice(1);
function onLate(entry, written) {
  console.log(entry.member, ...written.late);
  throw new Error("a failing callback");
}
const options = { timeoutMs: 100_000, ...(action === "report" && { onLate }) };
const game = new Client(url.split(" "), { outbox: new FileOutbox(outbox), ...options });
if (action === "read") {
  await game.count(outbox.slice(-40), 3);
  console.log(await game.counter(outbox.slice(-40)));
}
try {
  await game.sendLater(...JSON.parse(entries));
  action === "crash" ? process.exit() : await game.flush();
} catch {
  console.log("not queued");
}
await game.close();
"""
PROGRAMS = {
    "python": (sys.executable, "-c", PYTHON),
    "node": (NODE, "--input-type=module", "--eval", JAVASCRIPT),
}
OBEY_PERMISSIONS = ("setpriv", "--bounding-set=-dac_override", "--inh-caps=-dac_override")


@asynccontextmanager
async def worker(language, url, outbox, action="flush", entries=()):
    prefix = OBEY_PERMISSIONS if action == "read" and os.geteuid() == 0 else ()
    command = *prefix, *PROGRAMS[language], url, outbox, action, json.dumps(entries)
    process = await asyncio.create_subprocess_exec(*command, stdout=PIPE, stderr=PIPE, cwd=FOLDER)
    try:
        yield process
    finally:
        if process.returncode is None:
            process.kill()
            await process.communicate()


async def run(*arguments):
    """Return the output and the log of a worker."""
    async with worker(*arguments) as process:
        output, log = await process.communicate()
    assert process.returncode == 0, log.decode()
    return output.decode(), log.decode()


def increments(name, count):
    return [{"board": "counters", "member": name, "add": 1}] * count


def unix_ms(time):
    return int(datetime.fromisoformat(time).timestamp() * 1000)


async def test_an_entry_that_misses_its_week_is_reported(language, tmp_path):
    sunday, monday = unix_ms("2040-01-08T23:55Z"), unix_ms("2040-01-09T00:15Z")
    entries = [
        {"board": "gems", "member": "ann", "add": 10, "at": sunday},
        {"board": "gems", "member": "bob", "add": 10, "at": monday},
        {"board": "patient", "member": "cy", "add": 10, "at": sunday},
    ]
    async with (
        running_api(tmp_path, clock=ManualClock(monday)) as api,
        AsyncClient(api.url, timeout_s=60) as game,
    ):
        await game.create("gems", rule="sum", windows=["week", "all"])
        await game.create("patient", rule="sum", windows=[{"name": "week", "grace": "1h"}, "all"])
        for action, expected in (("flush", ""), ("report", "ann week:2040-W01\n")):
            output, log = await run(language, api.url, tmp_path / "outbox", action, entries)
            assert (output, log.count("week:2040-W01")) == (expected, 1)
        for board, member, window, score in (
            ("gems", "ann", "all", 20),
            ("gems", "ann", "previous:week", 0),
            ("patient", "cy", "previous:week", 20),
        ):
            assert [row.score for row in await game.lookup(board, [member], window=window)] == [
                score
            ]


async def test_a_frozen_sender_is_replaced_and_does_not_resend(api, language, tmp_path):
    name, outbox, requests, frozen = uuid4().hex, tmp_path / "outbox", [], asyncio.Event()

    def freeze(body):
        requests.append(body)
        if frozen.is_set():
            return web.Response(status=401)
        sender.send_signal(signal.SIGSTOP)
        os.waitpid(sender.pid, os.WUNTRACED)  # until then, its other threads can still retry
        frozen.set()
        return web.Response(status=502)

    async with (
        serving(freeze) as proxy,
        # With a second region, the retry needs no back-off.
        worker(language, f"{proxy} {proxy}", outbox, "flush", increments(name, 1)) as sender,
    ):
        await frozen.wait()
        await run(language, api.url, outbox, "flush", increments(name, 11))
        assert (await api.get(f"/v1/counters/{name}")).body["value"] == 12
        sender.send_signal(signal.SIGCONT)
        await sender.communicate()
    assert (sender.returncode, len(requests)) == (0, 1)


async def test_a_read_only_folder_prevents_only_queueing(api, language, tmp_path):
    folder = tmp_path / uuid4().hex
    folder.mkdir(mode=0o555)
    output, log = await run(language, api.url, folder / "outbox", "read", increments("lost", 1))
    assert output == "3\nnot queued\n"
    assert str(folder) in log


async def test_entries_in_another_numbered_outbox_are_reported(api, language, tmp_path):
    name, down = uuid4().hex, f"http://127.0.0.1:{free_port()}"
    own, abandoned, foreign = (tmp_path / f"results-{number}.outbox" for number in (0, 12, 2))
    foreign.write_text("not an outbox")
    await run(language, down, abandoned, "crash", increments(name, 3))
    for lock in tmp_path.glob("*.sender"):  # instead of waiting until it expires
        lock.unlink()
    _, log = await run(language, api.url, own)
    (warning,) = log.splitlines()
    assert f"{abandoned} has 3 " in warning
    assert await run(language, api.url, abandoned) == ("", "")
    assert (await api.get(f"/v1/counters/{name}")).body["value"] == 3
    assert foreign.read_text() == "not an outbox"
