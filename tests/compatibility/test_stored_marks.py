"""The clients know which entries of a release's outbox were rejected, and which were never sent."""

import json
import shutil

import pytest
from tallyring import AsyncClient, EntriesRejected

from tests.compatibility import record_marks
from tests.compatibility.agent_process import Agent, wait_for
from tests.compatibility.history import TUESDAY
from tests.compatibility.recordings import recordings
from tests.integration.fixtures.node_rig import needs_node, node

pytestmark = needs_node
recording = recordings("marks", record_marks.record)

FLUSH = """
import assert from "node:assert";
import { Client, EntriesRejected } from "tallyring-client";
import { FileOutbox } from "tallyring-client/file-outbox";
const game = new Client(process.argv[1], { outbox: new FileOutbox(process.argv[2]) });
await assert.rejects(game.flush(), EntriesRejected);
const rejected = await game.rejected();
const codes = rejected.map(({ entry, error }) => [entry.member, error.code]);
console.log(JSON.stringify(Object.fromEntries(codes)));
await game.close();
"""


async def rejected_in_python(url, file):
    async with AsyncClient(url, outbox=file) as game:
        with pytest.raises(EntriesRejected):
            await game.flush()
        return {each.entry.member: each.error.code for each in await game.rejected()}


async def rejected_in_node(url, file):
    return json.loads(await node("--input-type=module", "--eval", FLUSH, url, file))


@pytest.mark.parametrize(
    ("name", "flush"), [("python-outbox", rejected_in_python), ("node-outbox", rejected_in_node)]
)
async def test_only_the_unsent_entry_counts(recording, name, flush, tmp_path):
    file = shutil.copy(recording / name, tmp_path)
    with Agent(tmp_path, "eu", TUESDAY) as agent:
        agent.start()
        agent.set_clock(TUESDAY)
        for _ in range(2):
            rejected = await flush(agent.api.url, file)
            assert rejected == {"rejected": "key_expired", "keyed": "key_expired"}
        wait_for(lambda: agent.scores("counters"), {"unsent": 2})
