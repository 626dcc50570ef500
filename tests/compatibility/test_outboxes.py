"""The clients deliver the outbox files of earlier releases, unchanged and in order."""

import shutil

import pytest
from tallyring import AsyncClient

from tests.compatibility.agent_process import RELEASES
from tests.compatibility.outboxes import ENTRIES
from tests.integration.fixtures.node_rig import needs_node, node
from tests.unit.test_client_surroundings import accept, serving

pytestmark = pytest.mark.every_case
WITH_CLIENTS = sorted(path.name for path in RELEASES.iterdir() if path.name != "89f2fb8")
FLUSH = """
import { Client } from "tallyring-client";
import { FileOutbox } from "tallyring-client/file-outbox";
const game = new Client(process.argv[1], { outbox: new FileOutbox(process.argv[2]) });
await game.flush();
await game.close();
"""


async def flush_with_python(url, file):
    async with AsyncClient(url, outbox=file) as game:
        await game.flush()


async def flush_with_node(url, file):
    await node("--input-type=module", "--eval", FLUSH, url, file)


@pytest.mark.parametrize("release", WITH_CLIENTS)
@pytest.mark.parametrize(
    ("name", "flush"),
    [
        ("python-outbox", flush_with_python),
        pytest.param("node-outbox", flush_with_node, marks=needs_node),
    ],
)
async def test_queued_entries_are_delivered_once(release, name, flush, tmp_path):
    received = []

    def respond(body):
        received.extend(body["entries"])
        return accept(body)

    file = shutil.copy(RELEASES / release / name, tmp_path)
    async with serving(respond) as url:
        await flush(url, file)
        await flush(url, file)
    assert received == ENTRIES
