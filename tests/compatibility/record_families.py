"""Records a family with every change that applies to its boards: a killed agent and its backup."""

import tempfile
from pathlib import Path
from typing import Any

from tests.compatibility.agent_process import Agent, archive, wait_for
from tests.compatibility.finals_history import MONDAY, NAMES, noon
from tests.compatibility.sign_in_history import start

SHARDS = 2
# The guest and the user are on different shards.
GUEST, RIVAL, USER, BANNED, ERASED, CORRECTED = NAMES[:6]
BOARDS = "canyon", "dunes", "reset", "retired"
KEYED = {"member": RIVAL, "add": 5, "key": "lap-1", "at": noon(MONDAY)}
DAY_SCORES = {
    "canyon": {USER: 1 + 3, RIVAL: 2 + 5, CORRECTED: 6},
    "dunes": {USER: 1 + 3, RIVAL: 2, BANNED: 4, CORRECTED: 6},
    "reset": {RIVAL: 10},
}
SCORES = {
    "day": DAY_SCORES,
    "all": DAY_SCORES | {"dunes": DAY_SCORES["dunes"] | {CORRECTED: 60}},
}


def scores(agent: Agent) -> dict[str, dict[str, Any]]:
    return {
        window: {board: agent.scores(f"track.{board}", window) for board in DAY_SCORES}
        for window in SCORES
    }


def write(agent: Agent) -> None:
    start(agent, noon(MONDAY))
    send = agent.api.send
    definition = {"rule": "sum", "windows": [{"name": "all"}, {"name": "day"}]}
    send("PUT", "/v1/boards/track.*", definition)
    entries = [{"member": name, "add": amount} for amount, name in enumerate(NAMES[:6], 1)]
    for board in BOARDS:
        agent.write(f"track.{board}", *entries)
    agent.write("track.canyon", KEYED)

    send("POST", "/v1/boards/track.reset/reset")
    agent.write("track.reset", {"member": RIVAL, "add": 10})
    send("DELETE", "/v1/boards/track.retired")
    send("POST", f"/v1/members/{GUEST}/merge", {"into": USER})
    send("PUT", f"/v1/boards/track.canyon/bans/{BANNED}", {"reason": "cheat"})
    send("DELETE", f"/v1/members/{ERASED}")
    correction = {"score": 60, "reason": "a bug"}
    send("PUT", f"/v1/boards/track.dunes/entries/{CORRECTED}", correction, {"window": "all"})
    wait_for(lambda: scores(agent), SCORES)


def record(tree: Path, release: Path) -> None:
    (target := release / "families").mkdir()
    with (
        tempfile.TemporaryDirectory() as folder,
        Agent(Path(folder), "eu", noon(MONDAY), tree, shards=SHARDS) as agent,
    ):
        write(agent)
        agent.kill()
        archive(agent.data_dir, target / "killed.tar.xz")
        agent.command("backup", target / "eu.backup")
