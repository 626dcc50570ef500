"""Records permanent merge records and undone imports of history, in a killed agent's folder."""

import tempfile
from pathlib import Path
from typing import Any

from tests.compatibility.agent_process import Agent, archive, wait_for
from tests.compatibility.finals_history import MONDAY, noon
from tests.compatibility.sign_in_history import (
    GUEST,
    LAST,
    LONG_AGO,
    RIVAL,
    RIVALS_GUEST,
    SUNDAY,
    USER,
    WINDOWS,
    Row,
    import_past,
    start,
)

SHARDS = 2
TOTAL_GUEST, HISTORY_USER = "guest-with-total", "user-with-history"
HISTORY = [Row(LONG_AGO, HISTORY_USER, 480), Row(SUNDAY, RIVAL, 20)]
UNDONE = [Row(SUNDAY, LAST, 7), Row(LONG_AGO, RIVAL, 900)]
SCORES = {
    "all": {HISTORY_USER: 500, RIVAL: 20},  # the total of 500 includes the history
    "last:7d": {RIVAL: 20},
    f"day:{SUNDAY}": {RIVAL: 20},
    f"day:{LONG_AGO}": {HISTORY_USER: 480},
}


def merge(agent: Agent, guest: str, user: str, **options: Any) -> dict[str, Any]:
    return agent.api.send("POST", f"/v1/members/{guest}/merge", {"into": user, **options})


def undo(agent: Agent) -> None:
    entries = [{"member": row.member, "score": row.score, "at": noon(row.day)} for row in UNDONE]
    agent.api.send("POST", "/v1/boards/xp/import/past/undo", {"entries": entries})


def scores(agent: Agent) -> dict[str, dict[str, int]]:
    return {window: agent.scores("xp", window) for window in SCORES}


def write(agent: Agent) -> None:
    start(agent, noon(MONDAY))
    agent.api.send("PUT", "/v1/boards/xp", {"rule": "sum", "windows": WINDOWS})
    total = {"entries": [{"member": TOTAL_GUEST, "score": 500}]}
    agent.api.send("POST", "/v1/boards/xp/import/scores", total)
    for rows in (HISTORY, UNDONE):
        assert import_past(agent, "xp", rows)["imported"] == len(rows)
    undo(agent)
    merge(agent, TOTAL_GUEST, HISTORY_USER)

    # After the reset, only the permanent records know of these two merges.
    agent.api.send("PUT", "/v1/boards/gems", {"rule": "sum"})
    agent.write("gems", {"member": GUEST, "add": 3}, {"member": RIVALS_GUEST, "add": 4})
    merge(agent, GUEST, USER)
    merge(agent, RIVALS_GUEST, RIVAL, boards=["gems"])
    agent.api.send("POST", "/v1/boards/gems/reset", {"rule": "sum"})
    agent.api.send("DELETE", "/v1/boards/gems/generations", None, {"before": 1})
    wait_for(lambda: scores(agent), SCORES)


def record(tree: Path, release: Path) -> None:
    (target := release / "accounts").mkdir()
    with (
        tempfile.TemporaryDirectory() as folder,
        Agent(Path(folder), "eu", noon(MONDAY), tree, shards=SHARDS) as agent,
    ):
        write(agent)
        agent.kill()
        archive(agent.data_dir, target / "killed.tar.xz")
