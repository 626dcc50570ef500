"""Records the cells of ordinary boards that are new in 0.11.0, in a killed agent's folder.

They are a correction in a sliding window and in a held day, an erasure that keeps a counter, the
deleted profile of a merged guest, and the key of an undated entry.
"""

import tempfile
from pathlib import Path

from tests.compatibility.agent_process import Agent, archive, wait_for
from tests.compatibility.finals_history import MONDAY, NAMES, TUESDAY, noon, wait_for_version
from tests.compatibility.sign_in_history import start

SHARDS = 2
RECORDED_AT = noon(TUESDAY)
GUEST, REPAIRED, USER, ERASED = NAMES[:4]
BOARD = {
    "rule": "sum",
    "windows": [{"name": "all"}, {"name": "day", "keep": "30d"}, {"name": "last:7d"}],
    "review": "manual",
    "key_retention": "24h",
}
HELD = f"day:{MONDAY}"
UNDATED = {"member": USER, "add": 7, "key": "match-1", "undated": True}
SCORES = {
    ("xp", "all"): {REPAIRED: 2_500, USER: 100 + 3 + 7},
    ("xp", "last:7d"): {REPAIRED: 69, USER: 100 + 3 + 7},
    ("counters", "all"): {ERASED: 12},
}


def scores(agent: Agent) -> dict[tuple[str, str], dict[str, int]]:
    return {key: agent.scores(*key) for key in SCORES}


def write(agent: Agent) -> None:
    start(agent, noon(MONDAY))
    send = agent.api.send
    send("PUT", "/v1/boards/xp", BOARD)
    agent.write("xp", {"member": REPAIRED, "add": 2_500}, {"member": USER, "add": 100})
    agent.set_clock(RECORDED_AT)
    wait_for_version(agent, "xp", MONDAY, 0)
    repair = {"score": 69, "reason": "a bug"}
    send("PUT", f"/v1/boards/xp/entries/{REPAIRED}", repair, {"window": HELD})

    agent.write("xp", {"member": GUEST, "add": 3}, {"member": ERASED, "add": 4})
    agent.write("xp", UNDATED | {"at": RECORDED_AT})
    agent.write("counters", {"member": ERASED, "add": 12})
    send("DELETE", f"/v1/members/{ERASED}")
    send("PUT", f"/v1/profiles/{GUEST}", {"name": "Guest"})
    send("POST", f"/v1/members/{GUEST}/merge", {"into": USER})
    wait_for(lambda: scores(agent), SCORES)


def record(tree: Path, release: Path) -> None:
    (target := release / "repairs").mkdir()
    with (
        tempfile.TemporaryDirectory() as folder,
        Agent(Path(folder), "eu", noon(MONDAY), tree, shards=SHARDS) as agent,
    ):
        write(agent)
        agent.kill()
        archive(agent.data_dir, target / "killed.tar.xz")
