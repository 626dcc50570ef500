"""Records a release's archive of results: uploaded files, and a spool that a crash left behind."""

import tempfile
from pathlib import Path

from tests.compatibility.agent_process import Agent, archive, wait_for
from tests.compatibility.history import TUESDAY

BOARD = "arcade"
UPLOADED = [
    {"member": "ann", "score": 60, "key": "match-1", "at": TUESDAY, "data": {"build": 417}},
    {"member": "bob", "score": 70},
    {"member": "ann", "score": 50},
]
SPOOLED = [{"member": "ann", "score": 80, "key": "match-2", "at": TUESDAY}]


def enable_archive(agent, every):
    """Returns the folder of the backup store."""
    store = agent.data_dir.with_name("store")
    with agent.config.open("a") as config:
        config.write(f'[backup]\nto = "store"\n[archive]\nenabled = true\nevery = "{every}"\n')
    return store


def record(tree, release):
    (target := release / "archive").mkdir()
    with tempfile.TemporaryDirectory() as folder:
        with Agent(Path(folder), "eu", TUESDAY, tree) as agent:
            (store := enable_archive(agent, "1s")).mkdir()
            agent.start()
            agent.set_clock(TUESDAY)
            agent.api.send("PUT", f"/v1/boards/{BOARD}", {"rule": "best"})
            agent.write(BOARD, *UPLOADED)
            wait_for(lambda: any(store.glob(f"_archive/*/{BOARD}/*/*.zst")))
            wait_for(lambda: not any(agent.data_dir.rglob("*.spool1")))
            agent.write(BOARD, *SPOOLED)
            agent.kill()
        assert any(agent.data_dir.rglob("*.spool1")), "the spool was uploaded; record again"
        archive(agent.data_dir, target / "killed.tar.xz")
        archive(store, target / "store.tar.xz")
