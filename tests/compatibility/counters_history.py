"""Item boards, corrected counters and restore timelines, which releases have since 0.6.0."""

from tests.compatibility.agent_process import wait_for
from tests.compatibility.history import TUESDAY

SHARDS = 2
ERASED = "42"  # the ID of both a user and an item
SCORES = {
    "counters": {"added": 3, "set": 100 + 1, "imported": 110 + 2, "recreated": 5},
    "likes": {ERASED: 2, "clip": 1},
    "points": {"ann": 1},
}
KEYED = {"member": "added", "add": 3, "key": "visit-1", "at": TUESDAY}


def write(agent):
    agent.api.send("PUT", "/v1/boards/likes", {"rule": "distinct", "members": "items"})
    agent.api.send("PUT", "/v1/boards/points", {"rule": "sum"})
    agent.api.send("PATCH", "/v1/boards/counters", {"key_retention": "2d"})
    likes = (ERASED, "ann"), (ERASED, "bob"), ("clip", "ann")
    agent.write("likes", *({"member": item, "actor": actor} for item, actor in likes))
    agent.write("points", {"member": ERASED, "add": 9}, {"member": "ann", "add": 1})
    agent.api.send("DELETE", f"/v1/members/{ERASED}")

    agent.write("counters", KEYED)
    agent.api.send("POST", "/v1/counters", {"set": 7, "imported": 2, "deleted": 4, "recreated": 8})
    agent.api.send("PUT", "/v1/counters/set", {"value": 100})
    for name in ("deleted", "recreated"):
        agent.api.send("DELETE", f"/v1/counters/{name}")
    rows = {"entries": [{"member": "imported", "score": 110}]}
    agent.api.send("POST", "/v1/boards/counters/import/scores", rows)
    agent.api.send("POST", "/v1/counters", {"set": 1, "recreated": 5})
    wait_for_scores(agent)


def wait_for_scores(agent):
    wait_for(lambda: {board: agent.scores(board) for board in SCORES}, SCORES)


def definitions(agent):
    return {board: agent.api.get(f"/v1/boards/{board}")["definition"] for board in SCORES}
