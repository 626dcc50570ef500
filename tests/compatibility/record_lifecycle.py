"""Records `lifecycle_history`: a killed agent's folder, with one shard and with two."""

import json
import tempfile
from pathlib import Path

from tests.compatibility import lifecycle_history as history
from tests.compatibility.agent_process import Agent, archive
from tests.compatibility.finals_history import MONDAY, noon

FOLDERS = {1: "lifecycle-one-shard", 2: "lifecycle-two-shards"}


def record(tree, release):
    for shards, name in FOLDERS.items():
        (target := release / name).mkdir()
        with (
            tempfile.TemporaryDirectory() as folder,
            Agent(Path(folder), "eu", noon(MONDAY), tree, shards=shards) as agent,
        ):
            agent.start()
            history.write(agent)
            responses = history.read_all(agent)
            (target / "responses.json").write_text(json.dumps(responses, indent=1) + "\n")
            agent.kill()
            archive(agent.data_dir, target / "killed.tar.xz")
