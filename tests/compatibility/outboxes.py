"""Records outbox files as a release's clients leave them when no region is reachable."""

import json
import os
import subprocess
import sys

from cluster.local_ring.agent import free_port

AT_MS = 1_796_040_000_000
ENTRIES = [
    {**entry, "at": AT_MS + index, "key": f"key-{index}"}
    for index, entry in enumerate(
        [
            {"board": "points", "member": "ann", "add": -30},
            {"board": "laps", "member": "Zoë/7", "score": 61_234, "data": {"kart": [7, None]}},
            {"board": "likes", "member": "clip", "actor": "bob"},
            {"board": "likes", "member": "clip", "actor": "bob", "present": False},
            {"board": "counters", "member": "logins", "add": 3_000_000_000},
        ]
    )
]
PYTHON = """
import json, sys
from tallyring import Client, Entry
url, file, entries = sys.argv[1:]
with Client(url, outbox=file, timeout_s=0.1) as game:
    for entry in json.loads(entries):
        game.send_later(Entry(**entry))
"""
JAVASCRIPT = """
import { Client } from "tallyring-client";
import { FileOutbox } from "tallyring-client/file-outbox";
const [url, file, entries] = process.argv.slice(1);
const game = new Client(url, { outbox: new FileOutbox(file), timeoutMs: 100 });
for (const entry of JSON.parse(entries)) await game.sendLater(entry);
await game.close();
"""


def queue(tree, target, entries, url, programs=(PYTHON, JAVASCRIPT)):
    """Run a program with each of a source tree's clients, on that client's outbox in `target`."""
    client = tree / "client"
    python, javascript = programs
    for name, folder, command in (
        ("python-outbox", client, [sys.executable, "-c", python]),
        ("node-outbox", client / "typescript", ["node", "--input-type=module", "-e", javascript]),
    ):
        arguments = url, target / name, json.dumps(entries)
        environment = os.environ | {"PYTHONPATH": str(client)}
        subprocess.run([*command, *arguments], cwd=folder, env=environment, check=True)
    (target / "python-outbox-lock").unlink(missing_ok=True)  # it holds no data


def record(tree, target):
    queue(tree, target, ENTRIES, f"http://127.0.0.1:{free_port()}")
