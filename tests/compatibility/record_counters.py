"""Records `counters_history`: a killed agent's folder, and backups after a repeated restore."""

import json
import subprocess
import tempfile
from pathlib import Path

from tests.compatibility import counters_history as history
from tests.compatibility.agent_process import Agent, archive, wait_for
from tests.compatibility.history import TUESDAY


def listed_backups(agent, store):
    command = "-m", "cluster.cli", "backups", "list", store, "--json"
    with agent.python(*command, stdout=subprocess.PIPE) as process:
        return json.load(process.stdout)["backups"]


def next_backup(agent, store):
    """Wait for a backup that starts after this call, and return its time."""

    def times():
        return [each["taken_at"] for each in listed_backups(agent, store)]

    wait_for(lambda: any(store.rglob("*.json")))
    earlier = set(times())
    wait_for(lambda: len(set(times()) - earlier) >= 2)  # the first may have started already
    return times()[-1]


def record(tree, release):
    (target := release / "counters").mkdir()
    with (
        tempfile.TemporaryDirectory() as folder,
        Agent(Path(folder), "eu", TUESDAY, tree, shards=history.SHARDS) as agent,
    ):
        agent.start()
        agent.set_clock(TUESDAY)
        history.write(agent)
        definitions = history.definitions(agent)
        agent.kill()
        archive(agent.data_dir, target / "killed.tar.xz")

        (store := agent.data_dir.with_name("store")).mkdir()
        with agent.config.open("a") as config:
            config.write('[backup]\nto = "store"\nevery = "5s"\n')
        restore_time = None
        for _ in range(2):
            agent.start()
            restore_time = restore_time or next_backup(agent, store)
            agent.write("counters", {"member": "discarded", "add": 1})
            next_backup(agent, store)
            agent.stop()
            agent.command("restore", store, restore_time)
        assert any(store.glob("*/*/timelines/*"))
        archive(store, target / "store.tar.xz")
        responses = {"definitions": definitions, "backups": listed_backups(agent, store)}
        (target / "responses.json").write_text(json.dumps(responses, indent=1) + "\n")
