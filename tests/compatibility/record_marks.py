"""Records outbox files with a rejected entry, one that was never sent, and one that may have been.

All three entries are older than their key's retention.
"""

import tempfile
from pathlib import Path

from cluster.local_ring.agent import free_port
from tests.compatibility import outboxes
from tests.compatibility.agent_process import Agent
from tests.compatibility.history import TUESDAY

AT_MS = 1_700_000_000_000
REJECTED = {"board": "counters", "member": "rejected", "add": 1, "at": AT_MS, "key": "own-1"}
UNSENT = {"board": "counters", "member": "unsent", "add": 2, "at": AT_MS}
KEYED = {"board": "counters", "member": "keyed", "add": 4, "at": AT_MS, "key": "own-2"}
PYTHON = """
import json, sys
from contextlib import suppress
from tallyring import Client, EntriesRejected, Entry
url, file, entries = sys.argv[1:]
with Client(url, outbox=file) as game, suppress(EntriesRejected):
    game.send_later(*(Entry(**entry) for entry in json.loads(entries)))
    game.flush()
"""
JAVASCRIPT = """
import { Client, EntriesRejected } from "tallyring-client";
import { FileOutbox } from "tallyring-client/file-outbox";
const [url, file, entries] = process.argv.slice(1);
const game = new Client(url, { outbox: new FileOutbox(file) });
for (const entry of JSON.parse(entries)) await game.sendLater(entry);
await game.flush().catch((error) => { if (!(error instanceof EntriesRejected)) throw error; });
await game.close();
"""


def record(tree: Path, release: Path) -> None:
    (target := release / "marks").mkdir()
    with (
        tempfile.TemporaryDirectory() as folder,
        Agent(Path(folder), "eu", TUESDAY, tree) as agent,
    ):
        agent.start()
        agent.set_clock(TUESDAY)
        outboxes.queue(tree, target, [REJECTED], agent.api.url, (PYTHON, JAVASCRIPT))
    outboxes.queue(tree, target, [UNSENT, KEYED], f"http://127.0.0.1:{free_port()}")
