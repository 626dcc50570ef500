"""Records `sign_in_history`: a killed agent's folder, with one shard and with two."""

import json
import tempfile
from pathlib import Path

from tests.compatibility import sign_in_history as history
from tests.compatibility.agent_process import Agent, archive
from tests.compatibility.finals_history import MONDAY, noon

FOLDERS = {1: "sign-in-one-shard", 2: "sign-in-two-shards"}


def record(tree: Path, release: Path) -> None:
    for shards, name in FOLDERS.items():
        (target := release / name).mkdir()
        with (
            tempfile.TemporaryDirectory() as folder,
            Agent(Path(folder), "eu", noon(MONDAY), tree, shards=shards) as agent,
        ):
            history.write(agent)
            responses = history.read_all(agent)
            (target / "responses.json").write_text(json.dumps(responses, indent=1) + "\n")
            agent.kill()
            archive(agent.data_dir, target / "killed.tar.xz")
